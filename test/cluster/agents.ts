/**
 * The archive agents of a simulated cluster, which stage the data that operations wait for.
 *
 * An agent on each mount polls its waiters (DATA_WAITING), and stages the data in pieces through
 * that mount or any other. Released blocks past EOF cannot be staged and are punched. Each stage
 * uses fresh bytes, so that one that did not reach the file is detected.
 */
import { ROOT_INO } from '../../host/core/constants.js';
import { asScoutfsError } from '../../host/observe/errors.js';
import { SimArchive } from '../lib/simarchive.js';
import type { SimMount } from '../lib/simmount.js';
import type { SimProcess } from '../lib/simworld.js';
import { BLOCK_BYTES } from './model.js';

/** Between two looks of an agent. */
const POLL_MS = 400;

export interface AgentDeps {
  below: (n: number) => number;
  note(text: string): void;
  /** Mounts that work and stay. */
  mounts(): SimMount[];
  /** The mount is used until the function is called. */
  use(m: SimMount): () => void;
}

export class Agents {
  /** Files that come back, and through which process. */
  private readonly serving = new Map<number, SimProcess>();
  private fill = 0;

  constructor(private readonly d: AgentDeps) {}

  /** Serves a mount until it dies. */
  async run(m: SimMount): Promise<void> {
    const archive = new SimArchive(m);
    for (;;) {
      await m.process.env.clock.sleep(this.d.below(POLL_MS));
      if (m.client.fs.waiters.inodes().length === 0) continue;
      const done = this.d.use(m);
      try {
        for (const w of await archive.waiting(ROOT_INO)) this.serve(m, w.ino, w.block);
      } catch (e) {
        this.d.note(`${m.process.name}: cannot list waiters: ${asScoutfsError(e).message}`);
      }
      done();
    }
  }

  private serve(waits: SimMount, ino: number, block: number): void {
    const { d, serving } = this;
    if (serving.get(ino)?.alive() === true) return;
    const all = d.mounts();
    const m = d.below(2) === 0 ? waits : all[d.below(all.length)] ?? waits;
    const attempt = async (by: SimMount): Promise<void> => {
      const note = (outcome: string): void => {
        d.note(`${by.process.name} brings back block ${block} of inode ${ino}, which ${
          waits.process.name} waits for: ${outcome}`);
      };
      const done = d.use(by);
      serving.set(ino, by.process);
      try {
        note(await this.recall(by, ino, block));
      } catch (e) {
        note(asScoutfsError(e).errno);
        // A file without a name can be opened where it is in use, and nowhere else.
        if (by !== waits && waits.process.alive()) void attempt(waits);
        else serving.delete(ino);
        return;
      } finally {
        done();
      }
      serving.delete(ino);
    };
    void attempt(m);
  }

  private async recall(m: SimMount, ino: number, block: number): Promise<string> {
    const { below } = this.d;
    const archive = new SimArchive(m);
    await m.kernel.openByHandle(ino);
    try {
      const { dataVersion, offlineBlocks } = await archive.stat(ino);
      // Waiters must be woken by the change from another mount.
      if (offlineBlocks === 0n) return 'all is there';
      const size = Number((await m.kernel.getattr(ino)).size);
      if (block * BLOCK_BYTES >= size) {
        await archive.punch(ino, block, 1, dataVersion);
        return 'punched';
      }
      const most = size - block * BLOCK_BYTES;
      const len = below(3) === 0 ? Math.min(most, (1 + below(2)) * BLOCK_BYTES) : most;
      this.fill = (this.fill + 1) % 10;
      return `${await archive.stage(ino, block, new Uint8Array(len).fill(48 + this.fill),
        dataVersion)} bytes`;
    } finally {
      m.kernel.release(ino);
    }
  }
}
