/**
 * The archive agent of a mount in a power-cut test: records the changes of its operations, and
 * stages data that other operations wait for.
 *
 * Each transaction of an archive operation is a separate change, and is validated against the
 * specification in the tick in which it happens (`test/lib/archive_steps.ts`). After a power cut,
 * each transaction and each data version is therefore present completely or not at all.
 */
import type { InodeRec } from '../../host/fs/inode_item.js';
import { asScoutfsError } from '../../host/observe/errors.js';
import type { ArchiveCall, ArchiveStep, ArchiveWatcher } from '../lib/archive_steps.js';
import { offlineBlocks, undone, watchArchive, wrongIn } from '../lib/archive_steps.js';
import { SimArchive } from '../lib/simarchive.js';
import type { SimMount } from '../lib/simmount.js';
import { watchZeroing } from '../lib/zero_steps.js';
import type { Change, Model } from './model.js';
import { BLOCK } from './model.js';
import { countSteps, watchGrowth } from './steps.js';
import { zeroWatcher } from './zeroing.js';

/** Between two attempts to bring a file back whose device fails. */
const AGAIN_MS = 100;

export class Archive implements ArchiveWatcher {
  private static readonly all = new WeakMap<SimMount, Archive>();
  readonly calls: SimArchive;
  /** What is wrong; the workload fails with the first. */
  readonly wrong: string[] = [];
  private readonly serving = new Map<number, Promise<void>>();
  private fill = 0;

  private constructor(private readonly m: SimMount, private readonly model: Model) {
    this.calls = new SimArchive(m);
    countSteps(m, model);
    watchGrowth(m, model, this.wrong);
    watchArchive(m, this);
    watchZeroing(m, zeroWatcher(model, this.wrong));
    const { waiters } = m.client.fs;
    const wait = waiters.wait.bind(waiters);
    waiters.wait = (ino, block, op) => {
      if (!this.serving.has(ino)) {
        this.serving.set(ino, this.recall(ino));
      }
      return wait(ino, block, op);
    };
  }

  /** The one of a mount. */
  static of(m: SimMount, model: Model): Archive {
    const archive = Archive.all.get(m) ?? new Archive(m, model);
    Archive.all.set(m, archive);
    return archive;
  }

  /** Resolves when no waiter is left. */
  async idle(): Promise<void> {
    while (this.serving.size > 0) await Promise.all(this.serving.values());
  }

  stored({ ino, dataVersion, isReg }: InodeRec): void {
    const n = this.model.now.get(ino);
    if (!isReg || n === undefined || n.version === dataVersion) return;
    this.note({ what: 'version', ino, version: dataVersion });
  }

  step(s: ArchiveStep): void {
    const wrong = wrongIn(s);
    if (wrong !== null) this.wrong.push(`${s.call.name} of inode ${s.call.ino}: ${wrong}`);
    this.note(changeOf(s));
  }

  succeeded(call: ArchiveCall, result: number, last: ArchiveStep | null): void {
    const left = undone(call, result, last);
    if (left !== null) this.wrong.push(`${call.name} of inode ${call.ino} succeeded: ${left}`);
  }

  failed(): void {
    // Which errors are expected says the workload.
  }

  stat(): void {
    // What a mount shows is compared as a whole.
  }

  private note(c: Change): void {
    this.model.note(c);
  }

  /**
   * Recalls all awaited blocks of a file, in pieces. Returns in the tick in which it finds no
   * waiter: a later waiter starts a new recall.
   */
  private async recall(ino: number): Promise<void> {
    const { m, m: { client: { fs: { waiters } } } } = this;
    // Waiters are registered in this tick.
    await Promise.resolve();
    try {
      for (let [w] = waiters.of(ino); w !== undefined; [w] = waiters.of(ino)) {
        try {
          await this.recallAt(ino, w.block);
        } catch (e) {
          if (asScoutfsError(e).errno === 'ENOENT') return;
          await m.process.env.clock.sleep(AGAIN_MS);
        }
      }
    } finally {
      this.serving.delete(ino);
    }
  }

  private async recallAt(ino: number, block: number): Promise<void> {
    const { m, calls } = this;
    const { dataVersion } = await calls.stat(ino);
    const size = Number((await m.kernel.getattr(ino)).size);
    this.fill = this.fill % 250 + 1;
    const bytes = new Uint8Array(Math.max(0, size - block * BLOCK)).fill(this.fill);
    if (bytes.length === 0) {
      // Blocks past EOF may have been allocated, which a punch rejects.
      await calls.release(ino, block, 1, dataVersion);
      await calls.punch(ino, block, 1, dataVersion);
    } else await calls.stage(ino, block, bytes, dataVersion);
  }
}

function changeOf({ call, file, source, staged }: ArchiveStep): Change {
  const { ino } = call;
  const was = offlineBlocks(file.before);
  const is = offlineBlocks(file.after);
  switch (call.name) {
    case 'RELEASE': {
      const lost = [...was].filter((b) => !is.has(b));
      // A fully offline file keeps nothing past EOF.
      return lost.length > 0 ? { what: 'punch', ino, blocks: lost }
        : { what: 'release', ino, blocks: [...is].filter((b) => !was.has(b)) };
    }
    case 'PUNCH_OFFLINE':
      return { what: 'punch', ino, blocks: [...was].filter((b) => !is.has(b)) };
    case 'STAGE':
      return {
        what: 'stage', ino, offset: (staged?.range.first ?? 0) * BLOCK,
        bytes: staged?.bytes ?? new Uint8Array(0),
      };
    case 'SETATTR_MORE': return { what: 'restore', ino, size: call.size, blocks: [...is] };
    case 'MOVE_BLOCKS': {
      const left = source?.after.blocks;
      return {
        what: 'move', ino, from: call.from, shift: call.toBlock - call.range.first,
        blocks: [...source?.before.blocks.keys() ?? []].filter((b) => left?.has(b) !== true),
        size: file.after.size,
      };
    }
  }
}
