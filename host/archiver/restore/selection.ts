/**
 * The paths that `restore` was given, merged into one tree with their ancestors.
 *
 * A path is looked up in the snapshot. Without `atMs`, the paths that it lacks are searched in the
 * history, all in one pass. Only a deleted directory needs all of it: the last state with it,
 * and the names that its removal had taken by then (`catalogue/removal.ts`). A directory that a
 * user has restored in part also gets the omitted entries (`partial_restore.ts`).
 *
 * Invariants
 *   - each name occurs once, however the paths overlap
 *   - the steps do not depend on the order of the paths, and `long_list.ts` gives the same ones
 *   - in a directory, the entries of its snapshot come first, and then the others, newest first.
 *     So a deleted hard link is linked to a name there that still exists.
 */
import { decodePath, escapePath } from '../../env/os/path_bytes.js';
import { asScoutfsError } from '../../observe/errors.js';
import { counted } from '../../util/text.js';
import type { Chain } from '../catalogue/chain.js';
import type { LastState } from '../catalogue/history.js';
import { History } from '../catalogue/history.js';
import { InoBitmap } from '../catalogue/ino_set.js';
import type { InodeLine } from '../catalogue/line.js';
import { ROOT_INO } from '../catalogue/line.js';
import type { ListedPart } from '../catalogue/part_store.js';
import type { RemovedTree } from '../catalogue/removal.js';
import type { Entry, Namespace, Snapshot, SnapshotView } from '../catalogue/snapshot.js';
import { nullIfCode } from '../expected_errors.js';
import { typeOf } from '../volume/file_type.js';
import { STATE_DIR } from '../volume/state_paths.js';
import { encodeNames, inLookupOrder } from './item_text.js';
import { NamedLinks } from './named_links.js';
import type { RemovedState, TreeState } from './partial_restore.js';
import {
  hasNewContents, inodeOf, mayBeUserRestore, namesAlong, omittedEntries, removedState, restoringUid,
} from './partial_restore.js';
import type { Recovery } from './recovery.js';
import { atText, catalogueText } from '../catalogue/part_text.js';
import { Problem } from './report.js';
import type { Item, Steps } from './steps.js';
import { childItem, stepsOf } from './steps.js';
import { looksUnfinished } from './tree.js';

/** The names that lead from the root of the volume to a file. */
export type Path = readonly Buffer[];

export interface Source {
  /** As the user gave it. */
  shown: string;
  names: Path;
  /** How many of the names lead to a directory that exists in the volume. */
  existing: number;
  /** The path as it was written, if `names` follows a symlink of the volume. */
  literal?: Path | null;
  /** With `literal`: how many of its names lead to the first such symlink. */
  symlinkDepth?: number | null;
}

/** Whether the kernel follows a symlink in the last name of a path. */
export const endsInSlash = (path: string): boolean => /\/\.?$/.test(path);

/** The prefixes of a literal path that lie behind its first symlink, and that are followed. */
function innerPrefixes({ shown, literal, symlinkDepth }: Source): Path[] {
  if (!literal || symlinkDepth == null) return [];

  const prefixes: Path[] = [];
  const followed = literal.length - (endsInSlash(shown) ? 0 : 1);
  for (let depth = Math.max(symlinkDepth, 1) + 1; depth <= followed; depth++) {
    prefixes.push(literal.slice(0, depth));
  }
  return prefixes;
}

const TYPE_CONFLICT = 'another of the paths needs one of its names for another type of file';

/** The entries that partial restores have omitted are selected in memory. */
const OMITTED_MAX = 20_000;

interface Node {
  /** Null for the root. */
  entry: Entry | null;
  /** The directory that had the entry. The parent node can be another one with the same path. */
  dir: number;
  position: number;
  isNamed: boolean;
  /** The directory was root's until this user restored it with this mode. */
  restoredAs?: Pick<InodeLine, 'uid' | 'mode'>;
  /** For a named directory: where its entries are. */
  snapshot: Namespace | null;
  /** By name, with one character per byte. */
  children: Map<string, Node>;
}

const newNode = (): Node =>
  ({ entry: null, dir: 0, position: 0, isNamed: false, snapshot: null, children: new Map() });
const isDirectory = ({ entry }: Pick<Node, 'entry'>): boolean =>
  entry === null || typeOf(entry.inode) === 'directory';

const lastInode = (state?: LastState): InodeLine | undefined => state?.entries.at(-1)?.inode;
const atOption = (part: ListedPart): string => `--at ${atText(part)}`;

/** For `.catch`: null if the parts of a snapshot have expired or are missing. */
const nullIfGap = nullIfCode('CATALOGUE_GAP');

interface FoundState extends LastState {
  /** A later directory at the path, which was skipped as an unfinished restore. */
  unfinished?: LastState;
}

/** Whether the volume lacks a directory that the newest part still has. */
type IsDeleted = (path: Path, ino: number) => Promise<boolean>;

interface Findings {
  states: Map<Path, FoundState>;
  /** The paths that are not restored from the newest snapshot. */
  missing: Set<Path>;
  /** Those of them that have an unfinished restore there. */
  unfinished: Set<Path>;
}

export class Selection implements AsyncDisposable {
  /** The paths that cannot be restored. */
  readonly failures = new Map<Path, Problem>();
  /** The directories that are restored without some contents, which need `--at`. */
  readonly omissions = new Map<Path, Problem>();
  /** The catalogue that the result names: the newest one that a path was found in. */
  chain: Chain;
  /** The deleted directories among the paths. */
  readonly removed = new Map<Path, RemovedTree>();
  /** A named directory still exists, so the files that were deleted from it are left out. */
  omitsDeleted = false;
  /** Some path is a directory. */
  hasTrees = false;
  /** Of all batches. */
  readonly links: NamedLinks;
  /** The named directories that are restored from the newest snapshot. */
  readonly existing = new Map<Path, InodeLine>();
  /** Null unless a path has needed all of it. */
  history: History | null = null;
  /** Those that were loaded for deleted directories. */
  private readonly snapshots: Snapshot[] = [];
  private readonly views = new Map<ListedPart, SnapshotView>();
  /** It lacks cold parts, so it serves only the searches that do not thaw them. */
  private warmHistory: History | null = null;
  /** The one that was searched last. It may be closed, but still knows its parts. */
  private searched: History | null = null;
  private isBatched = false;
  private omittedCount = 0;
  /** The named directories, except the root. */
  private readonly trees = new Map<Path, TreeState>();
  /** The newest part that a path was found in. */
  private latest: ListedPart | null = null;
  private root = newNode();
  private readonly directories = new Map<string, Entry | null>();
  /** The last named file in sort order, from `encodeNames`. */
  private lastFile = '';
  /** The same for the earlier batches. They are sorted, so no other file can be above a path. */
  private earlierFile = '';

  constructor(private readonly recovery: Recovery, readonly newest: Snapshot,
    private readonly overwrites = false,
    private readonly onSelected?: (path: Path, state: LastState) => Promise<void>) {
    this.chain = newest.chain;
    this.links = new NamedLinks(recovery);
    this.views.set(newest.chain.head, newest);
  }

  /** Forgets the paths so far, and keeps what was loaded for them; see `long_list.ts`. */
  startBatch(): void {
    [this.isBatched, this.root] = [true, newNode()];
    this.earlierFile = this.lastFile;
    for (const map of [this.failures, this.removed, this.directories]) map.clear();
    this.omissions.clear();
    this.existing.clear();
    this.trees.clear();
  }

  async select(paths: readonly Path[], isDeleted: IsDeleted): Promise<void> {
    const found = await this.findInNewest(paths, isDeleted);
    if (this.recovery.atMs === undefined && found.missing.size > 0) await this.findEarlier(found);

    for (const path of paths.toSorted((a, b) => a.length - b.length)) {
      const state = found.states.get(path);
      if (state === undefined) {
        this.failures.set(path, this.notFound());
        continue;
      }

      await this.onSelected?.(path, state);
      try {
        await this.addState(path, state, found.missing.has(path));
      } catch (e) {
        const isOnly = paths.length === 1 && !this.isBatched;
        if (isOnly || asScoutfsError(e).code !== 'CATALOGUE_GAP') throw e;
        this.failures.set(path, new Problem('failed', asScoutfsError(e).message));
      }
    }

    if (found.missing.size < paths.length) this.latest = this.newest.chain.head;
    if (this.latest === null) return;
    this.chain = this.views.get(this.latest)?.chain ?? { ...this.newest.chain, head: this.latest };
  }

  /** Adds what users' restores have omitted from the named directories. Call it after `select`. */
  async completePartialRestores(): Promise<void> {
    const oldestMs = this.recovery.store.parts[0]?.timeMs ?? 0;
    const crtimes = new Set<bigint>();
    const isSkipped = (inode: InodeLine): boolean =>
      crtimes.has(inode.crtime) || typeOf(inode) !== 'directory' || looksUnfinished(inode);

    // The deleted directory can be a partial restore too, so each round goes back by one.
    const pending = new Map(this.trees);
    for (;;) {
      const paths: Path[] = [];
      for (const [path, state] of pending) {
        if (this.failures.has(path) || !await mayBeUserRestore(state, oldestMs)) continue;
        paths.push(path);
        crtimes.add(inodeOf(state).crtime);
      }
      if (paths.length === 0) return;

      pending.clear();
      const found = await this.search(paths, (inodes) => inodes.slice(-1).some(isSkipped));
      for (const [path, state] of found) {
        if (!await this.isAllowed(state)) continue;
        const deleted = await this.removedState(state).catch(nullIfGap);
        if (deleted === null) continue;

        const unrestricted = { ...deleted, tree: deleted.removal };
        const uid = await restoringUid(await this.loadHistory(), unrestricted);
        if (uid === null) continue;

        await this.addOmitted(path, deleted, uid);
        pending.set(path, unrestricted);
      }
    }
  }

  /** The named directories without a problem, except the root. */
  namedTrees(): [Path, TreeState][] {
    return [...this.trees]
      .filter(([path]) => !this.failures.has(path) && !this.omissions.has(path));
  }

  isNamed(path: Path): boolean {
    return this.nodeAt(path)?.isNamed === true;
  }

  async isAllowed({ part, root, entries }: LastState): Promise<boolean> {
    return await this.recovery.access?.mayRestore(root, entries, part.position) ?? true;
  }

  /**
   * Fails the sources whose literal path the archive has in another directory than the one that
   * the symlink leads to: they could mean either file. Call it before `select`.
   * @param readsHistory also looks up the paths that the snapshot lacks
   * @returns the others
   */
  async withoutAmbiguous(sources: readonly Source[],
    readsHistory = this.recovery.atMs === undefined): Promise<Source[]> {
    const literals = await this.statesOf(
      sources.flatMap(({ literal }) => (literal ? [literal] : [])), readsHistory);
    const known = sources.filter(({ literal }) => literal && literals.has(literal));
    const resolved = await this.statesOf(known.map(({ names }) => names), readsHistory);
    for (const { shown, names, literal } of known) {
      const [written, followed] = [literals.get(literal as Path) as LastState, resolved.get(names)];
      const last = written.entries.at(-1)?.inode;
      if (endsInSlash(shown) && last !== undefined && typeOf(last) === 'symlink') continue;
      if (followed !== undefined && this.isSameEntry(written, followed)) continue;
      this.failures.set(names, new Problem('failed', 'a symlink has replaced a directory of this '
        + 'path; add --no-dereference for the earlier file, or give the path without the symlink'));
    }
    await this.failInnerSymlinks(sources, readsHistory);
    return sources.filter(({ names }) => !this.failures.has(names));
  }

  /** False for a named file or deleted directory, which needs a step of its own. */
  canStartAt(top: Path): boolean {
    const node = this.nodeAt(top);
    return node?.isNamed !== true || (isDirectory(node) && node.snapshot === this.newest);
  }

  /**
   * The steps below a directory that all paths lead through.
   * @param rename the name that the only entry of that directory gets in the destination
   */
  async *steps(top: Path, rename?: Buffer): Steps {
    let [node, item]: [Node | undefined, Item | null] = [this.root, null];
    for (const name of top) {
      node = node?.children.get(name.toString('latin1'));
      if (node?.entry != null) item = childItem(item, node.entry, node.position);
    }
    if (node === undefined) return;
    yield* this.below(node, item, (child) => {
      const name = rename ?? child.name;
      return { ...child, name, place: { parent: null, name: name.toString('latin1') } };
    });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const snapshot of this.snapshots) await snapshot.close();
    await this.history?.[Symbol.asyncDispose]();
    await this.warmHistory?.[Symbol.asyncDispose]();
  }

  private nodeAt(path: Path): Node | undefined {
    let node: Node | undefined = this.root;
    for (const name of path) node = node?.children.get(name.toString('latin1'));
    return node;
  }

  private async findInNewest(paths: readonly Path[], isDeleted: IsDeleted): Promise<Findings> {
    const states = await this.statesOf(paths, false);
    const missing = new Set(paths.filter((path) => !states.has(path)));
    const unfinished = new Set<Path>();

    for (const [path, state] of this.recovery.atMs === undefined ? states : []) {
      const inode = lastInode(state);
      if (inode === undefined || typeOf(inode) !== 'directory') continue;

      if (await isDeleted(path, inode.ino)) missing.add(path);
      else if (looksUnfinished(inode)) unfinished.add(path);
      else this.omitsDeleted = true;
    }
    return { states, missing: new Set([...missing, ...unfinished]), unfinished };
  }

  private async findEarlier({ states, missing, unfinished }: Findings): Promise<void> {
    for (const [path, state] of await this.lastStates([...missing])) {
      if (unfinished.has(path) && state.part.id === this.newest.chain.head.id) {
        // It has replaced no directory, so it is an ordinary one.
        missing.delete(path);
        this.omitsDeleted = true;
      } else if (await this.isAllowed(state)) {
        this.recovery.doubts.checkLastState(state);
        states.set(path, { ...state, ...await this.preferPopulated(state) });
      }
    }
  }

  private notFound(): Problem {
    const orDenied = this.recovery.access === undefined ? '' : ', or you may not read it';
    return new Problem('not_found', `not in ${catalogueText(this.newest)}${orDenied}; `
      + 'check the path, or choose another time with --at');
  }

  private async addState(path: Path, state: FoundState, isMissing: boolean): Promise<void> {
    const { newest } = this;
    const { part, entries } = state;
    const hasEntries = isDirectory({ entry: entries.at(-1) ?? null });
    if (!isMissing) {
      const inode = lastInode(state) ?? state.root;
      if (hasEntries && inode !== null) this.existing.set(path, inode);
      if (hasEntries && path.length > 0) this.trees.set(path, { ...state, tree: newest });
      await this.add(path, entries, newest.chain.head, newest);
    } else if (hasEntries) {
      await this.addRemoved(path, state);
    } else {
      await this.add(path, entries, part, null);
    }

    if (part.position > (this.latest?.position ?? 0)) this.latest = part;
  }

  /** A replaced directory that had a symlink on the path lacks the literal path itself. */
  private async failInnerSymlinks(sources: readonly Source[], readsHistory: boolean):
  Promise<void> {
    const all = sources.flatMap(innerPrefixes);
    const prefixes = new Map(all.map((path) => [encodeNames(path), path]));
    const states = await this.statesOf([...prefixes.values()], readsHistory);

    for (const source of sources) {
      for (const prefix of innerPrefixes(source)) {
        const inode = lastInode(states.get(prefixes.get(encodeNames(prefix)) as Path));
        if (inode === undefined || typeOf(inode) !== 'symlink') continue;

        const link = escapePath(prefix.map(decodePath).join('/'));
        const target = escapePath(decodePath(inode.target));
        this.failures.set(source.names, new Problem('failed', 'a symlink has replaced a directory '
          + `of this path, in which ${link} was a symlink to ${target}; give the path without `
          + 'symlinks, and --no-dereference for the earlier file'));
      }
    }
  }

  /** The last state of each path, if the user may restore it. */
  private async statesOf(paths: readonly Path[], readsHistory: boolean):
  Promise<Map<Path, LastState>> {
    const { root, chain: { head } } = this.newest;
    const states = new Map<Path, LastState>();
    for (const path of paths) {
      const entries = await this.entriesAlong(path);
      if (entries !== null) states.set(path, { part: head, root, entries });
    }
    const missing = readsHistory ? paths.filter((p) => !states.has(p)) : [];
    const allowed = new Map<Path, LastState>();
    const earlier = missing.length > 0 ? await this.lastStates(missing) : [];
    for (const [path, state] of [...states, ...earlier]) {
      if (await this.isAllowed(state)) allowed.set(path, state);
    }
    return allowed;
  }

  /** A rebuild reuses inode numbers, and directories that were created together share a crtime. */
  private isSameEntry(a: LastState, b: LastState): boolean {
    const [first, second] = [a.entries.at(-2)?.inode, b.entries.at(-2)?.inode];
    if (first?.ino !== second?.ino || first?.crtime !== second?.crtime) return false;
    const [name, other] = [a, b].map(({ entries }) => entries.at(-1)?.name.toString('latin1'));
    if (name !== other) return false;
    const [earlier, later] = a.part.position < b.part.position ? [a, b] : [b, a];
    return this.isOneChain(earlier.part, later.part);
  }

  /** Only a search gives states of other parts than the newest. */
  private isOneChain(first: ListedPart, last: ListedPart): boolean {
    return this.searched?.isOneChain(first, last) ?? true;
  }

  /** An agent catalogues an unfinished restore like any directory. It must hide no history. */
  private async lastStates(paths: readonly Path[]): Promise<Map<Path, FoundState>> {
    const { access } = this.recovery;
    const isClosed = (inodes: readonly InodeLine[]): boolean =>
      inodes.some((inode) => access?.isUnfinishedOfOther(inode) === true);
    const states: Map<Path, FoundState> = await this.search(paths, isClosed);

    const unfinished = paths.filter((path) => {
      const inode = lastInode(states.get(path));
      return inode !== undefined && looksUnfinished(inode);
    });
    if (unfinished.length === 0) return states;

    const earlier = await this.search(unfinished,
      (inodes) => isClosed(inodes) || inodes.slice(-1).some(looksUnfinished));
    for (const [path, state] of earlier) {
      const last = states.get(path) as LastState;
      // A restore creates its directory with that mode. The same directory has got it from a chmod.
      // A rebuild keeps the crtime, but not the inode number.
      const isSame = inodeOf(state).crtime === inodeOf(last).crtime &&
        (inodeOf(state).ino === inodeOf(last).ino || !this.isOneChain(state.part, last.part));
      // A directory cannot be the restore of another type of file.
      if (isSame || typeOf(inodeOf(state)) !== 'directory') continue;
      states.set(path, { ...state, unfinished: last });
    }
    return states;
  }

  /** Null if the whole history is cheaper: it is loaded already, or batches will share it. */
  private async narrowHistory(only: readonly Path[]): Promise<History | null> {
    if (this.isBatched || this.history !== null) return null;
    const { history: lineage, search, effects: { scratch } } = this.recovery;
    return await History.load(lineage, scratch, { ...search, only });
  }

  /** Only directories need the whole history. */
  private async search(paths: readonly Path[],
    isIgnored: (inodes: readonly InodeLine[]) => boolean): Promise<Map<Path, LastState>> {
    const sorted = inLookupOrder(paths);

    await using narrow = await this.narrowHistory(paths);
    if (narrow !== null) {
      this.searched = narrow;
      const states = await narrow.lastStates(sorted, isIgnored);
      const inodes = [...states.values()].flatMap((state) => lastInode(state) ?? []);
      if (inodes.every((inode) => typeOf(inode) !== 'directory')) return states;
    }
    this.searched = await this.loadHistory();
    return await this.searched.lastStates(sorted, isIgnored);
  }

  /** @param inherited the snapshot of a named directory above, if it has this one too */
  private async *below(node: Node, parent: Item | null, relocate = (item: Item): Item => item,
    inherited: Namespace | null = null): Steps {
    const snapshot = node.snapshot ?? inherited;
    const named = new Map(node.children);
    const visited = new InoBitmap();
    visited.add(parent?.inode.ino ?? ROOT_INO);
    for await (const entry of snapshot?.children(parent?.inode.ino ?? ROOT_INO) ?? []) {
      const name = entry.name.toString('latin1');
      if (snapshot === null || (parent === null && name === STATE_DIR)) continue;
      const item = relocate(childItem(parent, entry, snapshot.chain.head.position));
      const child = named.get(name);
      if (child === undefined) {
        yield* stepsOf(snapshot, item, visited);
      } else if (!child.isNamed && isDirectory({ entry })) {
        named.delete(name);
        yield* this.at(child, item, snapshot);
      }
    }
    const sorted = [...named]
      .sort(([x, a], [y, b]) => b.position - a.position || (x < y ? -1 : 1));
    for (const [, child] of sorted) {
      const item = relocate(childItem(parent, child.entry as Entry, child.position));
      item.dir = child.dir;
      item.role = child.isNamed ? 'named' : 'ancestor';
      yield* this.at(child, item);
    }
  }

  private async *at(node: Node, item: Item, inherited: Namespace | null = null): Steps {
    if (!isDirectory(node)) {
      yield { kind: 'leaf', item };
      return;
    }
    // After a chmod, returning it to root could lock that user out.
    if (node.restoredAs?.uid === item.inode.uid && node.restoredAs.mode === item.inode.mode) {
      item.inode = { ...item.inode, uid: 0 };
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

  private async loadHistory(): Promise<History> {
    const { history: lineage, search, store, effects: { scratch } } = this.recovery;
    const known = this.history ?? (store.skipsColdParts ? this.warmHistory : null);
    if (known !== null) return known;

    const skippedBefore = store.skippedColdParts;
    const history = await History.load(lineage, scratch, search);
    if (store.skippedColdParts > skippedBefore) this.warmHistory = history;
    else this.history = history;
    return history;
  }

  private async snapshotAt(part: ListedPart): Promise<SnapshotView> {
    let view = this.views.get(part) ?? (await this.loadHistory()).viewAt(part);
    if (view === null) {
      const snapshot = await this.recovery.load(part.id);
      this.snapshots.push(snapshot);
      view = snapshot;
    }
    this.views.set(part, view);
    return view;
  }

  /** An empty directory that took the name does not hide a deleted one, until that expires. */
  private async preferPopulated(state: LastState): Promise<LastState> {
    if (state.populated === undefined || !await this.isAllowed(state.populated)) return state;
    const snapshot = await this.snapshotAt(state.populated.part).catch(nullIfGap);
    return snapshot === null ? state : state.populated;
  }

  private async addRemoved(path: Path, state: FoundState): Promise<void> {
    const deleted = await this.removedState(state);
    const { unfinished } = state;
    if (unfinished !== undefined && await this.wasUsed(unfinished, deleted)) {
      const problem = new Problem('failed', 'an unfinished restore (mode 1700) at this path has '
        + `new or changed files; use ${atOption(unfinished.part)} for those, or ${
          atOption(deleted.removal.before)} for the deleted directory`);
      if (this.overwrites && unfinished.part.id === this.newest.chain.head.id) {
        this.failures.set(path, problem);
        return;
      }
      this.omissions.set(path, problem);
    }

    this.removed.set(path, deleted.removal);
    this.trees.set(path, deleted);
    await this.add(path, deleted.entries, deleted.part, deleted.tree);
  }

  private async wasUsed(unfinished: LastState, deleted: TreeState): Promise<boolean> {
    const tree = await this.snapshotAt(unfinished.part).catch(nullIfGap);
    if (tree === null) return false;
    return await hasNewContents(await this.loadHistory(), { ...unfinished, tree }, deleted,
      (state) => this.isAllowed(state));
  }

  private async addOmitted(path: Path, deleted: RemovedState, uid: number): Promise<void> {
    const restored = this.trees.get(path) as TreeState;
    const countBefore = this.omittedCount;
    const omitted = omittedEntries(await this.loadHistory(), deleted, restored,
      (state) => this.isAllowed(state));
    for await (const state of omitted) {
      // That restore could create it, so its user may have deleted it since.
      if (inodeOf(state).uid === uid) continue;
      // Further paths would break the sort order of the batches.
      if (this.isBatched || ++this.omittedCount > OMITTED_MAX) {
        this.omissions.set(path, new Problem('failed', `uid ${uid} has restored it without the `
          + `files of other users; use ${atOption(deleted.removal.before)} for those`));
        return;
      }
      await this.add(namesAlong(state), state.entries, state.part, state.tree);
      if (this.recovery.access !== undefined) continue;

      let node: Node | undefined = this.root;
      for (const [i, { name, inode }] of state.entries.entries()) {
        node = node?.children.get(name.toString('latin1'));
        if (node === undefined || i < path.length - 1 || inode.uid !== 0) continue;
        node.restoredAs = { uid, mode: inode.mode };
      }
    }

    const count = this.omittedCount - countBefore;
    if (count === 0) return;
    this.recovery.warnAnyUser(`this includes ${counted(count, 'deleted name')} that the restore of `
      + `uid ${uid} has left out, as of ${atOption(deleted.removal.before)}`);
  }

  private async removedState(state: LastState): Promise<RemovedState> {
    const { recovery } = this;
    const [history, snapshot] = [await this.loadHistory(), await this.snapshotAt(state.part)];
    return await removedState(recovery, history, snapshot, state, (warning) => {
      recovery.doubts.add('partial');
      recovery.warnAnyUser(warning);
    });
  }

  /** Call it for shorter paths first. An ancestor gets the newest entry that a path has for it. */
  private async add(path: Path, entries: readonly Entry[], part: ListedPart,
    snapshot: Namespace | null): Promise<void> {
    const key = encodeNames(path);
    if (this.isBelowFile(path, key)) {
      this.failures.set(path, new Problem('exists', TYPE_CONFLICT));
      return;
    }
    let [node, dir] = [this.root, ROOT_INO];
    for (const entry of entries) {
      const name = entry.name.toString('latin1');
      const child = node.children.get(name) ?? newNode();
      if (!child.isNamed && part.position > child.position) {
        Object.assign(child, { entry, dir, position: part.position });
      }
      node.children.set(name, child);
      [node, dir] = [child, entry.inode.ino];
    }
    this.hasTrees ||= isDirectory(node);
    if (node.isNamed) return;
    Object.assign(node, { isNamed: true, snapshot });
    if (isDirectory(node) || key === this.earlierFile) return;
    if (key > this.lastFile) this.lastFile = key;
    await this.links.add(node.entry as Entry);
  }

  private isBelowFile(path: Path, key: string): boolean {
    let node: Node | undefined = this.root;
    for (const name of path) {
      if (node !== undefined && !isDirectory(node)) return true;
      node = node?.children.get(name.toString('latin1'));
    }
    return this.earlierFile !== '' && key.startsWith(`${this.earlierFile}/`);
  }
}
