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
import type { FileEnds } from './eof_reads.js';
import type { Invalidator } from './invalidate.js';
import { rangeOf } from './invalidate.js';
import type { Node, NodeTable, Range } from './nodes.js';
import { NONE } from './nodes.js';
import * as P from './protocol.js';
import { OUT_HEADER_BYTES as BODY } from './protocol.js';
import { WHOLE_FILE, bytesOf, overlaps, pagesOf, touches, wholePagesOf } from './ranges.js';
import type { Request } from './request.js';
import type { NewSizes } from './size_replies.js';

/** The capability to keep set-id bits, as in capabilities(7). */
const CAP_FSETID = 4;

export class FileIo {
  constructor(
    private readonly channel: Channel,
    private readonly vfs: VfsOps,
    private readonly nodes: NodeTable,
    private readonly drain: Invalidator,
    private readonly ends: FileEnds,
    private readonly newSizes: NewSizes,
  ) {}

  read(r: Request): Done {
    const size = r.u32(P.IO_IN.SIZE);
    // The kernel would take a shortened reply for EOF.
    if (size > WRITE_MAX_BYTES) throw errnoError('EIO', `READ of ${size} bytes exceeds max_read`);
    const direct = (r.u32(P.IO_IN.IO_FLAGS) & P.READ_DIRECT) !== 0;
    const offset = checked(r.pos(P.IO_IN.OFFSET));
    // whose pages it fills
    const node = direct ? undefined : this.nodes.get(r.nodeid);
    if (node !== undefined) this.newSizes.heard(r, node);
    const held = direct ? null : this.drain.heldUntil(r);
    if (held !== null) throw new Wait(held);
    const forWrite = node !== undefined && node.rdwrHandles > 0;
    if (forWrite) op(r).lockInode(r.nodeid, MODE_WRITE);
    const fillBytes = node === undefined ? 0 : this.ends.fillBytes(op(r), r, node, offset, size);
    const data = this.vfs.read(op(r), r, r.nodeid,
      { fh: r.u64(P.IO_IN.FH), offset, size, direct, forWrite });
    if (node !== undefined) this.drain.filledByRead(node, r, fillBytes);
    if (!(data instanceof Promise)) {
      this.replyData(r, data, size);
      return undefined;
    }
    return data.then((bytes) => {
      // cut while the device was read: the file ends elsewhere now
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
   * Pages that a mapping may have made dirty, or may make dirty, with what was there before
   * this WRITE are dropped before it changes anything; so are those whose zeros it would bring
   * into the file. @throws Wait for that
   */
  private cleanMapped(r: Request, node: Node, range: Range): void {
    if (!overlaps(node.mappable, range) && !overlaps(node.padded, range)) return;
    // Held from here on: a READ that the notification waits for needs it.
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
    // not those that keep pages locked, for which a caller may be waiting
    if (!write.cached && !buffered) {
      const end = write.append ? undefined : addPos(offset, data.length);
      this.newSizes.beforeChange(op(r), r, node, end);
    }
    if (node !== undefined && range !== null && !buffered) this.cleanMapped(r, node, range);
    let written = this.vfs.write(op(r), r, r.nodeid, write);
    const stale = buffered && node !== undefined && range !== null
      ? this.drain.markStale(node, range) : NONE;
    node?.late?.wrote(bytesOf(write.writtenAt, data.length));
    const reply = (n: number): Done => {
      if (node !== undefined && write.discarded) {
        this.putWritten(r, n);
        return this.drain.dropDiscarded(node, pagesOf(offset, n));
      }
      if (node !== undefined && !write.cached && !r.replied) {
        this.ends.wrote(node, offset, write.writtenAt, n);
        this.newSizes.wrote(node, write, n);
      }
      if (write.append) node?.late?.wrote(bytesOf(write.writtenAt, n));
      const answer = (): Done => (buffered && node !== undefined
        ? this.replyBuffered(r, node, n, write.writtenAt, offset, data)
        : this.replyWritten(r, n, write.writtenAt, offset, data));
      // The kernel expects a new size and new times of a WRITE, nothing else.
      return write.modeChanged ? this.drain.dropAttributes(r.nodeid).then(answer) : answer();
    };
    if (written instanceof Promise && node !== undefined && range !== null) {
      // It may take several transactions: no page may be filled before the last one.
      const hold = this.drain.holdReads(node, range);
      written = written.finally(() => { hold.release(); });
    }
    if (node !== undefined && stale.length > 0) {
      written = Promise.resolve(written).finally(() => this.drain.dropStale(node, stale));
    }
    return written instanceof Promise ? written.then(reply) : reply(written);
  }

  /** Where a WRITE of a handle cannot leave pages to the kernel to drop; null if nowhere. */
  private outdated(node: Node, { append, offset, data }: WriteIn): Range | null {
    if (this.drain.mayOutlast(node)) return append ? WHOLE_FILE : pagesOf(offset, data.length);
    return node.padded.find((p) => append || touches(p, pagesOf(offset, data.length))) ?? null;
  }

  /** Write-back without the bytes that somebody has written since its pages were dropped. */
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
    // whose size it may change
    const node = mode === 0 ? this.nodes.get(r.nodeid) : undefined;
    this.newSizes.beforeChange(op(r), r, node);
    if (node !== undefined) this.ends.requireWhole(op(r), r, node);
    this.dropPrivileges(r);
    const moving = this.vfs.fallocate(op(r), r, r.nodeid, r.u64(FH), mode, offset, len);
    const reply = (): Done => {
      if (node !== undefined) {
        this.ends.told(node, addPos(offset, len));
        node.sizeGiven = maxPos(node.sizeGiven, addPos(offset, len));
      }
      this.channel.reply(r, 0);
      return undefined;
    };
    return moving === undefined ? reply() : moving.then(reply);
  }

  /**
   * Set-id bits of a file whose space somebody without privileges changes. Of a WRITE the
   * kernel says whether to take them away; of FALLOCATE it does not, and changes nothing itself.
   * @throws Wait until the kernel knows of it, then the request goes on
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
      // the kernel computes size and position from its own offset: raise its size first
      return this.drain.storeTail(r.nodeid, addPos(at, written - 1), data[written - 1] ?? 0)
        .then(() => { this.putWritten(r, written); });
    }
    this.putWritten(r, written);
    return undefined;
  }

  /** As `replyWritten`, of a handle whose data is in the kernel's pages already. */
  private replyBuffered(r: Request, node: Node, written: number, at: BytePos, offset: BytePos,
    data: Uint8Array): Done {
    const { drain } = this;
    const answer = (): void => {
      node.refilled = NONE;
      this.putWritten(r, written);
      // of one that ran during a drain the pages have been dropped, or will be
      const whole = wholePagesOf(offset, data.length);
      if (!r.duringDrain && whole.end > whole.start) drain.filled(node, whole);
    };
    if (at === offset || written === 0) {
      answer();
      return undefined;
    }
    return drain.dropMisplaced(node, offset, data.length).then(() => {
      answer();
      drain.detach(node,
        drain.storeTail(r.nodeid, addPos(at, written - 1), data[written - 1] ?? 0));
    });
  }

  private putWritten(r: Request, written: number): void {
    P.putU64(this.channel.view, BODY, written);
    this.channel.reply(r, 8);
  }
}
