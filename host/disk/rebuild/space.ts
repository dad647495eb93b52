/**
 * The free space of a rebuilt volume.
 *
 * Data: the blocks that no extent marked in the data block map. The tree has each free extent
 * twice, by location and by size. The size order is produced by scanning the map once per size
 * class.
 *
 * Metadata: everything after the last tree, laid out as mkfs does: a list of blocks for the
 * server's first commits, and the rest in two extents.
 *
 * Spec: format.md 10, mkfs.md 4.
 */
import {
  AllocListBlock, BLOCK_LG_SIZE, BLOCK_MAGIC_ALLOC_LIST,
} from '../../core/format.js';
import type { AllocListHead, AllocRoot, Key } from '../../core/format.js';
import { freeExtentBlknoKey, freeExtentOrder, freeExtentOrderKey, keyBytes } from
  '../../core/keys.js';
import { assert } from '../../observe/errors.js';
import type { DataMap } from '../check/accounting.js';
import type { BlockOut } from './out.js';
import { TreeBuilder } from './tree.js';

/** As in mkfs. */
const LIST_BLOCKS = 1024;
/** The list's own block, two trees, and a free block for each of them. */
const OWN_BLOCKS = 5;
const NOTHING = new Uint8Array(0);

type Extent = readonly [start: number, len: number];

/** Joins the long runs that the map returns in pieces. */
function* whole(runs: Iterable<Extent>): Generator<Extent> {
  let start = 0;
  let len = 0;
  for (const run of runs) {
    if (len > 0 && start + len === run[0]) {
      len += run[1];
      continue;
    }
    if (len > 0) yield [start, len];
    [start, len] = run;
  }
  if (len > 0) yield [start, len];
}

function add(tree: TreeBuilder, key: Key): void {
  tree.add({ key: keyBytes(key), seq: 0, value: NOTHING });
}

/** @param map marks every data block that a file maps */
export async function freeData(out: BlockOut, map: DataMap): Promise<AllocRoot> {
  const tree = new TreeBuilder(out);
  const orders = new Set<number>();
  let totalLen = 0;
  for (const [start, len] of whole(map.unmarked())) {
    add(tree, freeExtentBlknoKey(start, len));
    orders.add(freeExtentOrder(len));
    totalLen += len;
    await out.drain();
  }
  for (const order of [...orders].sort((a, b) => b - a)) {
    for (const [start, len] of whole(map.unmarked())) {
      if (freeExtentOrder(len) === order) add(tree, freeExtentOrderKey(start, len));
      await out.drain();
    }
  }
  return { totalLen, flags: 0, root: tree.finish() };
}

export interface FreeMeta {
  metaAlloc: AllocRoot[];
  serverMetaAvail: AllocListHead[];
}

function oneExtent(out: BlockOut, start: number, len: number): AllocRoot {
  const tree = new TreeBuilder(out);
  add(tree, freeExtentBlknoKey(start, len));
  add(tree, freeExtentOrderKey(start, len));
  return { totalLen: len, flags: 0, root: tree.finish() };
}

/** The minimum metadata device size in blocks, if `next` is the block after the last tree. */
export function leastBlocks(next: number): number {
  return next + OWN_BLOCKS + LIST_BLOCKS;
}

/** The last blocks of the volume: everything after them is free. */
export function freeMeta(out: BlockOut, totalBlocks: number): FreeMeta {
  assert(leastBlocks(out.nextBlkno) <= totalBlocks, 'there is room for free space');
  const firstListed = out.nextBlkno + 3;
  const list = new Uint8Array(BLOCK_LG_SIZE);
  const v = new DataView(list.buffer);
  v.setUint32(52, LIST_BLOCKS, true);
  for (let i = 0; i < LIST_BLOCKS; i++) {
    v.setBigUint64(AllocListBlock.size + i * 8, BigInt(firstListed + i), true);
  }
  const ref = out.add(list, BLOCK_MAGIC_ALLOC_LIST);
  const start = firstListed + LIST_BLOCKS;
  const half = Math.ceil((totalBlocks - start) / 2);
  return {
    metaAlloc: [oneExtent(out, start, half),
      oneExtent(out, start + half, totalBlocks - start - half)],
    serverMetaAvail: [
      { ref, totalNr: LIST_BLOCKS, firstNr: LIST_BLOCKS, flags: 0 },
      { ref: { blkno: 0, seq: 0n }, totalNr: 0, firstNr: 0, flags: 0 },
    ],
  };
}
