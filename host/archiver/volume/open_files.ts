/**
 * Keeps small files open from the decision to copy them until they have their record. Opening by
 * inode number takes several requests, which would otherwise be half the cost of copying one.
 *
 * Large files are not kept: an open descriptor keeps the blocks of a deleted file allocated.
 */
import { forEachLimit } from '../../util/async.js';
import type { Tuning } from '../tuning.js';
import type { Inode, Volume } from './volume.js';

export class OpenFiles implements AsyncDisposable {
  private readonly kept = new Map<bigint, Inode>();
  /** A copy can outlast the walk that opened its file, so the last user closes it. */
  private readonly users = new Map<Inode, number>();

  constructor(private readonly ctx: { volume: Volume; tuning: Tuning }) {}

  /** Runs `fn` on an open inode. @returns null when the inode does not exist */
  async use<T>(ino: bigint, fn: (file: Inode) => Promise<T>): Promise<T | null> {
    const file = this.kept.get(ino) ?? await this.ctx.volume.open(ino);
    if (file === null) return null;
    this.users.set(file, (this.users.get(file) ?? 0) + 1);
    try {
      return await fn(file);
    } finally {
      const others = (this.users.get(file) ?? 1) - 1;
      if (others === 0) this.users.delete(file);
      else this.users.set(file, others);
      if (others === 0 && this.kept.get(ino) !== file) await file[Symbol.asyncDispose]();
    }
  }

  /** Does nothing unless `use` has opened the file and is still running. */
  keep(file: Inode): void {
    const { smallBytes, openFiles } = this.ctx.tuning;
    if (file.posix.size > smallBytes || this.kept.size >= openFiles) return;
    if (this.users.has(file) && !this.kept.has(file.ino)) this.kept.set(file.ino, file);
  }

  async close(inos: readonly bigint[]): Promise<void> {
    const kept = inos.filter((ino) => this.kept.has(ino));
    await forEachLimit(kept, this.ctx.tuning.fileParallel, async (ino) => {
      const file = this.kept.get(ino);
      this.kept.delete(ino);
      if (file !== undefined && !this.users.has(file)) await file[Symbol.asyncDispose]();
    });
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close([...this.kept.keys()]);
  }
}
