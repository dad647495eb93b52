/**
 * The blocks of any metadata structure as nodes of a tree with ordered positions.
 *
 * A position is a key in a btree, a leaf number in a srch file, and a block's place in a list. It
 * keeps its meaning when the structure changes, so a walk can resume in a later commit.
 * Spec: format.md 9, 10.2, 13.1.
 */
import * as F from '../../core/format.js';
import { viewOf } from '../../util/bytes.js';
import { checkBlock } from '../block.js';
import { itemsInOrder, rawRef } from '../tree.js';
import type { Structure } from './structures.js';

/** Above the six 64-bit fields of any key. */
const LAST_POSITION = 1n << 384n;
const BTREE_LEVEL_OFFSET = 40;
/** References follow the header in list blocks and in srch parents. */
const REFS_OFFSET = F.BlockHeader.size;

export interface Node {
  ref: F.BlockRef;
  /** 0 for a leaf. A list block is always 1: it is the parent of the next one. */
  level: number;
  isRoot: boolean;
  /** The positions that it covers, inclusive. */
  first: bigint;
  last: bigint;
}

export interface Fault {
  id: string;
  text: string;
}

export function rootOf({ kind, ref, height }: Structure): Node {
  const level = kind === 'list' ? 1 : height - 1;
  return { ref, level, isRoot: true, first: 0n, last: LAST_POSITION };
}

function magicOf({ kind }: Structure, { level }: Node): number {
  switch (kind) {
    case 'btree': return F.BLOCK_MAGIC_BTREE;
    case 'list': return F.BLOCK_MAGIC_ALLOC_LIST;
    case 'bloom': return F.BLOCK_MAGIC_BLOOM;
    case 'srch': return level > 0 ? F.BLOCK_MAGIC_SRCH_PARENT : F.BLOCK_MAGIC_SRCH_BLOCK;
  }
}

/** What is wrong with the block that was read for a node, or null. */
export function faultOf(s: Structure, node: Node, block: Uint8Array, fsid: bigint): Fault | null {
  const text = checkBlock(block, { ...node.ref, magic: magicOf(s, node), fsid });
  if (text !== null) {
    return { id: checkBlock(block, {}) === null ? 'BLOCK_HEADER' : 'BLOCK_CHECKSUM', text };
  }
  const level = block[BTREE_LEVEL_OFFSET];
  return s.kind !== 'btree' || level === node.level ? null
    : { id: 'SC_BTREE_BLOCK_LEVEL', text: `level is ${level}, not ${node.level}` };
}

function positionOf({ zone, first, type, second, third, fourth }: F.Key): bigint {
  return [BigInt(zone), first, BigInt(type), second, third, BigInt(fourth)]
    .reduce((position, field) => position << 64n | field);
}

/** The children of a verified block, in ascending order. */
export function childrenOf(s: Structure, node: Node, block: Uint8Array): Node[] {
  if (node.level <= 0) return [];
  const view = viewOf(block);
  const level = node.level - 1;
  if (s.kind === 'btree') {
    if (s.freedBelow !== undefined && level === 0) return [];
    const inUseFrom = s.freedBelow === undefined ? 0n : positionOf(s.freedBelow);
    let next = node.first;
    return itemsInOrder(view).filter((i) => i.val.byteLength >= F.BlockRef.size).map((item) => {
      const [first, last] = [next, positionOf(item.key)];
      next = last + 1n;
      return { ref: rawRef(item.val, 0), level, isRoot: false, first, last };
    }).filter((child) => child.last >= inUseFrom);
  }
  const refAt = (i: number): F.BlockRef => rawRef(view, REFS_OFFSET + i * F.BlockRef.size);
  if (s.kind === 'list') return [{ ...node, ref: refAt(0), isRoot: false, first: node.first + 1n }];
  const leaves = BigInt(F.SRCH_PARENT_REFS) ** BigInt(level);
  return Array.from({ length: F.SRCH_PARENT_REFS }, (_, i) => {
    const first = node.first + BigInt(i) * leaves;
    return { ref: refAt(i), level, isRoot: false, first, last: first + leaves - 1n };
  });
}
