/**
 * The page cache of a simulated kernel, for files whose first page is in a shared mapping.
 *
 *   absent --fault, under the write lock--> clean <--store, writeback--> dirty
 *
 * A store to a cached page makes no request. A drain and `flushMapped` write the page back and
 * drop it. The dirty pages of a dead mount are lost.
 */
import type { Op } from '../../host/mount/op.js';
import { MODE_WRITE, Wait, beforeRetry } from '../../host/mount/op.js';
import { LOCK_INODE_GROUP_NR } from '../../host/core/constants.js';
import type { KernelSide } from '../../host/super/mount_client.js';
import type { SimMount } from '../lib/simmount.js';
import { ADMIN_PID } from '../lib/simworld.js';
import type { ModelMount } from './model.js';
import { BLOCK_BYTES } from './model.js';

const O_RDWR = 2;
const WRITEBACK = { uid: 0, gid: 0, pid: ADMIN_PID, suppGid: -1, lend: () => new Uint8Array(0) };

/** The stores that one writeback covers. */
export interface DirtyPage {
  value: number;
  /** The mount's step at the end of the writeback. */
  step: number | null;
  /** The writeback has failed, which fsync would report. */
  error: unknown;
}

export class MappedPages {
  /** By inode; null for a clean page. */
  private readonly pages = new Map<number, DirtyPage | null>();
  private readonly writtenBack = new Set<number>();

  constructor(private readonly mount: SimMount, private readonly life: ModelMount) {
    const kernel: KernelSide = mount.kernel;
    kernel.hasMappedWrites = (ino) => this.pages.has(ino) || this.writtenBack.has(ino);
    kernel.flushMapped = async (ino) => {
      await this.drop(ino);
      this.writtenBack.delete(ino);
    };
    kernel.drain.drain = async (firstIno) => {
      for (const ino of this.pages.keys()) {
        if (ino >= firstIno && ino < firstIno + LOCK_INODE_GROUP_NR) await this.drop(ino);
      }
    };
  }

  /** A cached page proves that the mount has the file's cluster lock for writing. */
  has(ino: number): boolean {
    return this.pages.has(ino);
  }

  store(ino: number, value: number): Promise<DirtyPage> {
    if (this.pages.has(ino)) return Promise.resolve(this.dirty(ino, value));

    return this.mount.kernel.run(async (op, call) => {
      op.lockInode(ino, MODE_WRITE);
      await this.mount.client.fs.read(op, call, ino,
        { fh: O_RDWR, offset: 0, size: BLOCK_BYTES, direct: false, forWrite: true });
      return this.dirty(ino, value);
    });
  }

  /** Writeback that keeps the page, as by the flusher thread or munmap(2). */
  clean(ino: number): Promise<void> {
    return this.mount.kernel.run((op) => this.writeBack(op, ino));
  }

  private dirty(ino: number, value: number): DirtyPage {
    const page = this.pages.get(ino) ?? { value, step: null, error: null };
    page.value = value;
    this.pages.set(ino, page);
    return page;
  }

  /** The writeback that an invalidation waits for runs under the lock that is being revoked. */
  private async drop(ino: number): Promise<void> {
    const { ops } = this.mount.client;
    const op = ops.begin(true);
    for (;;) {
      try {
        await this.writeBack(op, ino);
        break;
      } catch (e) {
        if (!(e instanceof Wait)) throw e;
        await beforeRetry(op, e);
      }
    }
    ops.end(op);
    this.pages.delete(ino);
  }

  /** @throws Wait */
  private async writeBack(op: Op, ino: number): Promise<void> {
    const page = this.pages.get(ino) ?? null;
    if (page === null) return;

    try {
      op.lockInode(ino, MODE_WRITE);
      this.writtenBack.add(ino);
      await this.mount.client.fs.write(op, WRITEBACK, ino, {
        fh: O_RDWR, offset: 0, data: new Uint8Array(BLOCK_BYTES).fill(page.value), slot: null,
        append: false, direct: false, cached: true, killSuidgid: false, writtenAt: 0,
      });
      page.step = this.life.step;
    } catch (e) {
      if (e instanceof Wait) throw e;
      page.error = e;
    }
    this.pages.set(ino, null);
  }
}
