/**
 * An interval tree: an AVL tree of byte ranges, which may overlap, ordered by start and id.
 *
 * Invariants
 *   - no two items have the same start and id
 *   - every node summarizes its subtree, so that a search can skip the subtree as a whole
 */
import { assert } from '../observe/errors.js';

/** Bytes `start` to `end`, both included. */
export interface Span {
  readonly start: bigint;
  readonly end: bigint;
}

export interface TreeItem extends Span {
  readonly id: number;
  /** Compared by identity. */
  readonly holder: object;
}

export class RangeNode<T extends TreeItem> {
  left: RangeNode<T> | null = null;
  right: RangeNode<T> | null = null;
  height = 1;
  /** The item with the greatest end, and the greatest end of any other holder, or -1. */
  farthest: T;
  otherEnd = -1n;
  minEnd: bigint;
  maxStart: bigint;
  minId: number;

  constructor(readonly item: T) {
    this.farthest = item;
    this.minEnd = item.end;
    this.maxStart = item.start;
    this.minId = item.id;
  }

  /** The greatest end in the subtree of an item that `except` does not hold, or -1. */
  maxEnd(except: object | null): bigint {
    return this.farthest.holder === except ? this.otherEnd : this.farthest.end;
  }

  /** Sets the children and recomputes the summary. */
  link(left: RangeNode<T> | null, right: RangeNode<T> | null): this {
    const { item } = this;
    this.left = left;
    this.right = right;
    this.height = 1 + Math.max(heightOf(left), heightOf(right));
    this.farthest = item;
    this.otherEnd = -1n;
    this.minEnd = item.end;
    this.maxStart = right?.maxStart ?? item.start;
    this.minId = item.id;
    if (left !== null) this.include(left);
    if (right !== null) this.include(right);
    return this;
  }

  private include(child: RangeNode<T>): void {
    const farthest = child.farthest.end > this.farthest.end ? child.farthest : this.farthest;
    this.otherEnd = max(this.maxEnd(farthest.holder), child.maxEnd(farthest.holder));
    this.farthest = farthest;
    this.minEnd = min(this.minEnd, child.minEnd);
    this.minId = Math.min(this.minId, child.minId);
  }
}

type Link<T extends TreeItem> = RangeNode<T> | null;

export class RangeTree<T extends TreeItem> {
  root: Link<T> = null;

  add(item: T): void {
    this.root = insert(this.root, item);
  }

  delete(item: T): void {
    this.root = remove(this.root, item);
  }

  /**
   * The first item that begins by `end`, lasts until `start` or longer, and is not held by
   * `except`, in O(log n). If `start` is above `end`, that is an item that contains both.
   */
  first(start: bigint, end: bigint, except: object | null = null): T | null {
    for (let node = this.root; node !== null;) {
      const { item, left } = node;
      if (left !== null && left.maxEnd(except) >= start) node = left;
      else if (item.start > end) return null;
      else if (item.end >= start && item.holder !== except) return item;
      else node = node.right;
    }
    return null;
  }

  /** All such items in order, in O(log n) each. The tree must not change meanwhile. */
  *overlapping(start: bigint, end: bigint, except: object | null = null): Generator<T, void> {
    const path: RangeNode<T>[] = [];
    for (let node = this.root; ;) {
      for (; node !== null && node.maxEnd(except) >= start; node = node.left) path.push(node);
      const next = path.pop();
      if (next === undefined || next.item.start > end) return;
      if (next.item.end >= start && next.item.holder !== except) yield next.item;
      node = next.right;
    }
  }
}

export function min(a: bigint, b: bigint): bigint {
  return a < b ? a : b;
}

export function max(a: bigint, b: bigint): bigint {
  return a > b ? a : b;
}

function heightOf(node: { height: number } | null): number {
  return node === null ? 0 : node.height;
}

function precedes(a: TreeItem, b: TreeItem): boolean {
  return a.start === b.start ? a.id < b.id : a.start < b.start;
}

/** Gives `node` two subtrees whose heights differ by at most 2. @returns the new top node */
function balance<T extends TreeItem>(node: RangeNode<T>, left: Link<T>, right: Link<T>):
RangeNode<T> {
  if (left !== null && left.height > heightOf(right) + 1) {
    const inner = left.right;
    if (inner === null || inner.height <= heightOf(left.left)) {
      return left.link(left.left, node.link(inner, right));
    }
    return inner.link(left.link(left.left, inner.left), node.link(inner.right, right));
  }
  if (right !== null && right.height > heightOf(left) + 1) {
    const inner = right.left;
    if (inner === null || inner.height <= heightOf(right.right)) {
      return right.link(node.link(left, inner), right.right);
    }
    return inner.link(node.link(left, inner.left), right.link(inner.right, right.right));
  }
  return node.link(left, right);
}

function insert<T extends TreeItem>(node: Link<T>, item: T): RangeNode<T> {
  if (node === null) return new RangeNode(item);
  return precedes(item, node.item) ? balance(node, insert(node.left, item), node.right)
    : balance(node, node.left, insert(node.right, item));
}

function remove<T extends TreeItem>(node: Link<T>, item: T): Link<T> {
  assert(node !== null, 'a range that is deleted is in the tree');
  const { left, right } = node;
  if (node.item !== item) {
    return precedes(item, node.item) ? balance(node, remove(left, item), right)
      : balance(node, left, remove(right, item));
  }
  if (left === null || right === null) return left ?? right;
  let next = right;
  while (next.left !== null) next = next.left;
  return balance(next, left, remove(right, next.item));
}
