/**
 * Tracks what the kernel holds and caches for each inode of this mount.
 *
 * A node exists while the kernel holds references to it or has handles open on it. Entry replies
 * add references and FORGET drops them. When neither is left, the node is removed and evicted. The
 * other fields record what the kernel may have cached, so that a drain sends only the necessary
 * notifications (fuse.md 5.1).
 *
 * Nodes are also indexed by lock group, with 1024 inode numbers per group.
 *
 * The kernel forgets unused inodes only under its own memory pressure, which is unrelated to the
 * daemon's. The table therefore has a limit. Beyond it, the oldest nodes without handles are
 * proposed for pruning in batches. Nodes that the kernel keeps anyway (directories with cached
 * children, mmapped files) become the youngest, so the next batch has different nodes.
 * `inode_limit.ts` handles what pruning cannot evict.
 */
import { LOCK_INODE_GROUP_NR, ROOT_INO } from '../core/constants.js';
import type { OpenHandles } from '../fs/vfs.js';
import { CachedFile } from './cached_file.js';
import type { Saved } from '../util/saved.js';

export class Node {
  /** References held by the kernel. */
  lookups = 0;
  /** Time of the last entry reply for this inode. Maintained only on kernels without PRUNE. */
  lookedUpMs = 0;
  handles = 0;
  /** Attributes were sent with a timeout since the last drain. */
  attrSent = false;
  readonly file = new CachedFile();
  /** Attributes with a link count of 0 were sent. */
  unlinked = false;
  /** The lock was revoked while handles were open, so pruning skipped the node. */
  drainedOpen = false;
  /** For directories: the last epoch in which a dentry in it was sent with a timeout. */
  entriesEpoch = -1;

  constructor(readonly ino: number) {}
}

type SavedNode =
  [ino: number, lookups: number, handles: number, unlinked: boolean, ...file: Saved<CachedFile>];

/** The group number of an inode. */
export function groupOf(ino: number): number {
  return Math.floor(ino / LOCK_INODE_GROUP_NR);
}

/** A pruning batch has at most this many nodes, and at most an eighth of the table's limit. */
const PRUNE_BATCH_MAX_NODES = 4096;
const PRUNE_SHARE = 8;

export class NodeTable {
  /** Oldest first. `oldest` moves the nodes it scans to the end. */
  private readonly nodes = new Map<number, Node>();
  private readonly groups = new Map<number, Set<Node>>();
  /** The node count that triggers the next pruning. */
  private pruneAt: number;
  private readonly batchNodes: number;

  /**
   * @param evict    called once for each removed node
   * @param maxNodes the table's limit
   * @param onFull   called when the limit is exceeded, and again after every further batch
   */
  constructor(private readonly evict: (ino: number, isCached: boolean) => void,
    private readonly maxNodes = Infinity,
    private readonly onFull: (isRepeated: boolean) => void = () => undefined) {
    this.pruneAt = maxNodes + 1;
    this.batchNodes = Math.min(PRUNE_BATCH_MAX_NODES, Math.ceil(maxNodes / PRUNE_SHARE));
    // The root's node is permanent, but `lookups` counts only real references: the kernel has no
    // inode for a nested root before its LOOKUP, and a drain must not wait for one.
    this.add(ROOT_INO);
  }

  /** The first `max` nodes. */
  save(max: number): SavedNode[] {
    return [...this.nodes.values()].slice(0, max).map(({ ino, lookups, handles, unlinked, file }) =>
      [ino, lookups, handles, unlinked, ...file.save(handles > 0)]);
  }

  /** Every lock has been released, so the kernel caches no attribute or dentry. */
  restore(nodes: readonly SavedNode[], nowMs: number): void {
    // Nothing can be pruned before the mount serves requests.
    this.pruneAt = Infinity;
    for (const [ino, lookups, handles, unlinked, attributes, use] of nodes) {
      const node = this.obtain(ino);
      node.lookups = lookups;
      node.lookedUpMs = nowMs;
      node.handles = handles;
      node.unlinked = unlinked;
      node.drainedOpen = handles > 0;
      node.file.restore(attributes, use, nowMs);
    }
    this.pruneAt = this.maxNodes + 1;
  }

  /** The first inode number of each group that has nodes. */
  firstInos(): number[] {
    return [...this.groups.keys()].map((nr) => nr * LOCK_INODE_GROUP_NR);
  }

  /** Returns the oldest nodes that may be unused, and makes them the youngest. */
  oldest(): number[] {
    const count = this.batchNodes;
    const inos: number[] = [];
    const scanned: Node[] = [];
    for (const node of this.nodes.values()) {
      if (inos.length === count || scanned.length === 2 * count) break;
      scanned.push(node);
      if (node.ino !== ROOT_INO && node.handles === 0 && node.lookups > 0) inos.push(node.ino);
    }
    for (const node of scanned) {
      this.nodes.delete(node.ino);
      this.nodes.set(node.ino, node);
    }
    return inos;
  }

  get(ino: number): Node | undefined {
    return this.nodes.get(ino);
  }

  handlesOf(ino: number): OpenHandles {
    const node = this.nodes.get(ino);
    if (node === undefined || node.handles === 0) return 'none';
    return node.file.rdwrHandles > 0 ? 'rdwr' : 'other';
  }

  /** Returns the node of an inode, creating it if necessary. */
  obtain(ino: number): Node {
    return this.nodes.get(ino) ?? this.add(ino);
  }

  /** The known nodes of the group that starts at `firstIno`. */
  inGroup(firstIno: number): readonly Node[] {
    const set = this.groups.get(groupOf(firstIno));
    return set === undefined ? [] : [...set];
  }

  get size(): number {
    return this.nodes.size;
  }

  /** All inode numbers the kernel holds references to. */
  inos(): IterableIterator<number> {
    return this.nodes.keys();
  }

  /** Drops `count` references. */
  forget(ino: number, count: number): void {
    const node = this.nodes.get(ino);
    if (node === undefined) return;
    node.lookups = Math.max(0, node.lookups - count);
    this.settle(node);
  }

  /** Removes and evicts a node if it has no references and no handles. */
  settle(node: Node): void {
    if (node.lookups > 0 || node.handles > 0 || this.nodes.get(node.ino) !== node) return;
    if (node.ino === ROOT_INO) return;
    this.nodes.delete(node.ino);
    this.pruneAt = this.nodes.size <= this.maxNodes ? this.maxNodes + 1
      : Math.min(this.pruneAt, this.nodes.size + this.batchNodes);
    const nr = groupOf(node.ino);
    const set = this.groups.get(nr);
    set?.delete(node);
    if (set?.size === 0) this.groups.delete(nr);
    this.evict(node.ino, false);
  }

  /** The kernel still caches the inode but it is unused, so other mounts may delete it. */
  unused(node: Node): void {
    this.evict(node.ino, true);
  }

  private add(ino: number): Node {
    const node = new Node(ino);
    this.nodes.set(ino, node);
    const nr = groupOf(ino);
    let set = this.groups.get(nr);
    if (set === undefined) {
      set = new Set();
      this.groups.set(nr, set);
    }
    set.add(node);
    if (this.nodes.size >= this.pruneAt) {
      const isRepeated = this.pruneAt > this.maxNodes + 1;
      this.pruneAt = this.nodes.size + this.batchNodes;
      this.onFull(isRepeated);
    }
    return node;
  }
}
