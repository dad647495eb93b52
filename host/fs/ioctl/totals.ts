/**
 * Totals and the index of tagged xattrs.
 *
 *  15 READ_XATTR_TOTALS  totals in the order of their names
 *  23 READ_XATTR_INDEX   positions in the index, each inode once per position
 *  25 INJECT_TOTL_DELTA  adds to a total without an xattr: for repair and tests
 *
 * Both readers are weakly consistent: their results can be several seconds old. Spec: ioctl.md 3
 * and 6, xattr.md 8.
 */
import {
  FORMAT_VERSION_FEAT_INDX_TAG, XATTR_TOTL_ZONE, XattrTotlVal,
} from '../../core/format.js';
import type { Key } from '../../core/format.js';
import type { Items } from '../../core/items.js';
import { makeKey, xattrIndxLockRange, xattrTotlLockRange } from '../../core/keys.js';
import type { Committed } from '../../mount/committed.js';
import { errnoError } from '../../observe/errors.js';
import { U64_MAX } from '../../util/bytes.js';
import { positionKey } from '../xattr_tags.js';
import type { Handlers } from './frame.js';
import { batches } from './once.js';
import { XattrTotal } from './table.js';

const ALIGN = 8n;
/** The largest result of a system call. */
const RESULT_MAX = BigInt(2 ** 31 - 1);

export interface TotalsDeps {
  items: Items;
  committed: Pick<Committed, 'scan'>;
  formatVersion: number;
}

export function totalsIoctls(d: TotalsDeps): Handlers {
  return {
    READ_XATTR_TOTALS: ({ arg }) => {
      const room = arg.totalsBytes / BigInt(XattrTotal.size);
      if (arg.totalsPtr % ALIGN !== 0n || room === 0n) throw errnoError('EINVAL');
      const { start: lockStart, end: last } = xattrTotlLockRange();
      return batches(arg.totalsPtr, count(room), totalKey(arg.posName), (from, nr) =>
        d.committed.scan('total', { lockStart, from, last }, nr, false));
    },

    READ_XATTR_INDEX: ({ arg }) => {
      const from = positionKey(BigInt(arg.firstMajor), arg.firstMinor, arg.firstIno, 0n);
      const last = positionKey(BigInt(arg.lastMajor), arg.lastMinor, arg.lastIno, U64_MAX);
      if (isAbove([arg.firstMajor, arg.firstMinor, arg.firstIno],
        [arg.lastMajor, arg.lastMinor, arg.lastIno])) throw errnoError('EINVAL');
      if (d.formatVersion < FORMAT_VERSION_FEAT_INDX_TAG) return () => ({ result: 0 });
      const { start: lockStart } = xattrIndxLockRange();
      return batches(arg.entriesPtr, count(arg.entriesNr), from, (at, nr) =>
        d.committed.scan('xattr', { lockStart, from: at, last }, nr, false));
    },

    INJECT_TOTL_DELTA: ({ arg }) => (op) => {
      const { total, count } = arg;
      const lock = op.lockTotl();
      if (total === 0n && count === 0n) return { result: 0 };
      op.hold(true);
      XattrTotlVal.write(d.items.val, 0,
        { total: BigInt.asUintN(64, total), count: BigInt.asUintN(64, count) });
      d.items.delta(lock, 0, totalKey(arg.name), XattrTotlVal.size);
      return { result: 0 };
    },
  };
}

function count(room: bigint): number {
  return Number(room > RESULT_MAX ? RESULT_MAX : room);
}

function totalKey([first = 0n, second = 0n, third = 0n]: readonly bigint[]): Key {
  return makeKey({ zone: XATTR_TOTL_ZONE, first, second, third });
}

function isAbove(a: readonly (bigint | number)[], b: readonly (bigint | number)[]): boolean {
  const i = a.findIndex((n, at) => n !== b[at]);
  return i >= 0 && (a[i] ?? 0) > (b[i] ?? 0);
}
