/**
 * One handler per request: decode, call the file system, encode.
 *
 * A handler runs the whole operation again each time it is called (see
 * `host/fs/vfs.ts`), so it decodes from the request and keeps no state of its own.
 * What it tells the kernel to cache it writes down in the node (`nodes.ts`) in the
 * same tick, which is what a later drain goes by:
 *
 *   attributes with a timeout   node.attrGiven (ACLs count as attributes)
 *   names with a timeout        directory's node.entriesEpoch
 *   page cache fills            node.pages, node.mappable, node.padded
 *   sizes                       node.sizeMax, sizeGiven, callers
 *   references, handles         node.lookups, handles, rdwrHandles
 *
 * Counts are raised when the reply has been accepted: an aborted caller has
 * nothing to give back later. Which requests cause which: fuse.md 3 and 5.2.
 */
import type { BytePos } from '../core/bytepos.js';
import { addPos, isPos, setPos } from '../core/bytepos.js';
import { ROOT_INO } from '../core/constants.js';
import { hasCapability } from '../env/os/caps.js';
import { keptBits } from '../fs/inode_item.js';
import type { EntryOut, KernelCaching, Name, VfsOps, WriteIn } from '../fs/vfs.js';
import { SET_FH, SET_KILL_SUIDGID, SET_SIZE } from '../fs/vfs.js';
import { MODE_WRITE, Wait } from '../mount/op.js';
import { ERRNO, asScoutfsError, errnoError } from '../observe/errors.js';
import { WRITE_MAX_BYTES } from './channel.js';
import type { Channel } from './channel.js';
import type { FileEnds } from './eof_reads.js';
import type { Invalidator } from './invalidate.js';
import { rangeOf } from './invalidate.js';
import type { NewSizes } from './size_replies.js';
import type { Node, NodeTable, Range } from './nodes.js';
import * as P from './protocol.js';
import { OP, OUT_HEADER_BYTES as BODY } from './protocol.js';
import { DirHandles, DirPacker, FIRST_POS } from './readdir.js';
import { WHOLE_FILE, bytesOf, overlaps, pagesOf, touches, wholePagesOf } from './ranges.js';
import type { Request } from './request.js';

/** How long the kernel may keep what is covered by a held lock: until told otherwise. */
const LONG_SEC = 1e9;
const NAME_MAX_BYTES = 255;
const SYMLINK_MAX_BYTES = 4095;
/** The capability to keep set-id bits, as in capabilities(7). */
const CAP_FSETID = 4;
/** What the names of both POSIX ACLs begin with. */
const ACL_NAMES = new TextEncoder().encode('system.posix_acl_');

type Done = Promise<void> | undefined;
type Handler = (r: Request) => Done;

export interface DispatchOptions {
  /** Give names long timeouts when their lock allows it. */
  nameCaching: boolean;
}

export class Dispatcher {
  private readonly handlers: (Handler | undefined)[] = [];
  private readonly packer: DirPacker;
  private readonly dirHandles = new DirHandles();

  constructor(
    private readonly channel: Channel,
    private readonly vfs: VfsOps,
    private readonly nodes: NodeTable,
    private readonly caching: KernelCaching,
    private readonly drain: Invalidator,
    private readonly ends: FileEnds,
    private readonly newSizes: NewSizes,
    private readonly opts: DispatchOptions,
  ) {
    this.packer = new DirPacker(channel.bytes, channel.view);
    this.registerNames();
    this.registerAttributes();
    this.registerFiles();
    this.registerDirectories();
  }

  /** Runs one request. @throws Wait, or the operation's error; ESTALE for impossible node ids */
  handle(r: Request): Done {
    if (!Number.isSafeInteger(r.nodeid)) throw errnoError('ESTALE');
    const handler = this.handlers[r.opcode];
    if (handler !== undefined) return this.drain.pruner.able ? handler(r) : orStale(handler, r);
    // also COPY_FILE_RANGE, BMAP, POLL, ACCESS, and FLUSH where nothing is written late: the
    // kernel then helps itself, or asks no more
    this.channel.replyError(r, ERRNO.ENOSYS);
    return undefined;
  }

  // --- registration -----------------------------------------------------------

  private on(opcode: number, handler: (r: Request) => Done): void {
    this.handlers[opcode] = handler;
  }

  private registerNames(): void {
    const { vfs } = this;
    this.on(OP.LOOKUP, (r) => this.lookup(r));
    this.on(OP.MKNOD, (r) => {
      vfs.mknod(op(r), r, r.nodeid, nameAt(r, 16), r.u32(0), r.u32(8), r.u32(4), r.entry);
      return this.replyCreated(r);
    });
    this.on(OP.MKDIR, (r) => {
      vfs.mkdir(op(r), r, r.nodeid, nameAt(r, 8), r.u32(0), r.u32(4), r.entry);
      return this.replyCreated(r);
    });
    this.on(OP.SYMLINK, (r) => this.symlink(r));
    this.on(OP.CREATE, (r) => {
      const flags = r.u32(0);
      vfs.create(op(r), r, r.nodeid, nameAt(r, 16), r.u32(4), r.u32(8), flags, r.entry, r.open);
      return this.replyCreatedOpen(r, flags);
    });
    this.on(OP.TMPFILE, (r) => {
      const flags = r.u32(0);
      vfs.tmpfile(op(r), r, r.nodeid, r.u32(4), r.u32(8), flags, r.entry, r.open);
      return this.replyCreatedOpen(r, flags);
    });
    this.on(OP.UNLINK, (r) => {
      vfs.unlink(op(r), r, r.nodeid, nameAt(r, 0));
      return this.replyEmpty(r);
    });
    this.on(OP.RMDIR, (r) => {
      vfs.rmdir(op(r), r, r.nodeid, nameAt(r, 0));
      return this.replyEmpty(r);
    });
    this.on(OP.RENAME, (r) => this.rename(r, 8, 0));
    this.on(OP.RENAME2, (r) => this.rename(r, 16, r.u32(8)));
    this.on(OP.LINK, (r) => {
      vfs.link(op(r), r, r.node(0), r.nodeid, nameAt(r, 8), r.entry);
      return this.replyCreated(r);
    });
    this.on(OP.READLINK, (r) => this.replyBytes(r, vfs.readlink(op(r), r, r.nodeid)));
  }

  private registerAttributes(): void {
    const { vfs } = this;
    this.on(OP.GETATTR, (r) => {
      this.getattr(r);
      return this.replyAttr(r);
    });
    this.on(OP.STATX, (r) => {
      this.getattr(r);
      P.putStatxOut(this.channel.view, BODY, r.entry.attr, this.attrSec(r, r.nodeid));
      this.channel.reply(r, P.STATX_OUT_BYTES);
      return undefined;
    });
    this.on(OP.SETATTR, (r) => this.setattr(r));
    this.on(OP.STATFS, (r) => {
      vfs.statfs(op(r), r, r.statfs);
      P.putStatfsOut(this.channel.view, BODY, r.statfs);
      this.channel.reply(r, P.STATFS_OUT_BYTES);
      return undefined;
    });
    this.on(OP.SETXATTR, (r) => this.setxattr(r));
    this.on(OP.GETXATTR, (r) => this.getxattr(r));
    this.on(OP.LISTXATTR, (r) => this.replySized(r, r.u32(0),
      vfs.listxattr(op(r), r, r.nodeid)));
    this.on(OP.REMOVEXATTR, (r) => {
      vfs.removexattr(op(r), r, r.nodeid, nameAt(r, 0, Infinity));
      return this.replyEmpty(r);
    });
  }

  private registerFiles(): void {
    const { vfs } = this;
    this.on(OP.OPEN, (r) => {
      const flags = r.u32(0);
      vfs.open(op(r), r, r.nodeid, flags, r.open);
      const node = this.opened(r.nodeid, flags);
      P.putOpenOut(this.channel.view, BODY, r.open.fh, this.openFlags(r, flags));
      if (!this.channel.reply(r, P.OPEN_OUT_BYTES)) this.released(node, r.open.fh, flags);
      return undefined;
    });
    this.on(OP.RELEASE, (r) => {
      const node = this.nodes.get(r.nodeid);
      if (node !== undefined) this.released(node, r.u64(0), r.u32(8));
      return this.replyEmpty(r);
    });
    this.on(OP.READ, (r) => this.read(r));
    this.on(OP.WRITE, (r) => this.write(r));
    this.on(OP.FSYNC, (r) => this.fsync(r, r.nodeid));
    if (vfs.flush !== undefined) {
      this.on(OP.FLUSH, (r) => {
        vfs.flush?.(r.nodeid);
        return this.replyEmpty(r);
      });
    }
    this.on(OP.FSYNCDIR, (r) => this.fsync(r, r.nodeid));
    this.on(OP.SYNCFS, (r) => this.fsync(r, ROOT_INO));
    this.on(OP.FALLOCATE, (r) => this.fallocate(r));
    this.on(OP.LSEEK, (r) => {
      const from = r.pos(8);
      // a negative offset, too, is behind every end: Linux compares without sign
      if (!isPos(from)) throw errnoError('ENXIO');
      const at = vfs.lseek(op(r), r, r.nodeid, from, r.u32(16));
      setPos(this.channel.view, BODY, at);
      this.channel.reply(r, 8);
      return undefined;
    });
    this.on(OP.IOCTL, (r) => this.ioctl(r));
  }

  private registerDirectories(): void {
    const { vfs } = this;
    this.on(OP.OPENDIR, (r) => {
      vfs.opendir(op(r), r, r.nodeid, r.open);
      const node = this.nodes.obtain(r.nodeid);
      node.handles++;
      const fh = this.dirHandles.open();
      P.putOpenOut(this.channel.view, BODY, fh, 0);
      if (!this.channel.reply(r, P.OPEN_OUT_BYTES)) this.releasedDir(node, fh);
      return undefined;
    });
    this.on(OP.RELEASEDIR, (r) => {
      const node = this.nodes.get(r.nodeid);
      if (node !== undefined) this.releasedDir(node, r.u64(0));
      return this.replyEmpty(r);
    });
    this.on(OP.READDIR, (r) => this.readdir(r));
  }

  // --- names ------------------------------------------------------------------

  private lookup(r: Request): Done {
    const dir = r.nodeid;
    const name = nameAt(r, 0);
    if (isDots(name)) {
      // only asked by those who decode file handles: no name is behind the answer
      const ino = name.len === 1 ? dir : this.vfs.parentOf(op(r), r, dir);
      this.vfs.byNumber(op(r), r, ino, r.entry);
      r.entry.entryCacheable = false;
    } else {
      this.vfs.lookup(op(r), r, dir, name, r.entry);
      if (r.entry.ino === 0) return this.replyNegative(r, dir);
    }
    this.newSizes.beforeAnswer(r, this.nodes.get(r.entry.ino), r.entry.attr.size);
    return this.replyEntry(r, this.putEntry(r, dir, r.entry));
  }

  private replyNegative(r: Request, dir: number): Done {
    const entrySec = this.entrySec(r, dir, r.entry);
    if (entrySec === 0) {
      this.channel.replyError(r, ERRNO.ENOENT);
    } else {
      P.putEntryOut(this.channel.view, BODY, 0, r.entry.attr, entrySec, 0);
      this.channel.reply(r, P.ENTRY_OUT_BYTES);
    }
    return undefined;
  }

  private symlink(r: Request): Done {
    const after = r.takeName(0, r.name);
    if (after < 0 || r.takeName(after, r.name2) < 0) throw errnoError('EINVAL');
    limit(r.name, NAME_MAX_BYTES);
    limit(r.name2, SYMLINK_MAX_BYTES);
    this.vfs.symlink(op(r), r, r.nodeid, r.name, r.name2, r.entry);
    return this.replyCreated(r);
  }

  private rename(r: Request, namesAt: number, flags: number): Done {
    const newDir = r.node(0);
    const after = r.takeName(namesAt, r.name);
    if (after < 0 || r.takeName(after, r.name2) < 0) throw errnoError('EINVAL');
    limit(r.name, NAME_MAX_BYTES);
    limit(r.name2, NAME_MAX_BYTES);
    this.vfs.rename(op(r), r, r.nodeid, r.name, newDir, r.name2, flags);
    // the kernel moves cached names with what is left of their time
    this.gaveName(r.nodeid);
    this.gaveName(newDir);
    return this.replyEmpty(r);
  }

  private replyCreated(r: Request): Done {
    return this.replyEntry(r, this.putEntry(r, r.nodeid, r.entry));
  }

  private replyEntry(r: Request, bodyBytes: number): Done {
    const node = this.nodes.obtain(r.entry.ino);
    if (this.channel.reply(r, bodyBytes)) this.drain.pruner.named(node);
    else this.nodes.settle(node);
    return undefined;
  }

  private replyCreatedOpen(r: Request, flags: number): Done {
    const bodyBytes = this.putEntry(r, r.nodeid, r.entry);
    const node = this.opened(r.entry.ino, flags);
    P.putOpenOut(this.channel.view, BODY + bodyBytes, r.open.fh, this.openFlags(r, flags));
    if (this.channel.reply(r, bodyBytes + P.OPEN_OUT_BYTES)) this.drain.pruner.named(node);
    else this.released(node, r.open.fh, flags);
    return undefined;
  }

  /** Composes the reply that names `entry.ino` inside `dir`. */
  private putEntry(r: Request, dir: number, entry: EntryOut): number {
    const entrySec = this.entrySec(r, dir, entry);
    const attrSec = this.attrSec(r, entry.ino);
    P.putEntryOut(this.channel.view, BODY, entry.ino, entry.attr, entrySec, attrSec);
    return P.ENTRY_OUT_BYTES;
  }

  /** How long the kernel may keep a name of `dir`; notes that it was given. */
  private entrySec(r: Request, dir: number, entry: EntryOut): number {
    if (!this.opts.nameCaching || !this.drain.canDropNames || !entry.entryCacheable
      || !this.mayCache(r, dir)) return 0;
    this.gaveName(dir);
    return LONG_SEC;
  }

  private gaveName(dir: number): void {
    this.drain.gaveName(this.nodes.obtain(dir));
  }

  /** How long the kernel may keep the attributes in `r.entry`; notes that they were given. */
  private attrSec(r: Request, ino: number): number {
    const node = this.nodes.obtain(ino);
    this.ends.told(node, r.entry.attr.size);
    this.newSizes.answered(r, node, r.entry.attr);
    if (r.entry.attr.nlink === 0) node.unlinked = true;
    if (!r.entry.attrCacheable || !this.mayCache(r, ino)) return 0;
    node.attrGiven = true;
    return LONG_SEC;
  }

  private mayCache(r: Request, ino: number): boolean {
    return !r.duringDrain && !this.drain.isDraining(ino) && this.caching.mayCache(ino);
  }

  // --- attributes -------------------------------------------------------------

  /** Fills `r.entry` with attributes that can be answered now. @throws Wait */
  private getattr(r: Request): void {
    this.vfs.getattr(op(r), r, r.nodeid, r.entry);
    this.newSizes.beforeAnswer(r, this.nodes.get(r.nodeid), r.entry.attr.size);
  }

  private replyAttr(r: Request): Done {
    P.putAttrOut(this.channel.view, BODY, r.entry.attr, this.attrSec(r, r.nodeid));
    this.channel.reply(r, P.ATTR_OUT_BYTES);
    return undefined;
  }

  private setattr(r: Request): Done {
    P.getSetAttr(r.view, r.off, r.set);
    checked(r.set.size);
    if ((r.set.valid & SET_FH) === 0) r.set.fh = 0;
    const node = this.nodes.get(r.nodeid);
    this.newSizes.beforeChange(op(r), r, node);
    if (node !== undefined && node.pages.length > 0) this.ends.requireWhole(op(r), r, node);
    const moving = this.vfs.setattr(op(r), r, r.nodeid, r.set, r.entry);
    return moving === undefined ? this.replySet(r) : moving.then(() => this.replySet(r));
  }

  private replySet(r: Request): Done {
    if ((r.set.valid & SET_SIZE) !== 0 && !r.replied) {
      this.ends.cut(this.nodes.obtain(r.nodeid), r.entry.attr.size);
    }
    return this.replyAttr(r);
  }

  private getxattr(r: Request): Done {
    const name = nameAt(r, 8, Infinity);
    const node = this.nodes.get(r.nodeid);
    // the kernel keeps ACLs, and their absence, until attributes are invalidated
    if (node !== undefined && startsWith(name, ACL_NAMES)) node.attrGiven = true;
    return this.replySized(r, r.u32(0), this.vfs.getxattr(op(r), r, r.nodeid, name));
  }

  private setxattr(r: Request): Done {
    const sizeBytes = r.u32(0);
    const after = r.takeName(16);
    if (after < 0) throw errnoError('EINVAL');
    const start = r.off + after;
    if (start + sizeBytes > r.end) throw errnoError('EINVAL');
    const value = r.bytes.subarray(start, start + sizeBytes);
    const killSgid = (r.u32(8) & P.SETXATTR_ACL_KILL_SGID) !== 0;
    this.vfs.setxattr(op(r), r, r.nodeid, r.name, value, r.u32(4), killSgid);
    return this.replyEmpty(r);
  }

  /** Answers a question for a value: its length when the caller offers no room. */
  private replySized(r: Request, roomBytes: number, value: Uint8Array): Done {
    if (roomBytes === 0) {
      P.putU64(this.channel.view, BODY, value.length);
      this.channel.reply(r, 8);
    } else if (value.length > roomBytes) {
      this.channel.replyError(r, ERRNO.ERANGE);
    } else {
      return this.replyBytes(r, value);
    }
    return undefined;
  }

  private replyBytes(r: Request, value: Uint8Array): Done {
    this.channel.bytes.set(value, BODY);
    this.channel.reply(r, value.length);
    return undefined;
  }

  private replyEmpty(r: Request): Done {
    this.channel.reply(r, 0);
    return undefined;
  }

  // --- files ------------------------------------------------------------------

  private opened(ino: number, flags: number): Node {
    const node = this.nodes.obtain(ino);
    node.handles++;
    if ((flags & P.O_ACCMODE) === P.O_RDWR && node.rdwrHandles++ === 0) {
      this.drain.rdwrChanged(node);
    }
    return node;
  }

  /** What the kernel does with a handle; `buffered.ts` says why some use its page cache. */
  private openFlags(r: Request, flags: number): number {
    const mode = flags & P.O_ACCMODE;
    const direct = mode === P.O_RDONLY ? r.open.direct
      : mode !== P.O_RDWR || !this.drain.buffered;
    const quiet = mode === P.O_RDONLY || this.vfs.flush === undefined ? P.FOPEN_NOFLUSH : 0;
    return quiet | (direct ? P.FOPEN_DIRECT_IO : P.FOPEN_KEEP_CACHE);
  }

  private released(node: Node, fh: number, flags: number): void {
    node.handles = Math.max(0, node.handles - 1);
    if (node.handles === 0) node.late = node.callers = null;
    this.idle(node);
    if ((flags & P.O_ACCMODE) === P.O_RDWR) {
      node.rdwrHandles = Math.max(0, node.rdwrHandles - 1);
      if (node.rdwrHandles === 0) this.drain.rdwrChanged(node);
    }
    this.vfs.release(node.ino, fh);
    this.nodes.settle(node);
  }

  private releasedDir(node: Node, fh: number): void {
    this.dirHandles.close(fh);
    node.handles = Math.max(0, node.handles - 1);
    this.idle(node);
    this.vfs.releasedir(node.ino, fh);
    this.nodes.settle(node);
  }

  /** Inodes that were removed, or whose lock is gone, are not kept by the kernel for nothing. */
  private idle(node: Node): void {
    if (node.handles > 0 || node.lookups === 0 || !(node.unlinked || node.drainedOpen)) return;
    node.drainedOpen = false;
    this.drain.pruneIdle(node.ino);
  }

  private read(r: Request): Done {
    const size = r.u32(16);
    // The kernel would take a shortened reply for EOF.
    if (size > WRITE_MAX_BYTES) throw errnoError('EIO', `READ of ${size} bytes exceeds max_read`);
    const direct = (r.u32(20) & P.READ_DIRECT) !== 0;
    const offset = checked(r.pos(8));
    // whose pages it fills
    const node = direct ? undefined : this.nodes.get(r.nodeid);
    if (node !== undefined) this.newSizes.heard(r, node);
    const held = direct ? null : this.drain.heldUntil(r);
    if (held !== null) throw new Wait(held);
    const forWrite = node !== undefined && node.rdwrHandles > 0;
    if (forWrite) op(r).lockInode(r.nodeid, MODE_WRITE);
    const fillBytes = node === undefined ? 0 : this.ends.fillBytes(op(r), r, node, offset, size);
    const data = this.vfs.read(op(r), r, r.nodeid,
      { fh: r.u64(0), offset, size, direct, forWrite });
    if (node !== undefined) this.drain.filled(node, rangeOf(r), fillBytes);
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

  private write(r: Request): Done {
    const { hold } = r;
    r.hold = null;
    try {
      return this.writeHeld(r);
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
    const cleaned = this.drain.cleanPages(node, hold, this.drain.isBuffered(r));
    throw new Wait(cleaned, false, () => { hold.release(); });
  }

  /** Whether pages may have been read anew since a buffered WRITE changed them. @throws Wait */
  private lockedLate(r: Request): boolean {
    const late = r.lockedLate;
    r.lockedLate = true;
    op(r).lockInode(r.nodeid, MODE_WRITE);
    r.lockedLate = late;
    return late;
  }

  private writeHeld(r: Request): Done {
    const data = r.payload(r.u32(16));
    if (data === null) throw errnoError('EINVAL');
    const writeFlags = r.u32(20);
    const offset = checked(r.pos(8));
    const write = {
      fh: r.u64(0), offset, data, writtenAt: offset, modeChanged: false as boolean,
      append: (r.u32(32) & P.O_APPEND) !== 0 && (writeFlags & P.WRITE_CACHE) === 0,
      cached: (writeFlags & P.WRITE_CACHE) !== 0,
      direct: (r.u32(32) & P.O_DIRECT) !== 0 && (writeFlags & P.WRITE_CACHE) === 0,
      killSuidgid: (writeFlags & P.WRITE_KILL_SUIDGID) !== 0,
    };
    const node = this.nodes.get(r.nodeid);
    const copy = bytesOf(offset, data.length);
    const parts = write.cached ? node?.late?.partsOf(copy) ?? null : null;
    if (parts !== null) return this.writeParts(r, write, copy.start, parts);
    const range = write.cached || node === undefined ? null : this.outdated(node, write);
    const buffered = this.drain.isBuffered(r);
    // not those that keep pages locked, for which a caller may be waiting
    if (!write.cached && !buffered) {
      const end = write.append ? undefined : addPos(offset, data.length);
      this.newSizes.beforeChange(op(r), r, node, end);
    }
    if (node !== undefined && range !== null && (!buffered || this.lockedLate(r))) {
      this.cleanMapped(r, node, range);
    }
    const written = this.vfs.write(op(r), r, r.nodeid, write);
    node?.late?.wrote(bytesOf(write.writtenAt, data.length));
    const reply = (n: number): Done => {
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
    if (!(written instanceof Promise)) return reply(written);
    if (node === undefined || range === null) return written.then(reply);
    // It may take several transactions: no page may be filled before the last one.
    const hold = this.drain.holdReads(node, range);
    return written.finally(() => { hold.release(); }).then(reply);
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

  private fallocate(r: Request): Done {
    const [offset, len, mode] = [checked(r.pos(8)), checked(r.pos(16)), r.u32(24)];
    // whose size it may change
    const node = mode === 0 ? this.nodes.get(r.nodeid) : undefined;
    this.newSizes.beforeChange(op(r), r, node);
    if (node !== undefined) this.ends.requireWhole(op(r), r, node);
    this.dropPrivileges(r);
    const moving = this.vfs.fallocate(op(r), r, r.nodeid, r.u64(0), mode, offset, len);
    const reply = (): Done => {
      if (node !== undefined) this.ends.told(node, addPos(offset, len));
      return this.replyEmpty(r);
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
      void drain.storeTail(r.nodeid, addPos(at, written - 1), data[written - 1] ?? 0);
    });
  }

  private putWritten(r: Request, written: number): void {
    P.putU64(this.channel.view, BODY, written);
    this.channel.reply(r, 8);
  }

  private fsync(r: Request, ino: number): Done {
    const dataOnly = r.opcode !== OP.SYNCFS && (r.u32(8) & P.FSYNC_DATA) !== 0;
    const moving = this.vfs.fsync(op(r), r, ino, dataOnly);
    return moving === undefined ? this.replyEmpty(r) : moving.then(() => this.replyEmpty(r));
  }

  private ioctl(r: Request): Done {
    r.ioctl.result = 0;
    r.ioctl.data = new Uint8Array(0);
    const inBytes = r.u32(24);
    const start = r.off + 32;
    if (start + inBytes > r.end) throw errnoError('EINVAL');
    const moving = this.vfs.ioctl(op(r), r, r.nodeid, {
      fh: r.u64(0), cmd: r.u32(12), arg: r.view.getBigUint64(r.off + 16, true),
      // a copy: the operation may outlive the tick
      input: r.bytes.slice(start, start + inBytes),
      outMaxBytes: r.u32(28), isDir: (r.u32(8) & P.IOCTL_DIR) !== 0,
    }, r.ioctl);
    return moving === undefined ? this.replyIoctl(r) : moving.then(() => this.replyIoctl(r));
  }

  private replyIoctl(r: Request): Done {
    const { result, data } = r.ioctl;
    if (data.length > r.u32(28)) throw errnoError('EIO', 'ioctl result is too long');
    const v = this.channel.view;
    P.putU64(v, BODY + 8, 0);
    v.setInt32(BODY, result, true);
    v.setUint32(BODY + 4, 0, true);
    this.channel.bytes.set(data, BODY + P.IOCTL_OUT_BYTES);
    this.channel.reply(r, P.IOCTL_OUT_BYTES + data.length);
    return undefined;
  }

  // --- directories ------------------------------------------------------------

  private readdir(r: Request): Done {
    const [fh, pos] = [r.u64(0), r.u64(8)];
    const { packer, dirHandles } = this;
    packer.begin(BODY, r.u32(16), dirHandles.endAt(fh, pos));
    if (pos < FIRST_POS) {
      packer.dots(pos, r.nodeid, this.vfs.parentOf(op(r), r, r.nodeid));
    }
    this.vfs.readdir(op(r), r, r.nodeid, fh, Math.max(pos, FIRST_POS), packer);
    const lenBytes = packer.finish();
    dirHandles.listed(fh, pos, packer);
    this.channel.reply(r, lenBytes);
    return undefined;
  }
}

/** The operation the channel began for this request. */
function op(r: Request): NonNullable<Request['op']> {
  if (r.op === null) throw errnoError('EIO', 'request without an operation');
  return r.op;
}

/** Requests that name nothing but their inode. */
const NAMELESS: ReadonlySet<number> = new Set([
  OP.GETATTR, OP.SETATTR, OP.STATX, OP.OPEN, OP.OPENDIR, OP.READLINK,
]);

/**
 * An inode that counted as unused can be gone when it is asked for again: the kernel then walks
 * the path anew, which no error but ESTALE makes it do.
 */
function orStale(handler: Handler, r: Request): Done {
  try {
    return handler(r);
  } catch (e) {
    throw NAMELESS.has(r.opcode) && asScoutfsError(e).errno === 'ENOENT' ? errnoError('ESTALE') : e;
  }
}

function limit(name: Name, maxBytes: number): void {
  if (name.len > maxBytes) throw errnoError('ENAMETOOLONG');
}

/** The one name of a request; `vfs` limits those of xattrs. @throws EINVAL, ENAMETOOLONG */
function nameAt(r: Request, o: number, maxBytes = NAME_MAX_BYTES): Name {
  if (r.takeName(o) < 0) throw errnoError('EINVAL');
  limit(r.name, maxBytes);
  return r.name;
}

function startsWith(name: Name, prefix: Uint8Array): boolean {
  return name.len >= prefix.length && prefix.every((b, i) => name.bytes[name.off + i] === b);
}

function isDots(name: Name): boolean {
  const dot = 46;
  return name.bytes[name.off] === dot
    && (name.len === 1 || (name.len === 2 && name.bytes[name.off + 1] === dot));
}

/** Offsets and lengths. @throws EFBIG above 2^63 - 1 */
function checked(p: BytePos): BytePos {
  if (!isPos(p)) throw errnoError('EFBIG');
  return p;
}
