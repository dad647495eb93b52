/**
 * Proves that an old leaf in free space belonged to the fs tree.
 *
 * A leaf of the fs tree has all items of its range. A leaf of a log tree has the changes of one
 * mount only, and nothing in a leaf tells the two apart. But trees share no blocks, so an old
 * parent that references a block of the fs tree was part of it, and so were its other children.
 *
 * Invariant: a block is identified by its number and its random header seq, so a reused block
 * never stands for its earlier contents.
 */
import { assert } from '../../observe/errors.js';
import { refAt } from '../check/blocks.js';
import type { Ref } from '../check/blocks.js';
import { ITEM_VAL_OFF } from '../check/btree.js';
import { itemTree } from '../check/forest.js';
import { num } from '../check/keys.js';
import { rangeOfChild } from './gaps.js';
import type { Found } from './scan.js';
import type { Trees } from './trees.js';
import type { IdRange } from './version.js';

/** Rough cost of one remembered reference. */
const REF_BYTES = 64;
const HEADER_BLKNO = 24;

const nameOf = ({ blkno, seqHi, seqLo }: Ref): string => `${blkno}.${seqHi}.${seqLo}`;

/** By the number in its header, because a misdirected write may have put it elsewhere. */
export const blockName = ({ ref, view }: Found): string =>
  nameOf({ ...ref, blkno: num(view, HEADER_BLKNO) });

export class Lineage {
  private readonly parents: { blkno: number; names: string[] }[] = [];

  /** @param isWanted whether the leaves of a range matter */
  constructor(private readonly trees: Trees,
    private readonly isWanted: (range: IdRange) => boolean) {}

  addParent(found: Found): void {
    assert(found.level > 0, 'only a parent has references');
    if (!this.isWanted(found.span) || !found.verify()) return;
    const { view: v, order } = found;
    this.trees.memory.charge(order.length * REF_BYTES, 'the older parents');
    const children =
      Array.from(order, (o) => nameOf(refAt(v, v.getUint16(o + ITEM_VAL_OFF, true))));
    this.parents.push({ blkno: found.ref.blkno, names: [blockName(found), ...children] });
  }

  /** The names of the blocks that are known to have been in the fs tree. Pins the evidence. */
  fsBlocks(): Set<string> {
    const { trees } = this;
    const known = new Set<string>();
    const ctx = trees.context({ wanted: (child) => {
      known.add(nameOf(child.ref));
      return child.level > 0 && this.isWanted(rangeOfChild(child));
    } });
    for (const c = itemTree(ctx, null); c.next();) continue;
    const open = new Set(this.parents);
    for (let before = Infinity; open.size < before;) {
      before = open.size;
      for (const parent of open) {
        if (!parent.names.some((name) => known.has(name))) continue;
        for (const name of parent.names) known.add(name);
        trees.scanner.pinned.add(parent.blkno);
        open.delete(parent);
      }
    }
    return known;
  }
}
