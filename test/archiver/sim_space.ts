/**
 * Writers that wait for space on a simulated mount. The daemon's own `SpaceWaits` decides; this
 * file models what surrounds it: the free blocks, the xattrs, and the kernel's inode lock, which a
 * waiting writer holds.
 */
import { AGENTS_FILE, DEMAND, PROMISE } from '../../host/observe/archive/space_protocol.js';
import { BLOCK_BYTES } from '../../host/archiver/volume/volume.js';
import { Wait } from '../../host/mount/op.js';
import { errnoError } from '../../host/observe/errors.js';
import { SpaceWaits } from '../../host/super/space_waits.js';
import { hex16 } from '../../host/util/text.js';
import type { SimMount } from './sim_cluster.js';

export class SimSpace {
  readonly waits: SpaceWaits;
  /** The writes that hold an inode lock, and the blocks that each needs. */
  private readonly writes = new Set<{ ino: bigint; blocks: number; ended: Promise<unknown> }>();
  private readonly needed = new Map<bigint, number>();

  constructor(private readonly mount: SimMount) {
    const { cluster } = mount;
    const poolBlocks = (): number => this.poolBlocks;
    const ifUp = <T>(fn: () => T): Promise<T> => Promise.resolve().then(() => {
      if (!mount.isUp) throw errnoError('ENOTCONN');
      return fn();
    });
    this.waits = new SpaceWaits({
      clock: cluster.clock,
      pool: { get totalAvail() { return poolBlocks(); }, openedAvail: 0, spentBlocks: 0 },
      localPromise: PROMISE + hex16(mount.rid),
      transSeq: () => Number(mount.seq ?? cluster.nextSeq()),
      reclaim: () => ifUp(() => { mount.commit(); }),
      refill: () => ifUp(() => { mount.commit(); }),
      freeBlocks: () => ifUp(() => this.freeBlocks),
      readPromises: () => ifUp(() => new Map([...mount.lookup(AGENTS_FILE)?.xattrs ?? []]
        .filter(([name]) => name.startsWith(PROMISE)))),
      publish: (value) => ifUp(() => {
        if (mount.lookup(AGENTS_FILE) === undefined) return;
        mount.setXattr(AGENTS_FILE, `${DEMAND}${mount.rid}`, value && Buffer.from(value));
      }),
    });
    this.waits.hasAgent = () => mount.processes.size > 0;
  }

  /** @throws Wait or ENOSPC, unless a writer may allocate these blocks now */
  admit(ino: bigint, blocks: number, hasData: boolean): void {
    if (blocks === 0) return;
    this.needed.set(ino, blocks);
    const { waits } = this;
    if (waits.roomBlocks(Number(ino), blocks) === 0) {
      throw waits.waitForRoom(Number(ino), hasData, blocks);
    }
    if (blocks > this.freeBlocks) throw waits.whenFull(Number(ino), hasData, blocks);
  }

  /** Repeats a write after each wait for space. */
  async write(ino: bigint, attempt: () => Promise<void>): Promise<void> {
    for (;;) {
      try {
        await attempt();
        return;
      } catch (e) {
        if (!(e instanceof Wait)) throw e;
        this.mount.cluster.spaceWaits++;
        const write = { ino, blocks: this.needed.get(ino) ?? 0,
          ended: e.ready.catch(() => undefined) };
        this.writes.add(write);
        await e.ready.finally(() => this.writes.delete(write));
      }
    }
  }

  isLocked(ino: bigint): boolean {
    return [...this.writes].some((write) => write.ino === ino);
  }

  /** Resolves when no waiting writer holds the inode's lock. */
  async unlocked(ino: bigint): Promise<void> {
    for (;;) {
      const write = [...this.writes].find((each) => each.ino === ino);
      if (write === undefined) return;
      await write.ended;
    }
  }

  private get freeBlocks(): number {
    const { cluster } = this.mount;
    return Math.max(0, Math.floor((cluster.capacityBytes - cluster.usedBytes()) / BLOCK_BYTES));
  }

  /** Simulated writes are atomic, so less than a whole write counts as nothing. */
  private get poolBlocks(): number {
    const { freeBlocks } = this;
    return [...this.writes].some((write) => write.blocks > freeBlocks) ? 0 : freeBlocks;
  }
}
