/**
 * The inode flags of chattr(1), lsattr(1) and xfs_io(8). The immutable flag is a view of retention.
 *
 *   GETFLAGS, SETFLAGS        FS_IMMUTABLE_FL
 *   FSGETXATTR, FSSETXATTR    FS_XFLAG_IMMUTABLE; the project id can only be read
 *
 * The kernel forwards the flags to FUSE, but enforces none of them. Before every change it reads
 * the old flags with FSGETXATTR.
 *
 * Invariants
 *   - a flag that would not be enforced on every mount is refused
 *   - a change has all checks of SET_ATTR_X, because CARRY bypasses those of the kernel
 *
 * Spec: ioctl.md 4.1.
 */
import type { LockMode, Op } from '../../mount/op.js';
import { MODE_READ, MODE_WRITE } from '../../mount/op.js';
import { errnoError } from '../../observe/errors.js';
import type { InodeRec } from '../inode_item.js';
import type { AttrXDeps } from './attrx.js';
import { ATTR_CTIME, ATTR_RETENTION, BIT_RETENTION, setAttrX } from './attrx.js';
import type { Handlers, Invocation, Step } from './frame.js';
import { FileFlags, FsXattr, InodeAttrX } from './table.js';

const FS_IMMUTABLE_FL = 0x10;
const FS_XFLAG_IMMUTABLE = 0x8;
/** Stands for a project id that does not fit into 32 bits. */
const INVALID_PROJID = 0xffffffff;

export function fileFlagIoctls(d: AttrXDeps): Handlers {
  const read = (op: Op, ino: number, mode: LockMode = MODE_READ): InodeRec =>
    d.data.inodes.read(op.lockInode(ino, mode), ino);

  const setImmutable = (inv: Invocation, inode: InodeRec, isWanted: boolean): Step => {
    if (inode.retained === isWanted) return () => ({ result: 0 });
    if (!inode.isReg) throw errnoError('EOPNOTSUPP');

    const { sec, nsec } = d.data.cx.clock.now();
    return setAttrX(d, inv, InodeAttrX.decode(InodeAttrX.encode({
      xMask: ATTR_RETENTION | ATTR_CTIME, bits: isWanted ? BIT_RETENTION : 0n,
      ctimeSec: BigInt(sec), ctimeNsec: nsec,
    })));
  };

  return {
    GETFLAGS: ({ ino }) => (op) => {
      const flags = read(op, ino).retained ? FS_IMMUTABLE_FL : 0;
      return { result: 0, reply: FileFlags.encode({ flags }) };
    },

    FSGETXATTR: ({ ino }) => (op) => {
      const inode = read(op, ino);
      const xflags = inode.retained ? FS_XFLAG_IMMUTABLE : 0;
      return { result: 0, reply: FsXattr.encode({ xflags, projid: projidOf(inode) }) };
    },

    SETFLAGS: (inv) => {
      const { flags } = inv.arg;
      if ((flags & ~FS_IMMUTABLE_FL) !== 0) throw errnoError('EOPNOTSUPP');

      return (op) => setImmutable(inv, read(op, inv.ino, MODE_WRITE), flags !== 0)(op);
    },

    FSSETXATTR: (inv) => {
      const { xflags, extsize, cowextsize, projid } = inv.arg;
      if ((xflags & ~FS_XFLAG_IMMUTABLE) !== 0 || extsize !== 0 || cowextsize !== 0) {
        throw errnoError('EOPNOTSUPP');
      }

      return (op) => {
        const inode = read(op, inv.ino, MODE_WRITE);
        if (projid !== projidOf(inode)) throw errnoError('EOPNOTSUPP');
        return setImmutable(inv, inode, xflags !== 0)(op);
      };
    },
  };
}

function projidOf({ projHi, projLo }: InodeRec): number {
  return projHi === 0 ? projLo : INVALID_PROJID;
}
