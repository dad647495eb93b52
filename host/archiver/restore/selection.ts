/**
 * The paths that `restore` was given, merged into one tree with their ancestors.
 *
 * A path is looked up in the snapshot. Without `atMs`, the paths that it lacks are searched in the
 * history, all in one pass. Only a deleted directory needs another snapshot, the last with it.
 *
 * Invariant: each name occurs once, however the paths overlap.
 */
import { asScoutfsError } from '../../observe/errors.js';
import type { Chain } from '../catalogue/chain.js';
import { lastStates } from '../catalogue/history.js';
import { InoBitmap } from '../catalogue/ino_set.js';
import { ROOT_INO } from '../catalogue/line.js';
import type { ListedPart } from '../catalogue/part_store.js';
import type { Entry, Snapshot } from '../catalogue/snapshot.js';
import { typeOf } from '../volume/file_type.js';
import { STATE_DIR } from '../volume/state_paths.js';
import type { Recovery } from './recovery.js';
import { catalogueText } from './recovery.js';
import { Problem } from './report.js';
import type { Item, Steps } from './steps.js';
import { childItem, stepsOf } from './steps.js';

/** The names that lead from the root of the volume to a file. */
export type Path = readonly Buffer[];

interface Node {
  /** Null for the root. */
  entry: Entry | null;
  lastNumber: number;
  isNamed: boolean;
  /** For a named directory: where its entries are. */
  snapshot: Snapshot | null;
  /** By name, with one character per byte. */
  children: Map<string, Node>;
}

const newNode = (entry: Entry | null, lastNumber: number): Node =>
  ({ entry, lastNumber, isNamed: false, snapshot: null, children: new Map() });
const isDirectory = ({ entry }: Pick<Node, 'entry'>): boolean =>
  entry === null || typeOf(entry.inode) === 'directory';

export class Selection implements AsyncDisposable {
  /** The paths that cannot be restored. */
  readonly failures = new Map<Path, Problem>();
  /** The catalogue that the result names: the newest one that a path was found in. */
  chain: Chain;
  /** The newest first. */
  readonly snapshots: Snapshot[];
  private readonly root = newNode(null, 0);
  private readonly directories = new Map<string, Entry | null>();
  /** The named files by inode number, for names that were deleted at different times. */
  private readonly names = new Map<number, number>();

  constructor(private readonly recovery: Recovery, private readonly newest: Snapshot) {
    this.chain = newest.chain;
    this.snapshots = [newest];
  }

  async select(paths: readonly Path[]): Promise<void> {
    const { recovery, newest } = this;
    const missing: Path[] = [];
    for (const path of paths) {
      const entries = await this.entriesAlong(path);
      if (entries === null) missing.push(path);
      else this.add(path, entries, newest.chain.head, newest);
    }
    const states = recovery.atMs !== undefined || missing.length === 0 ? null
      : await lastStates(recovery.store, missing, recovery.search);
    let latest: ListedPart | null = null;
    for (const path of missing.toSorted((a, b) => a.length - b.length)) {
      const { part, entries } = states?.get(path) ?? {};
      if (part === undefined || entries === undefined) {
        this.failures.set(path, new Problem('not_found', `not in ${catalogueText(newest)}; `
          + 'check the path, or choose another time with --at'));
        continue;
      }
      try {
        const hasEntries = isDirectory({ entry: entries.at(-1) ?? null });
        this.add(path, entries, part, hasEntries ? await this.snapshotAt(part) : null);
        if (part.number > (latest?.number ?? 0)) latest = part;
      } catch (e) {
        if (paths.length === 1 || asScoutfsError(e).code !== 'CATALOGUE_GAP') throw e;
        this.failures.set(path, new Problem('failed', asScoutfsError(e).message));
      }
    }
    if (latest === null || missing.length < paths.length) return;
    this.chain = this.snapshots.find(({ chain }) => chain.head === latest)?.chain ??
      { ...newest.chain, head: latest };
  }

  /**
   * The steps below a directory that all paths lead through.
   * @param rename the name that the only entry of that directory gets in the destination
   */
  async *steps(top: Path, rename?: Buffer): Steps {
    let [node, item]: [Node | undefined, Item | null] = [this.root, null];
    for (const name of top) {
      node = node?.children.get(name.toString('latin1'));
      if (node?.entry != null) item = childItem(item, node.entry, node.lastNumber);
    }
    if (node === undefined) return;
    yield* this.below(node, item, (child) => {
      const name = rename ?? child.name;
      return { ...child, name, place: { parent: null, name: name.toString('latin1') } };
    });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const snapshot of this.snapshots.slice(1)) await snapshot.close();
  }

  /** @param inherited the snapshot of a named directory above, if it has this one too */
  private async *below(node: Node, parent: Item | null, relocate = (item: Item): Item => item,
    inherited: Snapshot | null = null): Steps {
    const snapshot = node.snapshot ?? inherited;
    const named = new Map(node.children);
    const visited = new InoBitmap();
    visited.add(parent?.inode.ino ?? ROOT_INO);
    for await (const entry of snapshot?.children(parent?.inode.ino ?? ROOT_INO) ?? []) {
      const name = entry.name.toString('latin1');
      if (snapshot === null || (parent === null && name === STATE_DIR)) continue;
      const item = relocate(childItem(parent, entry, snapshot.chain.head.number));
      const child = named.get(name);
      named.delete(name);
      if (child === undefined) yield* stepsOf(snapshot, item, visited);
      else if (child.isNamed || !isDirectory({ entry })) yield* this.at(child, parent, relocate);
      else yield* this.at({ ...child, entry }, parent, relocate, snapshot);
    }
    for (const child of named.values()) yield* this.at(child, parent, relocate);
  }

  private async *at(node: Node, parent: Item | null, relocate: (item: Item) => Item,
    inherited: Snapshot | null = null): Steps {
    const item = relocate(childItem(parent, node.entry as Entry, node.lastNumber));
    if (inherited === null) item.role = node.isNamed ? 'named' : 'ancestor';
    if (!isDirectory(node)) {
      const nlink = Math.max(item.nlink, this.names.get(item.inode.ino) ?? 0);
      yield { kind: 'leaf', item: { ...item, nlink } };
      return;
    }
    yield { kind: 'enter', item };
    yield* this.below(node, item, undefined, inherited);
    yield { kind: 'leave', item };
  }

  /** One entry for each name of the path. */
  private async entriesAlong(path: Path): Promise<Entry[] | null> {
    const entries: Entry[] = [];
    for (const [i, name] of path.entries()) {
      const dir = entries.at(-1)?.inode.ino ?? ROOT_INO;
      const key = `${dir}/${name.toString('latin1')}`;
      const entry = this.directories.has(key) ? this.directories.get(key) ?? null
        : await this.newest.lookup([name], dir);
      if (i < path.length - 1) this.directories.set(key, entry);
      if (entry === null) return null;
      entries.push(entry);
    }
    return entries;
  }

  private async snapshotAt(part: ListedPart): Promise<Snapshot> {
    const loaded = this.snapshots.find(({ chain }) => chain.head === part);
    if (loaded !== undefined) return loaded;
    const snapshot = await this.recovery.load(part.id);
    this.snapshots.push(snapshot);
    return snapshot;
  }

  private add(path: Path, entries: readonly Entry[], part: ListedPart, snapshot: Snapshot | null):
  void {
    let node = this.root;
    for (const entry of entries) {
      const name = entry.name.toString('latin1');
      const child = node.children.get(name) ?? newNode(entry, part.number);
      if (isDirectory(child) !== isDirectory({ entry })) {
        this.failures.set(path, new Problem('exists',
          'another of the paths needs one of its names for another type of file'));
        return;
      }
      node.children.set(name, child);
      node = child;
    }
    if (node.isNamed) return;
    const entry = entries.at(-1) ?? null;
    Object.assign(node, { entry, isNamed: true, lastNumber: part.number, snapshot });
    if (entry === null || isDirectory(node)) return;
    this.names.set(entry.inode.ino, (this.names.get(entry.inode.ino) ?? 0) + 1);
  }
}
