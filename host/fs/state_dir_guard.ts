/**
 * Keeps programs that walk or copy a tree from changing or deleting the archive manager's state.
 * They can reach its directory through a listing of the root, or because their source has the name.
 *
 * Invariants
 *   - a listing of the root omits the directory; the root's size and link count include it
 *   - while it has owner root and mode 0700, it lists as empty, and keeps its owner, mode and ACLs.
 *     In any other condition no agent trusts it, and the remedy has to list and change it.
 *   - lookups, other changes and the READ_DIRECTORY ioctl are not affected
 *
 * Decision: docs/decisions/0051-tree-walkers.md.
 */
import { ROOT_INO } from '../core/constants.js';
import { OPEN_OFFLINE } from '../env/arch.js';
import type { LockMode, Op } from '../mount/op.js';
import { MODE_READ, MODE_WRITE } from '../mount/op.js';
import { STATE_DIR } from '../observe/archive/state_dir.js';
import { errnoError } from '../observe/errors.js';
import type { Entries } from './dirent.js';
import type { Inodes } from './inode.js';
import { InodeRec, S_IFMT } from './inode_item.js';
import type { DirSink, SetAttr } from './vfs.js';
import { SET_GID, SET_MODE, SET_UID } from './vfs.js';

const NAME = Buffer.from(STATE_DIR);
const DT_DIR = 4;
const PRIVATE_MODE = 0o700;
/**
 * To open an uncached directory by handle, the kernel searches its parent for the name. It opens
 * the parent without any flag; processes and nfsd's clients have O_LARGEFILE or O_DIRECTORY.
 * Source: Linux, fs/exportfs/expfs.c.
 */
const GET_NAME_FLAGS = 0;

function withoutStateDir(sink: DirSink): DirSink {
  return {
    get end() { return sink.end ?? null; },
    set end(end) { sink.end = end; },
    add(ino, pos, type, bytes, off, len) {
      const isState = type === DT_DIR && NAME.equals(bytes.subarray(off, off + len));
      return isState || sink.add(ino, pos, type, bytes, off, len);
    },
  };
}

export class StateDirGuard {
  private readonly scratch = new InodeRec();

  constructor(private readonly inodes: Inodes, private readonly entries: Entries) {}

  /**
   * The sink for a READDIR of `dir` through a handle with these flags.
   * @returns null if nothing is to be listed @throws Wait
   */
  sinkFor(op: Op, dir: number, openFlags: number, sink: DirSink): DirSink | null {
    if (openFlags === GET_NAME_FLAGS) return sink;
    if (dir === ROOT_INO) return withoutStateDir(sink);
    // An agent that may not use the ioctl lists through the library, which sets these flags.
    if ((openFlags & OPEN_OFFLINE) === OPEN_OFFLINE) return sink;

    return this.guarded(op, dir, MODE_READ) === null ? sink : null;
  }

  /** The agent itself resets a group and a set-gid bit that were inherited. @throws Wait, EPERM */
  checkSetattr(op: Op, ino: number, { valid, uid, gid, mode }: SetAttr): void {
    if ((valid & (SET_UID | SET_GID | SET_MODE)) === 0) return;
    const dir = this.guarded(op, ino, MODE_WRITE);
    if (dir === null) return;

    const changesOwner = (valid & SET_UID) !== 0 && uid !== 0;
    const changesGroup = (valid & SET_GID) !== 0 && gid !== 0 && gid !== dir.gid;
    const changesMode = (valid & SET_MODE) !== 0 &&
      ![PRIVATE_MODE, dir.mode & ~S_IFMT].includes(mode & ~S_IFMT);
    if (changesOwner || changesGroup || changesMode) throw errnoError('EPERM');
  }

  /** For setting or removing an ACL. @throws Wait, EPERM */
  checkAcl(op: Op, ino: number): void {
    if (this.guarded(op, ino, MODE_WRITE) !== null) throw errnoError('EPERM');
  }

  /** The back reference spares the root's lock. @returns null for any other inode @throws Wait */
  private guarded(op: Op, ino: number, lockMode: LockMode): InodeRec | null {
    const lock = op.lockInode(ino, lockMode);
    const inode = this.inodes.read(lock, ino, this.scratch);
    const isPrivate = inode.isDir && inode.uid === 0 && (inode.mode & 0o777) === PRIVATE_MODE;
    return isPrivate && this.entries.isNamed(lock, ino, ROOT_INO, NAME) ? inode : null;
  }
}
