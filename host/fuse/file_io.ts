/**
 * Handlers for READ, WRITE and FALLOCATE, the requests that move file data.
 *
 * They keep the kernel's page cache consistent with the file, and follow the rules of
 * `dispatch.ts`: a handler runs again from its start after every `Wait`.
 *
 * Invariants
 *   - every READ that fills pages is recorded in the node before its reply is written
 *   - pages that could later overwrite a WRITE with older data are dropped before that WRITE
 *
 * Spec: fuse.md 4.3, 4.5 and 5.2.
 */
import type { BytePos } from '../core/bytepos.js';
import { addPos, maxPos } from '../core/bytepos.js';
import { hasCapability } from '../env/os/caps.js';
import { keptBits } from '../fs/inode_item.js';
import type { VfsOps, WriteIn } from '../fs/vfs.js';
import { SET_KILL_SUIDGID } from '../fs/vfs.js';
import { MODE_WRITE, Wait } from '../mount/op.js';
import { errnoError } from '../observe/errors.js';
import type { Done } from './arguments.js';
import { checked, op } from './arguments.js';
import { WRITE_MAX_BYTES } from './channel.js';
import type { Channel } from './channel.js';
import type { EofReads } from './eof_reads.js';
import type { Invalidator } from './invalidate.js';
import { rangeOf } from './invalidate.js';
import type { Node, NodeTable, Range } from './nodes.js';
import { NONE } from './nodes.js';
import * as P from './protocol.js';
import { OUT_HEADER_BYTES as BODY } from './protocol.js';
import { WHOLE_FILE, bytesOf, overlaps, pagesOf, touches, wholePagesOf } from './ranges.js';
import type { Request } from './request.js';
import type { SizeReplies } from './size_replies.js';

/** The capability to keep set-id bits; see capabilities(7). */
const CAP_FSETID = 4;

export class FileIo {
  constructor(
    private readonly channel: Channel,
    private readonly vfs: VfsOps,
    private readonly nodes: NodeTable,
    private readonly drain: Invalidator,
    private readonly eof: EofReads,
    private readonly sizeReplies: SizeReplies,
  ) {}

  read(r: Request): Done {
    const size = r.u32(P.IO_IN.SIZE);
    // The kernel would treat a short reply as EOF.
    if (size > WRITE_MAX_BYTES) throw errnoError('EIO', `READ of ${size} bytes exceeds max_read`);
    const direct = (r.u32(P.IO_IN.IO_FLAGS) & P.READ_DIRECT) !== 0;
    const offset = checked(r.pos(P.IO_IN.OFFSET));
    // Set only if the READ fills the page cache.
    const node = direct ? undefined : this.nodes.get(r.nodeid);
    if (node !== undefined) this.sizeReplies.noteRequest(r, node);
    const held = direct ? null : this.drain.heldUntil(r);
    if (held !== null) throw new Wait(held);
    const forWrite = node !== undefined && node.rdwrHandles > 0;
    if (forWrite) op(r).lockInode(r.nodeid, MODE_WRITE);
    const fillBytes = node === undefined ? 0 : this.eof.fillBytes(op(r), r, node, offset, size);
    const data = this.vfs.read(op(r), r, r.nodeid,
      { fh: r.u64(P.IO_IN.FH), offset, size, direct, forWrite });
    if (node !== undefined) this.drain.filledByRead(node, r, fillBytes);
    if (!(data instanceof Promise)) {
      this.replyData(r, data, size);
      return undefined;
    }
    return data.then((bytes) => {
      // The file was truncated during the device read, so EOF has moved.
      if (bytes.length < fillBytes) throw new Wait(Promise.resolve());
      this.replyData(r, bytes, size);
    });
  }

  private replyData(r: Request, data: Uint8Array, size: number): void {
    this.channel.replyData(r, data.length > size ? data.subarray(0, size) : data);
  }

  write(r: Request): Done {
    const { hold } = r;
    r.hold = null;
    try {
      return this.writeHeld(r);
    } catch (e) {
      const node = this.nodes.get(r.nodeid);
      if (e instanceof Wait && !e.isOffline && node !== undefined && this.drain.isBuffered(r)) {
        r.hold = this.drain.holdReads(node, rangeOf(r), true);
      }
      throw e;
    } finally {
      hold?.release();
    }
  }

  /**
   * Drops pages before this WRITE changes anything: pages with older data that are dirty, or could
   * be dirtied, through mmap, and pages whose zero padding the WRITE would bring inside the file.
   * @throws Wait until they are dropped
   */
  private cleanMapped(r: Request, node: Node, range: Range): void {
    if (!overlaps(node.mappable, range) && !overlaps(node.padded, range)) return;
    // Hold the lock from here on: a READ that blocks the notification needs it.
    op(r).lockInode(r.nodeid, MODE_WRITE);
    const hold = this.drain.holdReads(node, range);
    r.hold = hold;
    throw new Wait(this.drain.cleanPages(node, hold));
  }

  private writeHeld(r: Request): Done {
    const data = r.payload(r.u32(P.IO_IN.SIZE));
    if (data === null) throw errnoError('EINVAL');
    const writeFlags = r.u32(P.IO_IN.IO_FLAGS);
    const offset = checked(r.pos(P.IO_IN.OFFSET));
    const write = {
      fh: r.u64(P.IO_IN.FH), offset, data, writtenAt: offset, modeChanged: false as boolean,
      discarded: false as boolean, buffered: this.drain.isBuffered(r),
      append: (r.u32(P.IO_IN.OPEN_FLAGS) & P.O_APPEND) !== 0 && (writeFlags & P.WRITE_CACHE) === 0,
      cached: (writeFlags & P.WRITE_CACHE) !== 0,
      direct: (r.u32(P.IO_IN.OPEN_FLAGS) & P.O_DIRECT) !== 0 && (writeFlags & P.WRITE_CACHE) === 0,
      killSuidgid: (writeFlags & P.WRITE_KILL_SUIDGID) !== 0,
    };
    const node = this.nodes.get(r.nodeid);
    const copy = bytesOf(offset, data.length);
    const parts = write.cached ? node?.late?.partsOf(copy) ?? null : null;
    if (parts !== null) return this.writeParts(r, write, copy.start, parts);
    const range = write.cached || node === undefined ? null : this.outdated(node, write);
    const { buffered } = write;
    // Writeback and buffered WRITEs must not wait: they lock pages that a caller may need.
    if (!write.cached && !buffered) {
      const end = write.append ? undefined : addPos(offset, data.length);
      this.sizeReplies.beforeChange(op(r), r, node, end);
    }
    if (node !== undefined && range !== null && !buffered) this.cleanMapped(r, node, range);
    let written = this.vfs.write(op(r), r, r.nodeid, write);
    const stale = buffered && node !== undefined && range !== null
      ? this.drain.markStale(node, range) : NONE;
    node?.late?.noteWrite(bytesOf(write.writtenAt, data.length));
    const reply = (n: number): Done => {
      if (node !== undefined && write.discarded) {
        this.putWritten(r, n);
        return this.drain.dropDiscarded(node, pagesOf(offset, n));
      }
      if (node !== undefined && !write.cached && !r.replied) {
        this.eof.noteWrite(node, offset, write.writtenAt, n);
        this.sizeReplies.noteWrite(node, write, n);
      }
      if (write.append) node?.late?.noteWrite(bytesOf(write.writtenAt, n));
      const send = (): Done => (buffered && node !== undefined
        ? this.replyBuffered(r, node, n, write.writtenAt, offset, data)
        : this.replyWritten(r, n, write.writtenAt, offset, data));
      // After a WRITE the kernel expects only the size and the timestamps to have changed.
      return write.modeChanged ? this.drain.dropAttributes(r.nodeid).then(send) : send();
    };
    if (written instanceof Promise && node !== undefined && range !== null) {
      // The write may span several transactions. No page may be filled before the last one.
      const hold = this.drain.holdReads(node, range);
      written = written.finally(() => { hold.release(); });
    }
    if (node !== undefined && stale.length > 0) {
      written = Promise.resolve(written).finally(() => this.drain.dropStale(node, stale));
    }
    return written instanceof Promise ? written.then(reply) : reply(written);
  }

  /** The pages that the kernel cannot be relied on to drop for this write(2); null if none. */
  private outdated(node: Node, { append, offset, data }: WriteIn): Range | null {
    if (this.drain.mayOutlast(node)) return append ? WHOLE_FILE : pagesOf(offset, data.length);
    return node.padded.find((p) => append || touches(p, pagesOf(offset, data.length))) ?? null;
  }

  /** Applies a late writeback, except for the bytes written since its pages were dropped. */
  private async writeParts(r: Request, write: WriteIn, start: number, parts: readonly Range[]):
  Promise<void> {
    const { offset, data } = write;
    for (const part of parts) {
      const from = part.start - start;
      const at = addPos(offset, from);
      await this.vfs.write(op(r), r, r.nodeid, { ...write, offset: at, writtenAt: at,
        data: data.subarray(from, part.end - start) });
    }
    this.putWritten(r, data.length);
  }

  fallocate(r: Request): Done {
    const { FH, OFFSET, LENGTH, MODE } = P.FALLOCATE_IN;
    const [offset, len, mode] = [checked(r.pos(OFFSET)), checked(r.pos(LENGTH)), r.u32(MODE)];
    // Set only if the request may change the file's size.
    const node = mode === 0 ? this.nodes.get(r.nodeid) : undefined;
    this.sizeReplies.beforeChange(op(r), r, node);
    if (node !== undefined) this.eof.requireFullSize(op(r), r, node);
    this.dropPrivileges(r);
    const pending = this.vfs.fallocate(op(r), r, r.nodeid, r.u64(FH), mode, offset, len);
    const reply = (): Done => {
      if (node !== undefined) {
        this.eof.noteSizeSent(node, addPos(offset, len));
        node.sizeSent = maxPos(node.sizeSent, addPos(offset, len));
      }
      this.channel.reply(r, 0);
      return undefined;
    };
    return pending === undefined ? reply() : pending.then(reply);
  }

  /**
   * Clears the set-id bits when an unprivileged caller allocates space. For a WRITE the kernel sets
   * a flag that requests this. For FALLOCATE it neither sets a flag nor clears the bits itself.
   * @throws Wait until the kernel's attributes are invalidated; the request then runs again
   */
  private dropPrivileges(r: Request): void {
    this.vfs.getattr(op(r), r, r.nodeid, r.entry);
    const { mode } = r.entry.attr;
    if (keptBits(mode) === mode || hasCapability(r.pid, CAP_FSETID)) return;
    r.set.valid = SET_KILL_SUIDGID;
    void this.vfs.setattr(op(r), r, r.nodeid, r.set, r.entry);
    throw new Wait(this.drain.dropAttributes(r.nodeid));
  }

  private replyWritten(r: Request, written: number, at: BytePos, offset: BytePos,
    data: Uint8Array): Done {
    if (at > offset && written > 0) {
      // The kernel derives size and file position from its own offset, so raise its size first.
      return this.drain.storeTail(r.nodeid, addPos(at, written - 1), data[written - 1] ?? 0)
        .then(() => { this.putWritten(r, written); });
    }
    this.putWritten(r, written);
    return undefined;
  }

  /** Like `replyWritten`, for a buffered handle, whose data is already in the page cache. */
  private replyBuffered(r: Request, node: Node, written: number, at: BytePos, offset: BytePos,
    data: Uint8Array): Done {
    const { drain } = this;
    const send = (): void => {
      node.refilled = NONE;
      this.putWritten(r, written);
      // If the WRITE ran during a drain, its pages have been or will be dropped.
      const whole = wholePagesOf(offset, data.length);
      if (!r.duringDrain && whole.end > whole.start) drain.filled(node, whole);
    };
    if (at === offset || written === 0) {
      send();
      return undefined;
    }
    return drain.dropMisplaced(node, offset, data.length).then(() => {
      send();
      drain.detach(node,
        drain.storeTail(r.nodeid, addPos(at, written - 1), data[written - 1] ?? 0));
    });
  }

  private putWritten(r: Request, written: number): void {
    P.putU64(this.channel.view, BODY, written);
    this.channel.reply(r, 8);
  }
}
