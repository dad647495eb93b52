/**
 * Our ioctls that name an inode by its number, in place of system calls that take kernel locks.
 *
 *   9 LOOKUP_PATH     the number and mode of the inode at a path
 *  10 READ_DIRECTORY  entries, as getdents64(2) returns them
 *  11 CHANGE_XATTR    sets or removes a hidden xattr
 *  12 GET_OPEN_FILES  the files of a group that are open on any mount
 *  14 CREATE_ENTRY    creates an empty file or directory
 *
 * A write that waits for offline data or for space holds the kernel's lock of its file, and a
 * rename behind it those of its directories. The agent that they wait for must need none of them.
 *
 * Invariants
 *   - the calls bypass file permissions, so they need CAP_DAC_OVERRIDE besides CAP_SYS_ADMIN
 *   - the inodes enter neither the node table nor the open map; one without links is ENOENT
 *
 * Spec: ioctl.md 7.5.
 */
import { XATTR_MAX_NAME_LEN, XATTR_MAX_VAL_LEN } from '../../core/constants.js';
import { CAP_DAC_OVERRIDE } from '../../env/os/caps.js';
import { DIRENT64 } from '../../env/os/file_calls.js';
import { MODE_READ, MODE_WRITE } from '../../mount/op.js';
import { errnoError } from '../../observe/errors.js';
import { readLinked } from '../batch/changes.js';
import { padded } from '../batch/format.js';
import type { OpenMap } from '../context.js';
import type { Dirs } from '../dir.js';
import type { KernelCache } from '../exclusive.js';
import type { Inodes } from '../inode.js';
import { S_IFDIR, S_IFREG } from '../inode_item.js';
import type { OpenFiles } from '../open_files.js';
import type { DirSink } from '../vfs.js';
import type { Xattrs } from '../xattr.js';
import { parseTags } from '../xattr_tags.js';
import type { CallerDescriptors } from './descriptors.js';
import type { Handlers, Invocation, Step } from './frame.js';
import { once } from './once.js';
import type { ArgOf } from './table.js';
import { IOCTLS } from './table.js';

const PATH_BYTES_MAX = 4096;
const ENTRIES_BYTES_MAX = 64 << 10;
/** The record of the longest name. */
const ENTRY_BYTES_MAX = 280;
const FIRST_POS = 2;
const PERM_BITS = 0o777;

export interface ByNumberDeps extends Pick<CallerDescriptors, 'checkBindMounts'> {
  inodes: Inodes;
  dirs: Pick<Dirs, 'resolve' | 'readdir' | 'make'>;
  openMap: OpenMap;
  xattrs: Pick<Xattrs, 'setMany'>;
  openFiles: OpenFiles;
  kernel: KernelCache;
  /** The mount is read-only. */
  readOnly: boolean;
}

/** @throws EPERM, ENOENT */
function inoOf(inv: Invocation<{ ino: bigint }>): number {
  if (!inv.capable(CAP_DAC_OVERRIDE)) throw errnoError('EPERM');
  const ino = Number(inv.arg.ino);
  if (ino === 0 || !Number.isSafeInteger(ino)) throw errnoError('ENOENT');
  return ino;
}

export function byNumberIoctls(d: ByNumberDeps): Handlers {
  return {
    LOOKUP_PATH: (inv) => {
      const [from, { arg }] = [inoOf(inv), inv];
      if (arg.pathBytes > PATH_BYTES_MAX) throw errnoError('ENAMETOOLONG');
      const path = Buffer.from(inv.load(arg.pathPtr, arg.pathBytes)).toString('latin1');
      return (op) => {
        const ino = d.dirs.resolve(op, from, path);
        if (ino === null) throw errnoError('ENOENT');
        const { mode } = readLinked(d.inodes, op.lockInode(ino, MODE_READ), ino);
        const reply = IOCTLS.LOOKUP_PATH.arg.encode({ ...arg, ino: BigInt(ino), mode });
        return { result: 0, reply };
      };
    },

    READ_DIRECTORY: (inv) => listStep(d, inoOf(inv), inv.arg),

    CHANGE_XATTR: (inv) => {
      const [ino, { arg }] = [inoOf(inv), inv];
      if (d.readOnly) throw errnoError('EROFS');
      if (arg.nameBytes > XATTR_MAX_NAME_LEN) throw errnoError('ERANGE');
      if (arg.valueBytes > XATTR_MAX_VAL_LEN) throw errnoError('E2BIG');
      const bytes = inv.load(arg.bufPtr, arg.nameBytes + arg.valueBytes);
      const name = bytes.subarray(0, arg.nameBytes);
      if (parseTags(name)?.hide !== true || name.includes(0)) throw errnoError('EINVAL');
      d.checkBindMounts?.(inv.call, inv.ino);
      const value = arg.removes === 0 ? bytes.subarray(arg.nameBytes) : null;
      return (op) => {
        const lock = op.lockInode(ino, MODE_WRITE);
        d.xattrs.setMany(op, lock, readLinked(d.inodes, lock, ino),
          [{ name, value, flags: arg.flags }], false);
        op.unlockAll();
        return d.kernel.dropAttributes(ino).then(() => ({ result: 0 }));
      };
    },

    CREATE_ENTRY: (inv) => {
      const [dir, { call, arg: { pathPtr, pathBytes: len, mode } }] = [inoOf(inv), inv];
      if (d.readOnly) throw errnoError('EROFS');
      if (len > PATH_BYTES_MAX) throw errnoError('ENAMETOOLONG');
      if (![S_IFREG, S_IFDIR].includes(mode & ~PERM_BITS)) throw errnoError('EINVAL');
      const name = { bytes: inv.load(pathPtr, len), off: 0, len };
      d.checkBindMounts?.(call, inv.ino);
      return (op) => {
        d.openMap.clear(d.dirs.make(op, call, dir, name, { mode, umask: 0, rdev: 0 }).ino);
        d.kernel.dropEntries?.(dir);
        op.unlockAll();
        return d.kernel.dropAttributes(dir).then(() => ({ result: 0 }));
      };
    },

    GET_OPEN_FILES: (inv) => {
      const [ino, { openFiles }] = [inoOf(inv), d];
      const fetch = once(() =>
        Promise.all([openFiles.onAllMounts('open', ino), openFiles.onAllMounts('writable', ino)]));
      return () => {
        const [open, writable] = fetch();
        const reply = IOCTLS.GET_OPEN_FILES.arg.encode({ ...inv.arg, open, writable });
        return { result: 0, reply };
      };
    },
  };
}

function listStep(d: ByNumberDeps, dir: number, arg: ArgOf<'READ_DIRECTORY'>): Step {
  const from = Math.max(FIRST_POS, Number(arg.pos));
  if (arg.bufBytes < ENTRY_BYTES_MAX || !Number.isSafeInteger(from)) throw errnoError('EINVAL');
  return (op) => {
    const out = Buffer.alloc(Math.min(arg.bufBytes, ENTRIES_BYTES_MAX));
    let at = 0;
    let unlistedPos = null as number | null;
    const sink: DirSink = {
      end: arg.end === 0n ? null : Math.min(Number(arg.end), Number.MAX_SAFE_INTEGER),
      add: (ino, pos, type, bytes, off, len) => {
        const entryBytes = padded(DIRENT64.name + len + 1);
        if (at + entryBytes > out.length) {
          unlistedPos = pos;
          return false;
        }
        out.writeBigUInt64LE(BigInt(ino), at + DIRENT64.ino);
        out.writeBigUInt64LE(BigInt(pos + 1), at + DIRENT64.next);
        out.writeUInt16LE(entryBytes, at + DIRENT64.length);
        out.writeUInt8(type, at + DIRENT64.type);
        out.set(bytes.subarray(off, off + len), at + DIRENT64.name);
        at += entryBytes;
        return true;
      },
    };
    readLinked(d.inodes, op.lockInode(dir, MODE_READ), dir);
    d.dirs.readdir(op, dir, from, sink);
    const end = BigInt(sink.end ?? 0);
    return {
      result: at, stores: [{ addr: arg.bufPtr, bytes: out.subarray(0, at) }],
      reply: IOCTLS.READ_DIRECTORY.arg.encode({ ...arg, pos: BigInt(unlistedPos ?? end), end }),
    };
  };
}
