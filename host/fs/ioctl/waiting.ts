/**
 * Lists and fails the requests that wait for offline data.
 *
 *   6 DATA_WAITING   the blocks that operations of this mount wait for, in order
 *  11 DATA_WAIT_ERR  fails such operations
 *
 * Both cover this mount only, so an archive agent runs on each mount. Spec: ioctl.md 3.
 */
import { MODE_READ } from '../../mount/op.js';
import { ScoutfsError, errnoError, errnoName } from '../../observe/errors.js';
import type { OpenMap } from '../context.js';
import type { DataWaiters } from '../data_waiters.js';
import { WAIT_OPEN_RDWR } from '../data_waiters.js';
import type { Inodes } from '../inode.js';
import type { Handlers } from './frame.js';
import { DataWaitingEntry } from './table.js';

const BLOCK_BYTES = 4096n;
const U64_END = 1n << 64n;
/** Undefined bits of `op` that are rejected; higher bits are ignored. */
const UNKNOWN_OPS = 0x7f8n;
const KNOWN_OPS = 7n | BigInt(WAIT_OPEN_RDWR);
/** The largest errno that the kernel accepts in a FUSE reply. */
const REPLY_ERRNO_MAX = 511;
const ERRNO_MAX = 4095n;

export interface WaitingDeps {
  inodes: Inodes;
  waiters: DataWaiters;
  openMap: Pick<OpenMap, 'isOpen'>;
}

/** An errno chosen by the agent, which may have no name. */
class GivenError extends ScoutfsError {
  constructor(private readonly nr: number) {
    super('DATA_WAIT_ERR', errnoName(nr), { message: `the archive reports errno ${nr}` });
  }

  override get errnoNr(): number {
    return this.nr <= REPLY_ERRNO_MAX ? this.nr : super.errnoNr;
  }
}

export function waitingIoctls(d: WaitingDeps): Handlers {
  return {
    DATA_WAITING: ({ arg }) => {
      if (arg.flags !== 0n) throw errnoError('EINVAL');
      return () => {
        const places = d.waiters.after(arg.afterIno, arg.afterIblock, arg.entsNr);
        const bytes = DataWaitingEntry.encodeAll(places.map(({ ino, block, op }) =>
          ({ ino: BigInt(ino), iblock: BigInt(block), op })));
        return { result: places.length, stores: [{ addr: arg.entsPtr, bytes }] };
      };
    },

    DATA_WAIT_ERR: ({ arg: { ino, offset, count, op: ops, err } }) => {
      if (count === 0n) return () => ({ result: 0 });
      if ((ops & UNKNOWN_OPS) !== 0n || err >= 0n || err < -ERRNO_MAX || offset + count > U64_END) {
        throw errnoError('EINVAL');
      }
      const [first, last] = [offset / BLOCK_BYTES, (offset + count - 1n) / BLOCK_BYTES].map(Number);
      return (op) => {
        const at = Number(ino);
        if (d.waiters.of(at).length === 0) {
          if (!d.openMap.isOpen(at)) throw errnoError('ESTALE');
          if (!d.inodes.read(op.lockInode(at, MODE_READ), at).isReg) throw errnoError('EINVAL');
        }
        return { result: d.waiters.fail(at, first ?? 0, last ?? 0, Number(ops & KNOWN_OPS),
          new GivenError(Number(-err))) };
      };
    },
  };
}
