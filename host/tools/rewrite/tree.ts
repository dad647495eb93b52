/**
 * Builds a btree from items that come in key order.
 *
 * Leaves are filled one after another, then get an item in the parent that is being filled, and
 * so on upwards: one block per level is open. A block that is closed while more follows is bound
 * by its greatest key; those on the right edge are bound by the greatest key there is.
 *
 *   level 2             [ .. open .. ]
 *   level 1   [closed][ .. open .. ]
 *   level 0   [closed][closed][closed][ .. open .. ]  ◀─ items
 *
 * Each block keeps some free space, so that a mount's first insertions do not split it. Items are
 * stored in key order within a block, so its AVL tree is perfectly balanced. Spec: format.md 9,
 * btree.md 3.
 */
import {
  BLOCK_LG_SIZE, BLOCK_MAGIC_BTREE, BTREE_LEAF_ITEM_HASH_BYTES, BTREE_LEAF_ITEM_HASH_NR,
  BTREE_VALUE_ALIGN, BlockRef, BtreeBlock, BtreeItem,
} from '../../core/format.js';
import type { BtreeRoot } from '../../core/format.js';
import { assert } from '../../observe/errors.js';
import { ITEM_FLAGS } from '../check/btree.js';
import { KEY_BYTES, ONES, bucketAt, compareKeys, setNum } from '../check/keys.js';
import type { BlockOut } from './out.js';

/** An item. It is valid only until the function that received it returns. */
export interface Item {
  /** The 32 stored bytes. */
  key: Uint8Array;
  seq: number;
  value: Uint8Array;
}

const ITEMS_START = BtreeBlock.size;
const ITEM_BYTES = BtreeItem.size;
/** AVL offsets count from here. */
const AVL_BASE = 32;
const LEAF_END = BLOCK_LG_SIZE - BTREE_LEAF_ITEM_HASH_BYTES;
/** Free space left in each block. */
const SPARE_BYTES = 6144;

/** A block that takes items in key order. */
class OpenBlock {
  readonly bytes = new Uint8Array(BLOCK_LG_SIZE);
  private readonly view = new DataView(this.bytes.buffer);
  private nr = 0;
  private valuesStart: number;

  constructor(private readonly level: number) {
    this.valuesStart = level === 0 ? LEAF_END : BLOCK_LG_SIZE;
  }

  hasRoom(valueBytes: number): boolean {
    return ITEMS_START + (this.nr + 1) * ITEM_BYTES + align(valueBytes) + SPARE_BYTES
      <= this.valuesStart;
  }

  add(key: Uint8Array, seq: number, value: Uint8Array, flags = 0): void {
    const { bytes, view: v } = this;
    const o = ITEMS_START + this.nr * ITEM_BYTES;
    bytes.set(key, o + 8);
    assert(this.nr === 0 || compareKeys(v, o - ITEM_BYTES + 8, v, o + 8) < 0,
      'items of a new tree come in key order');
    setNum(v, o + 40, seq);
    v.setUint8(o + ITEM_FLAGS, flags);
    if (value.length > 0) {
      this.valuesStart -= align(value.length);
      bytes.set(value, this.valuesStart);
      v.setUint16(o + 48, this.valuesStart, true);
      v.setUint16(o + 50, value.length, true);
    }
    if (this.level === 0) this.hash(o);
    this.nr++;
  }

  /** The greatest key so far. */
  lastKey(): Uint8Array {
    const o = ITEMS_START + (this.nr - 1) * ITEM_BYTES + 8;
    return this.bytes.slice(o, o + KEY_BYTES);
  }

  /** Completes the block except for its header. */
  close(): Uint8Array {
    const { view: v, nr, level } = this;
    const end = level === 0 ? LEAF_END : BLOCK_LG_SIZE;
    const [root] = this.link(0, nr, 0);
    v.setUint16(32, root, true);
    v.setUint16(34, nr, true);
    v.setUint16(36, nr * ITEM_BYTES + end - this.valuesStart, true);
    v.setUint16(38, this.valuesStart - ITEMS_START - nr * ITEM_BYTES, true);
    v.setUint8(40, level);
    return this.bytes;
  }

  private hash(offset: number): void {
    for (let b = bucketAt(this.view, offset + 8); ; b = (b + 1) % BTREE_LEAF_ITEM_HASH_NR) {
      const at = LEAF_END + 2 * b;
      if (this.view.getUint16(at, true) !== 0) continue;
      this.view.setUint16(at, offset, true);
      return;
    }
  }

  /** Links items `from` to before `to` into a balanced tree. @returns its root and height */
  private link(from: number, to: number, parent: number): [node: number, height: number] {
    if (from === to) return [0, 0];
    const { view: v } = this;
    const mid = (from + to) >>> 1;
    const o = ITEMS_START + mid * ITEM_BYTES;
    const node = o - AVL_BASE;
    const [left, leftHeight] = this.link(from, mid, node);
    const [right, rightHeight] = this.link(mid + 1, to, node);
    const height = 1 + Math.max(leftHeight, rightHeight);
    v.setUint16(o, parent, true);
    v.setUint16(o + 2, left, true);
    v.setUint16(o + 4, right, true);
    v.setUint8(o + 6, height);
    return [node, height];
  }
}

function align(bytes: number): number {
  return Math.ceil(bytes / BTREE_VALUE_ALIGN) * BTREE_VALUE_ALIGN;
}

const GREATEST = new Uint8Array(ONES.buffer);

export class TreeBuilder {
  /** The open block of each level, leaves first. */
  private readonly open: OpenBlock[] = [];

  constructor(private readonly out: BlockOut) {}

  /** Adds an item whose key is greater than all before it. */
  add({ key, seq, value }: Item, flags = 0): void {
    this.into(0, value.length).add(key, seq, value, flags);
  }

  /** Closes all blocks; the builder must not be used any more. */
  finish(): BtreeRoot {
    for (let level = 0; ; level++) {
      const block = this.open[level];
      if (block === undefined) return { ref: { blkno: 0, seq: 0n }, height: 0 };
      const ref = this.out.add(block.close(), BLOCK_MAGIC_BTREE);
      if (this.open[level + 1] === undefined) return { ref, height: level + 1 };
      this.addChild(level + 1, GREATEST, ref);
    }
  }

  /** The open block of a level, after closing a full one. */
  private into(level: number, valueBytes: number): OpenBlock {
    let block = this.open[level];
    if (block?.hasRoom(valueBytes) === true) return block;
    if (block !== undefined) {
      const key = block.lastKey();
      this.addChild(level + 1, key, this.out.add(block.close(), BLOCK_MAGIC_BTREE));
    }
    block = new OpenBlock(level);
    this.open[level] = block;
    return block;
  }

  private addChild(level: number, key: Uint8Array, ref: BlockRef): void {
    const value = new Uint8Array(BlockRef.size);
    BlockRef.write(new DataView(value.buffer), 0, ref);
    this.into(level, BlockRef.size).add(key, 0, value);
  }
}
