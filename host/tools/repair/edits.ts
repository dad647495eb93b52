/**
 * The plan of a repair: changes to items, held in memory and laid over the damaged trees.
 *
 * Invariants
 *   - index items, orphan items and totals follow every `replace` of the item they derive from
 *   - the three items of a link are added and dropped together
 *   - every inode whose items or links change is in `dirty` until it has been settled again
 */
import { FS_ZONE, XATTR_TOTL_ZONE, XATTR_TYPE } from '../../core/format.js';
import { compareKeyBytes } from '../../core/keys.js';
import { assert } from '../../observe/errors.js';
import { viewOf } from '../../util/bytes.js';
import { Forest } from '../check/forest.js';
import { KEY_TYPE, KEY_ZONE, num } from '../check/keys.js';
import { TotalTable } from '../check/totl.js';
import { itemOf } from '../rewrite/source.js';
import type { Item } from '../rewrite/tree.js';
import { rangeOfChild, rangesOf } from './gaps.js';
import { derivedIds, isFirstPart, shareOf } from './inode.js';
import type { Trees } from './trees.js';
import { VERSION_BYTES, byId, firstOfId, idAt, keyOf, linkIds, linkIn, linkValue, typeRange,
  zoneOfId } from './version.js';
import type { Id, IdRange, Link, Stored, Version } from './version.js';

const NOTHING = new Uint8Array(0);

/** An item, or with a null value its removal. */
type Change = Omit<Item, 'value'> & Pick<Version, 'value'>;

export class Edits {
  readonly dirty = new Set<number>();
  private readonly changes = new Map<Id, Version>();
  /** Inodes whose xattrs in the trees are all removed, without a change for each. */
  private readonly withoutXattrs = new Set<number>();
  private readonly totals: TotalTable;

  /** @param seq for new items; greater than every seq in the volume */
  constructor(readonly trees: Trees, public seq = 0) {
    this.totals = new TotalTable(trees.memory);
  }

  get size(): number {
    return this.changes.size + this.totals.size;
  }

  /** Stores an item, or with a null value removes it. */
  set(item: Version): void {
    assert(zoneOfId(item.id) !== XATTR_TOTL_ZONE, 'totals are counted, not stored');
    if (!this.changes.has(item.id)) {
      this.trees.memory.charge(VERSION_BYTES + (item.value?.length ?? 0), 'the plan');
    }
    this.changes.set(item.id, item);
  }

  /** Adds or removes an item without a value. */
  mark(id: Id, exists: boolean): void {
    this.set({ id, seq: this.seq, value: exists ? NOTHING : null });
  }

  /** Changes an item of an inode. `old` is what the volume with the edits so far has there. */
  replace(old: Stored | undefined, item: Stored | undefined): void {
    for (const [version, isNew] of [[old, false], [item, true]] as const) {
      if (version === undefined) continue;
      this.set(isNew ? version : { ...version, value: null });
      if (zoneOfId(version.id) === FS_ZONE) this.updateDerived(version, isNew);
    }
  }

  /** Removes all xattrs of an inode, however many it has. */
  removeXattrs(ino: number): void {
    for (const item of this.within([typeRange(FS_ZONE, ino, XATTR_TYPE)])) {
      this.changes.delete(item.id);
      this.updateDerived(item, false);
    }
    this.withoutXattrs.add(ino);
  }

  private updateDerived(item: Stored, exists: boolean): void {
    for (const id of derivedIds(item)) this.mark(id, exists);
    if (isFirstPart(item.id)) this.count(item.value, exists ? 1n : -1n);
  }

  /** Whether an item in the trees is left out. Totals are recounted. */
  private readonly isDropped = ({ key }: Item): boolean => key[KEY_ZONE] === XATTR_TOTL_ZONE
    || (this.withoutXattrs.size > 0 && key[KEY_ZONE] === FS_ZONE && key[KEY_TYPE] === XATTR_TYPE
      && this.withoutXattrs.has(num(viewOf(key), 0)));

  link(link: Link, exists: boolean): void {
    const value = exists ? linkValue(link) : null;
    assert(value === null || linkIn(link.dir, value) !== null, 'a stored link is valid');
    for (const id of linkIds(link)) {
      this.set({ id, seq: this.seq, value });
      this.dirty.add(firstOfId(id));
    }
  }

  /** Adds an xattr to its total, if it has one. Stored totals are not used. */
  count(firstPart: Uint8Array, sign: bigint): void {
    const share = shareOf(firstPart);
    if (share !== null) this.totals.add(share.key, 0, sign * share.value, sign);
  }

  /** All items of the repaired volume in key order; each is valid until the next is taken. */
  all(onProgress?: (done: number, total: number) => void): Generator<Item> {
    assert(this.dirty.size === 0, 'every changed inode is settled before the items are written');
    const forest = new Forest(this.trees.context({}, { onProgress }), this.trees.logs, Infinity);
    return merged(forest, this.changesAndTotals(), this.isDropped);
  }

  private *changesAndTotals(): Generator<Change, undefined> {
    const changes = [...this.changes.values()];
    yield* inOrder(changes.filter(({ id }) => zoneOfId(id) < XATTR_TOTL_ZONE));
    for (const { key, value } of this.totals.items()) yield { key, seq: this.seq, value };
    yield* inOrder(changes.filter(({ id }) => zoneOfId(id) > XATTR_TOTL_ZONE));
  }

  /** The items of the repaired volume in some ranges. Reads only the leaves that have them. */
  *within(wanted: Iterable<IdRange>): Generator<Stored> {
    const ranges = rangesOf(wanted);
    const ctx = this.trees.context({
      wanted: (child) => ranges.overlaps(...rangeOfChild(child)),
      leaves: this.trees.leaves.map((chain) =>
        chain.filter(({ first, last }) => ranges.overlaps(first, last))),
    });
    const changes = inOrder([...this.changes.values()].filter(({ id }) => ranges.overlaps(id)));
    const forest = new Forest(ctx, this.trees.logs, Infinity);
    for (const { key, seq, value } of merged(forest, changes, this.isDropped)) {
      const id = idAt(viewOf(key), 0);
      if (ranges.overlaps(id)) yield { id, seq, value: value.slice() };
    }
  }
}

function* inOrder(changes: Version[]): Generator<Change, undefined> {
  for (const { id, seq, value } of changes.sort(byId)) yield { key: keyOf(id), seq, value };
}

function* merged(forest: Forest, pending: Iterator<Change, undefined>,
  isDropped: (item: Item) => boolean): Generator<Item> {
  let next = pending.next().value;
  while (forest.next()) {
    const item = itemOf(forest);
    let order = 1;
    while (next !== undefined && (order = compareKeyBytes(next.key, 0, item.key, 0)) <= 0) {
      if (next.value !== null) yield next as Item;
      next = pending.next().value;
      if (order === 0) break;
    }
    if (order !== 0 && !isDropped(item)) yield item;
  }
  for (; next !== undefined; next = pending.next().value) {
    if (next.value !== null) yield next as Item;
  }
}
