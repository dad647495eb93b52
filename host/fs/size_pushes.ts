/**
 * Tells other mounts the new size of a file that they have open.
 *
 * Their kernels use a cached size, without a request, for page faults, sendfile(2), splice(2),
 * copy_file_range(2) and the position after an append. A revoked lock cannot change that size.
 *
 * Invariant: an operation that extends such a file returns only after the other mounts have
 * responded, and keeps its lock until then. A truncate can therefore overtake a push only if this
 * mount dies. The receiver's size is then too large, as after any truncate by another mount.
 * Reasons: docs/decisions/0024.
 */
import type { LockPtr } from '../core/items.js';
import type { Op } from '../mount/op.js';
import type { PushedSize } from '../net/size_messages.js';
import type { InodeRec } from './inode_item.js';
import type { OpenFiles } from './open_files.js';

export interface SizeChannel {
  /** False if the leader does not forward sizes. */
  readonly pushesSizes: boolean;
  /** Resolves when the other mounts have responded, or cannot be told. Never rejects. */
  pushSize(pushed: PushedSize): Promise<void>;
}

export class SizePushes {
  private readonly pending = new Map<Op, Promise<unknown>>();

  constructor(private readonly openFiles: OpenFiles, private readonly channel?: SizeChannel) {}

  /** Call in the tick in which the size has grown. */
  noteGrown(op: Op, lock: LockPtr, { ino, size, mode, uid, gid }: InodeRec): void {
    if (this.channel?.pushesSizes !== true) return;
    if (!this.openFiles.mayBeOpenElsewhere(op, lock, ino)) return;

    const pushing = this.channel.pushSize({ ino, size, mode, uid, gid });
    const all = Promise.all([this.pending.get(op), pushing]).then(() => {
      if (this.pending.get(op) === all) this.pending.delete(op);
    });
    this.pending.set(op, all);
  }

  /** The result of an operation, once its pushes have their responses. */
  after<T>(op: Op, result: T): T | Promise<Awaited<T>> {
    if (!(result instanceof Promise) && !this.pending.has(op)) return result;
    return Promise.resolve(result).finally(() => this.pending.get(op));
  }
}
