/**
 * Finds the paths that a retained part has and that no longer exist, each in its last state.
 *
 * Invariants
 *   - with a mount, the volume decides what exists, because the catalogue is minutes behind it
 *   - no symlink in the volume is followed, and no file is opened for reading
 *   - a path that another mount covers counts as existing, and that mount is not accessed
 *   - the rules of `catalogue/access.ts` hold, as of the part that has the listed state
 */
import { encodePath } from '../../../env/os/path_bytes.js';
import { joinSorted } from '../../../util/join.js';
import { ROOT_INO } from '../../catalogue/line.js';
import type { ListedPart } from '../../catalogue/part_store.js';
import type { Entry, Snapshot } from '../../catalogue/snapshot.js';
import { PathHistory, lastWrittenOf } from '../../catalogue/history.js';
import type { History, Span } from '../../catalogue/history.js';
import { Directory, unless } from '../directory.js';
import type { RestoreOptions } from '../restore.js';
import type { Path } from '../selection.js';
import type { TreeDirectory } from '../tree.js';
import { inParent } from '../tree.js';
import type { Scope } from './snapshots.js';
import { isStateDir, preorder } from './snapshots.js';

export interface Removal {
  /** Its inode got another name. */
  isMoved: boolean;
  /** Of the last part with the path. */
  lastSeenMs: number;
  /** Of the next part; null if only the volume shows the removal. */
  noticedMs: number | null;
}

export interface Found {
  path: Path;
  entry: Entry & { dir: number };
  part: ListedPart;
  removal: Removal | null;
}

interface Node {
  path: Path;
  history: PathHistory;
  /** In the newest snapshot. */
  newest: Entry | null;
  /** Its directory in the volume, if that exists. */
  parent: TreeDirectory | null;
  /** It or a directory above it is listed as moved, which stands for what was moved with it. */
  isInMoved: boolean;
}

const ABSENT = ['ENOENT', 'ENOTDIR', 'ELOOP'] as const;

export class DeletedPaths {
  constructor(private readonly catalogue: History, private readonly snapshot: Snapshot,
    private readonly mount: RestoreOptions['mount'], private readonly scope: Scope) {}

  /** Null if no part has the path, if it is denied, or a directory that cannot be listed. */
  async below(path: Path): Promise<AsyncIterable<Found> | null> {
    const whole = await this.catalogue.lookup(path);
    const history = whole && this.withoutUnfinished(whole);
    if (history === null || !await this.isVisible(history, path, path.length)) return null;
    if (!await this.wasEverListable(history, path)) return null;
    return this.walk(path, history, history === whole);
  }

  /** Omits the last states of a path if they are in another user's unfinished restore. */
  private withoutUnfinished(history: PathHistory): PathHistory {
    const { access } = this.scope;
    if (access === undefined) return history;

    const count = 1 + history.spans.findLastIndex(({ to }) =>
      !history.entriesAt(to - 1).some(({ inode }) => access.isUnfinishedOfOther?.(inode) === true));
    if (count === 0 || count === history.spans.length) return history;
    return new PathHistory(history.parent, history.spans.slice(0, count));
  }

  private isCovered(path: Path): boolean {
    return this.mount?.submounts?.covers(path) === true;
  }

  /** An earlier directory with the path can have entries that the user may see. */
  private async wasEverListable(history: PathHistory, path: Path): Promise<boolean> {
    const { access } = this.scope;
    if (access === undefined || history.last.directory === 0) return true;
    for (const { to } of history.spans.filter(({ directory }) => directory !== 0).reverse()) {
      const { position } = this.catalogue.parts[to - 1] as ListedPart;
      if (await access.allows('list', history.entryAt(to - 1).inode, path, position)) return true;
    }
    return false;
  }

  private async *walk(path: Path, history: PathHistory, isWhole: boolean): AsyncGenerator<Found> {
    if (this.isCovered(path)) return;
    await using root = this.mount && await Directory.open(encodePath(this.mount.path));
    await using parent = root === null || path.length < 2 ? null : await unless(
      inParent(root, path.slice(0, -1), (dir, name) => dir.openDirectory(name)), ...ABSENT);
    const top: Node = { path, history, newest: isWhole ? await this.snapshot.lookup(path) : null,
      parent: path.length < 2 ? root : parent, isInMoved: false };
    for await (const node of preorder(top, this.scope.depth, (each) => this.children(each))) {
      if (await this.exists(node)) continue;
      const span = node.newest === null ? lastWrittenOf(node.history.spans) : node.history.last;
      if (!await this.isVisible(node.history, node.path, path.length, span)) continue;
      const found = await this.describe(node, span);
      if (found !== null) yield found;
    }
  }

  private async *children({ path: above, history, newest, parent, isInMoved }: Node):
  AsyncGenerator<Node, void, undefined> {
    if (history.directories.length === 0) return;
    const isRoot = above.length === 0;
    await using opened = isRoot || parent === null ? null
      : await unless(parent.openDirectory(history.name), ...ABSENT);
    const dir = isRoot ? ROOT_INO : newest?.inode.ino;
    const lists =
      [this.catalogue.children(history), dir === undefined ? null : this.snapshot.children(dir)];
    const joined = joinSorted<PathHistory | Entry>(lists, ({ name }) => name.toString('latin1'));
    for await (const [[child] = [], [entry = null] = []] of joined) {
      if (!(child instanceof PathHistory)) continue;
      const path = [...above, child.name];
      if (isStateDir(path) || this.isCovered(path)) continue;

      const shown = this.withoutUnfinished(child);
      yield { path, history: shown, newest: shown === child ? entry as Entry | null : null,
        isInMoved, parent: isRoot ? parent : opened };
    }
  }

  private async exists({ path, history, newest, parent }: Node): Promise<boolean> {
    if (path.length === 0) return true;
    if (this.mount === null) return newest !== null;
    await using file = parent && await unless(parent.openEntry(history.name), 'ENOENT');
    return file !== null;
  }

  /** @param given how many of the names the user has supplied */
  private async isVisible(history: PathHistory, path: Path, given: number,
    { to } = history.last): Promise<boolean> {
    const { access } = this.scope;
    if (access === undefined) return true;
    const { position } = this.catalogue.parts[to - 1] as ListedPart;
    for (const [i, { inode }] of (history.parent?.entriesAt(to - 1) ?? []).entries()) {
      const permission = i < given ? 'search' : 'list';
      if (!await access.allows(permission, inode, path.slice(0, i), position)) return false;
    }
    return true;
  }

  /** @param span has the state to list, unless the newest snapshot has the path */
  private async describe(node: Node, span: Span): Promise<Found | null> {
    const { path, history, history: { last }, newest } = node;
    const { parts } = this.catalogue;
    const { to } = span;
    const { ending } = span.ino === last.ino ? last : span;
    const entry = newest ?? history.entryAt(to - 1);
    const dir = history.parent?.entryAt(to - 1).inode.ino ?? ROOT_INO;
    const how = newest === null ? ending : await this.endingInVolume(newest, dir);
    if (how === 'carried' && node.isInMoved) return null;
    const isMoved = node.isInMoved = how === 'moved' || how === 'carried';
    const part = newest === null ? parts[to - 1] as ListedPart : this.snapshot.chain.head;
    const lastSeenMs = (newest === null ? parts[last.to - 1] as ListedPart : part).timeMs;
    const noticedMs = newest === null ? this.catalogue.endMs(last.to) : null;
    return { path, entry: { dir, ...entry }, part, removal: { isMoved, lastSeenMs, noticedMs } };
  }

  private async endingInVolume({ name, inode, nlink }: Entry, dir: number):
  Promise<'deleted' | 'moved' | 'carried'> {
    const { mount } = this;
    const links = (mount && await unless(mount.volume.links(BigInt(inode.ino)), 'ENOENT')) ?? [];
    const isKept = links.some((link) => Number(link.dirIno) === dir && name.equals(link.name));
    return isKept ? 'carried' : links.length >= nlink ? 'moved' : 'deleted';
  }
}
