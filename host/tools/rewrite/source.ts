/**
 * The items of a volume as a mount would see them, in key order: the fs tree overlaid with all log
 * trees, each item in its newest version. This reuses the walk of `scoutfs check`, which has
 * already checked the volume, so nothing is reported here.
 *
 * Spec: forest.md 2 and 6.2.
 */
import { XATTR_TOTL_ZONE, XattrTotlVal } from '../../core/format.js';
import type { SuperBlock } from '../../core/format.js';
import type { Device } from '../../env/device.js';
import { Forest } from '../check/forest.js';
import { KEY_BYTES, bytesAt, zoneOf } from '../check/keys.js';
import { readLogTrees } from '../check/logs.js';
import { inputSeq, readMerge } from '../check/merge.js';
import { walkContext } from '../check/walk.js';
import type { Item } from './tree.js';

const NO_VALUE = new Uint8Array(0);

export interface Source {
  items: Iterable<Item>;
  /** The volume's inode count. It is read after the last item. */
  inodeCount: number;
  /** No item has a greater seq. */
  maxSeq: number;
}

/** The forest's current item. */
export function itemOf(forest: Forest): Item {
  const { view, keyOff, valOff, valLen, seq } = forest.current;
  const key = bytesAt(view, keyOff, KEY_BYTES);
  if (zoneOf(view, keyOff) !== XATTR_TOTL_ZONE) {
    return { key, seq, value: valLen === 0 ? NO_VALUE : bytesAt(view, valOff, valLen) };
  }
  const sums = new DataView(new ArrayBuffer(XattrTotlVal.size));
  sums.setBigUint64(0, forest.total, true);
  sums.setBigUint64(8, forest.count, true);
  return { key, seq, value: new Uint8Array(sums.buffer) };
}

function* itemsOf(forest: Forest): Generator<Item> {
  while (forest.next()) yield itemOf(forest);
}

/** Opens the walk over a volume's items; each is valid until the next is taken. */
export function openSource(meta: Device, sb: SuperBlock): Source {
  const ctx = walkContext(meta, sb);
  const logs = readLogTrees(ctx);
  const forest = new Forest(ctx, logs, inputSeq(readMerge(ctx)));
  const delta = logs.reduce((n, { lt }) => n + lt.inodeCountDelta, 0n);
  return {
    items: itemsOf(forest),
    inodeCount: Number(BigInt.asUintN(64, BigInt(sb.inodeCount) + delta)),
    maxSeq: logs.reduce((n, { lt }) => Math.max(n, lt.maxItemSeq), sb.seq),
  };
}
