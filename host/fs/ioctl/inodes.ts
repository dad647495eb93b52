/**
 * Ioctls that list changed inodes and allocated inode numbers.
 *
 *   1 WALK_INODES         inodes in the order of their meta_seq or data_seq
 *  16 GET_ALLOCATED_INOS  inode numbers in use, up to the end of a group of 1024
 *
 * A walk ends at the greatest seq that is stable in the whole cluster. Every change up to there is
 * in the committed trees, so the walk needs no lock and does not disturb writers. An inode that is
 * being changed again is found at its old position until the change is committed, and then at its
 * new one. A caller that resumes from the last entry misses nothing. That does not hold for
 * WALK_META_UNSTABLE, which lists all committed entries.
 *
 * Spec: ioctl.md 3.
 */
import {
  FS_ZONE, INODE_INDEX_DATA_SEQ_TYPE, INODE_INDEX_META_SEQ_TYPE, INODE_INDEX_ZONE,
  LOCK_INODE_GROUP_NR,
} from '../../core/constants.js';
import type { Items } from '../../core/items.js';
import type { Key } from '../../core/format.js';
import { keyOnes, makeKey } from '../../core/keys.js';
import type { Batch, Committed, Range } from '../../mount/committed.js';
import { MODE_READ } from '../../mount/op.js';
import { errnoError } from '../../observe/errors.js';
import { U64_MAX } from '../../util/bytes.js';
import type { Handlers } from './frame.js';
import type { LoggedDeps } from './once.js';
import { afterFsyncs, batches, once } from './once.js';
import { WALK_DATA_SEQ, WALK_META_SAMPLE, WALK_META_SEQ, WALK_META_UNSTABLE } from './table.js';
import type { ArgOf } from './table.js';

const INO_BYTES = 8;
/** Each inode can have a btree leaf of its own, and a step must fit into the item cache. */
const STEP_INODES = 64;
/** No system call returns more. */
const RESULT_MAX = 2 ** 31 - 1;
const SAMPLE_MAX = 8192;

export interface InodesDeps extends LoggedDeps {
  items: Items;
  committed: Pick<Committed, 'scan'>;
  /** See `Committed.sampleIndex`. */
  sampleIndex?(range: Range, max: number): Promise<Batch>;
  /** The greatest seq up to which all mounts have committed. */
  stableSeq(): Promise<number>;
}

export function inodesIoctls(d: InodesDeps): Handlers {
  return {
    WALK_INODES: ({ arg }) => {
      const type = typeOf(arg.index);
      const stable = once(() => d.stableSeq());
      const max = Math.min(arg.nrEntries, RESULT_MAX);
      if (max === 0 || isEmpty(arg)) return () => ({ result: 0 });
      const key = (second: bigint, third: bigint): Key =>
        makeKey({ zone: INODE_INDEX_ZONE, type, second, third });
      const from = key(arg.firstMajor, arg.firstIno);
      const last = key(arg.lastMajor, arg.lastIno);
      return afterFsyncs(d, batches(arg.entriesPtr, max, from, (at, room) => {
        const end = arg.index === WALK_META_UNSTABLE ? U64_MAX : BigInt(stable());
        const to = last.second <= end ? last : { ...last, second: end, third: U64_MAX };
        const range = { lockStart: null, from: at, last: to };
        if (arg.index !== WALK_META_SAMPLE) return d.committed.scan('index', range, room, true);
        if (d.sampleIndex === undefined) throw errnoError('EINVAL');
        return d.sampleIndex(range, Math.min(room, SAMPLE_MAX));
      }));
    },

    GET_ALLOCATED_INOS: ({ arg }) => {
      const max = arg.inosBytes / BigInt(INO_BYTES);
      if (arg.inosPtr % BigInt(INO_BYTES) !== 0n || max === 0n) throw errnoError('EINVAL');
      let first = Number(arg.startIno);
      if (!Number.isSafeInteger(first)) return () => ({ result: 0 });
      const groupEnd = first - first % LOCK_INODE_GROUP_NR + LOCK_INODE_GROUP_NR;
      const found: Uint8Array[] = [];
      return (op) => {
        const end = Math.min(first + STEP_INODES, groupEnd);
        const key = makeKey({ zone: FS_ZONE, first: BigInt(first) });
        const last = { ...keyOnes(), zone: FS_ZONE, first: BigInt(end - 1) };
        found.push(d.items.inos(op.lockInode(first, MODE_READ), key, last));
        first = end;
        if (end < groupEnd) return { result: 0, more: true };
        const bytes = Buffer.concat(found).subarray(0, Number(max) * INO_BYTES);
        return { result: bytes.length / INO_BYTES, stores: [{ addr: arg.inosPtr, bytes }] };
      };
    },
  };
}

/** @throws EINVAL */
function typeOf(index: number): number {
  switch (index) {
    case WALK_META_SEQ: case WALK_META_UNSTABLE: case WALK_META_SAMPLE:
      return INODE_INDEX_META_SEQ_TYPE;
    case WALK_DATA_SEQ: return INODE_INDEX_DATA_SEQ_TYPE;
    default: throw errnoError('EINVAL');
  }
}

/** The range check compares the minor too, although entries are keyed by major and ino only. */
function isEmpty(arg: ArgOf<'WALK_INODES'>): boolean {
  const { firstMajor, firstMinor, firstIno, lastMajor, lastMinor, lastIno } = arg;
  if (firstMajor !== lastMajor) return firstMajor > lastMajor;
  return firstMinor !== lastMinor ? firstMinor > lastMinor : firstIno > lastIno;
}
