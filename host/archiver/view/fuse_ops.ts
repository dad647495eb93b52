/**
 * The FUSE requests of a history view. The mount is read-only, so the kernel sends no others.
 *
 * Invariants
 *   - the kernel caches names, attributes and ACLs for at most `CACHE_SEC`, and no data from one
 *     open to the next, so that a purge, an expiry and a chmod take effect
 *   - a thrown error never becomes an ordinary result. A target's ENOENT would end a directory
 *     early, and an ENODATA would leave a file without its ACL.
 *   - only root enters a private view
 *   - root opens no file whose owner is hidden after a chown: `cp -a` would set a false one
 */
import type { Clock } from '../../env/clock.js';
import type { Attr } from '../../fs/vfs.js';
import { nameAt } from '../../fuse/arguments.js';
import type { Channel } from '../../fuse/channel.js';
import * as P from '../../fuse/protocol.js';
import type { Request } from '../../fuse/request.js';
import { nowMs } from '../../observe/archive/stored.js';
import type { ErrnoName } from '../../observe/errors.js';
import { ERRNO, asScoutfsError, assert } from '../../observe/errors.js';
import type { Log } from '../../observe/log.js';
import { atText } from '../catalogue/part_text.js';
import { nullIfCode } from '../expected_errors.js';
import type { Protection } from '../restore/user/rights.js';
import { ACCESS_ACL, WINDOWS_ACL, archivedProtection } from '../restore/user/rights.js';
import { AccessLog } from './access_log.js';
import { DOS_ATTRIB, attrOf, dosAttribForSamba, seek, xattrsOf } from './attributes.js';
import { Audience } from './audience.js';
import type { OpenFile } from './contents.js';
import { Contents } from './contents.js';
import { Directories } from './directories.js';
import type { ViewNode } from './nodes.js';
import {
  LATEST_NAME, TOP, childOf, generationOf, isOwnDirectory, nodeOf, symlinkIdOf,
} from './nodes.js';
import { OpenFiles } from './open_files.js';
import type { Reply } from './replies.js';
import {
  EMPTY, attrReply, entryReply, offsetReply, openReply, sizedReply, statfsReply, statxReply,
} from './replies.js';
import type { ViewSource } from './source.js';
import { intersect } from './windows_acl.js';

const { OP } = P;

const CACHE_SEC = 1;
const ROOT_UID = 0;
const GROUP_AND_OTHERS = 0o077;
const SEEK_DATA = 3;
const NO_HANDLE = 0;

/** Any other failure is EIO. After EOVERFLOW, `ls` would repeat its readdir indefinitely. */
const FAILURES: readonly ErrnoName[] = ['ESTALE', 'ENAMETOOLONG'];
const DATA_FAILURES: readonly ErrnoName[] = [...FAILURES, 'ENODATA', 'ENOMEDIUM'];

export interface ViewOptions {
  clock: Clock;
  log: Log;
  /** With `--users`. */
  isShared: boolean;
  /** The time that a name gives as a value of `--at`; null if it is none. */
  atMsOf(name: string, nowMs: number): number | null;
  /** As in `env/os/proc.ts`. */
  isSambaThread(tid: number, uid: number): boolean;
}

type NodeHandler = (node: ViewNode, r: Request) => Promise<Reply> | Reply;

function nameIn(r: Request, offset: number): Buffer {
  const { bytes, off, len } = nameAt(r, offset);
  return Buffer.from(bytes.subarray(off, off + len));
}

export class ViewOps {
  private readonly contents: Contents;
  /** Null for a private view. */
  private readonly audience: Audience | null;
  private readonly accessLog: AccessLog;
  private readonly directories = new Directories();
  private readonly files = new OpenFiles();

  private readonly handlers = new Map<number, NodeHandler>([
    [OP.LOOKUP, (node, r) => this.lookup(node, r)],
    [OP.GETATTR, async (node, r) => attrReply(node.id, await this.attr(node, r), CACHE_SEC)],
    [OP.STATX, async (node, r) => statxReply(node.id, await this.attr(node, r), CACHE_SEC)],
    [OP.READLINK, ({ line }) => line.target],
    [OP.OPENDIR, (_, r) => (this.admits(r) ? openReply(NO_HANDLE, 0) : 'EACCES')],
    [OP.READDIR, (node, r) =>
      this.directories.read(node, r.u64(P.IO_IN.OFFSET), r.u32(P.IO_IN.SIZE))],
    [OP.LSEEK, (node, r) => this.lseek(node, r)],
    [OP.GETXATTR, (node, r) => this.getxattr(node, r)],
    [OP.LISTXATTR, (node, r) => this.listxattr(node, r)],
  ]);

  constructor(private readonly channel: Channel, private readonly source: ViewSource,
    private readonly o: ViewOptions) {
    this.contents = new Contents(source.history);
    this.audience = o.isShared ? new Audience(source) : null;
    this.accessLog = new AccessLog(source.history, o.clock, o.log);
  }

  /** Sends the reply. See `ChannelHooks.handle`. */
  handle(r: Request): Promise<void> | undefined {
    const id = r.rawNodeId;
    const handler = this.handlers.get(r.opcode);
    if (handler !== undefined) return this.guard(r, id, this.serveNode(r, id, handler), FAILURES);
    if (r.opcode === OP.OPEN) return this.guard(r, id, this.open(r, id), DATA_FAILURES);
    if (r.opcode === OP.READ) return this.guard(r, id, this.read(r, id), DATA_FAILURES);

    if (r.opcode === OP.RELEASE) this.files.release(r.u64(P.RELEASE_IN.FH));
    if (r.opcode === OP.RELEASE || r.opcode === OP.RELEASEDIR) this.send(r, EMPTY);
    else if (r.opcode === OP.STATFS) this.send(r, statfsReply());
    else this.channel.replyError(r, r.opcode === OP.IOCTL ? ERRNO.ENOTTY : ERRNO.ENOSYS);
    return undefined;
  }

  flushLog(): void {
    this.accessLog.flush();
  }

  /** @returns false if the caller is gone */
  private send(r: Request, reply: Reply): boolean {
    if (typeof reply !== 'string') return this.channel.replyData(r, reply);

    if (!r.replied) this.channel.replyError(r, ERRNO[reply]);
    return false;
  }

  private async guard(r: Request, id: bigint, work: Promise<void>, known: readonly ErrnoName[]):
  Promise<void> {
    try {
      await work;
    } catch (e) {
      const { errno, message } = asScoutfsError(e);
      const hasName = r.opcode === OP.LOOKUP && errno !== 'ENAMETOOLONG' && errno !== 'EINVAL';
      const name = hasName ? nameIn(r, 0) : null;
      // Samba takes any error for a missing Windows ACL, and would then go by the mode.
      const xattr = r.opcode === OP.GETXATTR && !r.replied ? nameIn(r, P.GETXATTR_IN.END) : null;
      if (this.o.isShared && xattr?.toString() === WINDOWS_ACL) {
        this.send(r, sizedReply(intersect([]), r.u32(P.GETXATTR_IN.SIZE)));
      }
      if (!r.replied) this.channel.replyError(r, known.includes(errno) ? ERRNO[errno] : ERRNO.EIO);
      if (errno === 'ENAMETOOLONG') return;
      this.accessLog.failed(r.uid, P.OP_NAMES[r.opcode] ?? '', id, name, message);
    }
  }

  /** The mode of the top directory does not stop a process that has inherited a way in. */
  private admits({ uid }: Request): boolean {
    return this.o.isShared || uid === ROOT_UID;
  }

  private withNode<T>(id: bigint, use: (node: ViewNode) => Promise<T> | T): Promise<T> {
    return this.source.history.attempt(async (listing) => use(await nodeOf(listing, id)));
  }

  private async serveNode(r: Request, id: bigint, handler: NodeHandler): Promise<void> {
    // umount(8) and systemd stat the mount point, which must not wait for a target.
    if (!isOwnDirectory(id)) this.source.touch();
    else if (r.opcode === OP.LOOKUP || r.opcode === OP.OPENDIR) await this.source.catchUp();

    this.send(r, await this.withNode(id, (node) => handler(node, r)));
  }

  private async protection({ id, tree, line }: ViewNode, { uid }: Request): Promise<Protection> {
    const { audience } = this;
    if (audience !== null && tree !== null) return await audience.protection(tree, line, uid);

    const archived = archivedProtection(line);
    const isClosed = audience === null && isOwnDirectory(id);
    return isClosed ? { ...archived, mode: line.mode & ~GROUP_AND_OTHERS } : archived;
  }

  private async attr(node: ViewNode, r: Request): Promise<Attr> {
    return attrOf(node.line, await this.protection(node, r), this.o.isShared);
  }

  private async lookup(dir: ViewNode, r: Request): Promise<Reply> {
    const name = nameIn(r, 0);
    const id = await childOf(dir, name);
    if (id !== null) return await this.entry(await nodeOf(dir.listing, id), r);
    return dir.id === TOP ? await this.lookUpTime(name.toString(), r) : 'ENOENT';
  }

  private async lookUpTime(name: string, r: Request): Promise<Reply> {
    const atMs = name === LATEST_NAME ? undefined : this.o.atMsOf(name, nowMs(this.o.clock));
    if (atMs === null) return 'ENOENT';
    if (atMs !== undefined) await this.source.requireUpTo(atMs);

    return await this.source.history.attempt(async (listing) => {
      const part = await listing.select(atMs).catch(nullIfCode('NO_CATALOGUE'));
      if (part === null) return 'ENOENT';
      return await this.entry(await nodeOf(listing, symlinkIdOf(listing, part)), r);
    });
  }

  /**
   * The kernel drops a cached ACL when it asks for attributes, but not when it gets them with a new
   * name, such as a second hard link. In a shared view it therefore has to ask.
   */
  private async entry(node: ViewNode, r: Request): Promise<Reply> {
    const attrSec = this.o.isShared ? 0 : CACHE_SEC;
    return entryReply(node.id, generationOf(node), await this.attr(node, r), CACHE_SEC, attrSec);
  }

  private openFile(id: bigint): Promise<OpenFile> {
    return this.withNode(id, ({ tree, line }) => {
      assert(tree !== null, 'only a tree has regular files');
      return this.contents.open(tree, line);
    });
  }

  /** @returns null unless root would copy the file with a false owner */
  private async whyNotForRoot({ part, tree, line }: ViewNode): Promise<string | null> {
    const shown = tree && await this.audience?.protection(tree, line, ROOT_UID);
    if (shown?.hasLaterOwner !== true || shown.uid === line.uid) return null;

    return `its owner has changed since, so a view with --users hides the uid ${line.uid}; `
      + `get it with 'scoutfs archive restore PATH --at ${atText(part)} --to NEW_PATH', `
      + 'or from a view without --users';
  }

  private async open(r: Request, id: bigint): Promise<void> {
    const refusal = this.o.isShared && r.uid === ROOT_UID
      ? await this.withNode(id, (node) => this.whyNotForRoot(node)) : null;
    if (refusal !== null) this.accessLog.failed(r.uid, 'open', id, null, refusal);
    if (refusal !== null || !this.admits(r)) {
      this.send(r, 'EACCES');
      return;
    }

    const handle = this.files.add(await this.openFile(id));

    // A process that waits for a page gets no signals, and a second open of its file would wait
    // for that page too. Before Linux 6.6, direct I/O would cost shared mappings.
    const direct = this.channel.agreed('DIRECT_IO_ALLOW_MMAP') ? P.FOPEN_DIRECT_IO : 0;
    if (!this.send(r, openReply(handle, direct | P.FOPEN_NOFLUSH))) this.files.release(handle);
    else if (r.uid !== ROOT_UID) this.accessLog.opened(r.uid, id);
  }

  private async read(r: Request, id: bigint): Promise<void> {
    const file = await this.files.get(r.u64(P.IO_IN.FH), () => this.openFile(id));
    this.send(r, await this.contents.read(file, r.pos(P.IO_IN.OFFSET), r.u32(P.IO_IN.SIZE)));
  }

  private lseek({ line }: ViewNode, r: Request): Reply {
    const what = r.u32(P.LSEEK_IN.WHENCE) === SEEK_DATA ? 'data' : 'hole';
    const offset = seek(line, BigInt(r.pos(P.LSEEK_IN.OFFSET)), what);
    return offset === null ? 'ENXIO' : offsetReply(offset);
  }

  private async getxattr(node: ViewNode, r: Request): Promise<Reply> {
    const { line } = node;
    const name = nameIn(r, P.GETXATTR_IN.END).toString('latin1');
    const isAcl = name === ACCESS_ACL || name === WINDOWS_ACL;
    const protection = isAcl ? await this.protection(node, r) : archivedProtection(line);
    const stored = xattrsOf(line, protection, this.o.isShared).get(name);

    const isForSamba = name === DOS_ATTRIB && this.o.isSambaThread(r.pid, r.uid);
    const value = isForSamba ? dosAttribForSamba(line, stored) : stored;
    return value === undefined ? 'ENODATA' : sizedReply(value, r.u32(P.GETXATTR_IN.SIZE));
  }

  private async listxattr(node: ViewNode, r: Request): Promise<Reply> {
    const xattrs = xattrsOf(node.line, await this.protection(node, r), this.o.isShared);
    const list = [...xattrs.keys()].map((name) => `${name}\0`).join('');
    return sizedReply(Buffer.from(list, 'latin1'), r.u32(P.GETXATTR_IN.SIZE));
  }
}
