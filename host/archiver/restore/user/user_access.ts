/**
 * Decides what an unprivileged user may see and restore (docs/reference/user-restore.md).
 *
 * Here and in the modules that it uses, a part is given by its position (`catalogue/positions.ts`).
 *
 * Invariants
 *   - an inode of another user needs the permission in the line that is shown, in its last state
 *     (`permission_history.ts`), after each rebuild (`successors.ts`), and in the volume now. So a
 *     later change can revoke access, but never grants more than that line.
 *   - after a chown, the former owner counts as another user
 *   - where an unreadable part may hide such a change (`checked_history.ts`), an inode of another
 *     user grants nothing, except the search of a directory that the volume still has
 *   - data is judged by a line that describes that data, not by one that only still has its record
 *   - a user gets no attribute that only root can read or set
 */
import type { Peer } from '../../../env/os/agent_socket.js';
import { BoundedCache } from '../../../util/bounded_cache.js';
import type { Access, Permission } from '../../catalogue/access.js';
import { PartLines } from '../../catalogue/earlier.js';
import type { Excerpt } from '../../catalogue/index/excerpt.js';
import { InoBitmap } from '../../catalogue/ino_set.js';
import type { InodeLine, Link } from '../../catalogue/line.js';
import { ROOT_INO } from '../../catalogue/line.js';
import type { Lineage } from '../../catalogue/lineage.js';
import type { ListedPart, PartStore } from '../../catalogue/part_store.js';
import type { RemovedTree } from '../../catalogue/removal.js';
import type { Entry, Namespace, SnapshotView } from '../../catalogue/snapshot.js';
import type { Tips } from '../../catalogue/tips.js';
import type { SpillTable } from '../../spill/spill_table.js';
import { CONFLICT, parseRecordName } from '../../state/record.js';
import { typeOf } from '../../volume/file_type.js';
import type { Item, Step, Steps } from '../steps.js';
import { looksUnfinished, splitPath } from '../tree.js';
import { CheckedHistory } from './checked_history.js';
import type { CurrentPermissions } from './current_permissions.js';
import { CLOSED_DIRECTORY } from './current_permissions.js';
import { NO_KNOWN_PARTS } from './known_parts.js';
import { PermissionHistory } from './permission_history.js';
import { inodeKey } from './revocations.js';
import { ALL, READ, SEARCH, WINDOWS_ACL, rightsTo } from './rights.js';
import { Successors } from './successors.js';

const CACHED_DIRECTORIES = 50_000;
const NEEDED: Record<Permission, number> = { search: SEARCH, read: READ, list: ALL };

type Named = Pick<Entry, 'name' | 'inode'>;

const toRestore = (inode: InodeLine): Permission =>
  (typeOf(inode) === 'directory' ? 'list' : 'read');

interface ReadOptions {
  history: Lineage;
  tips: Tips;
  warn: (message: string) => void;
  warnAnyUser: (message: string) => void;
  newTable(): SpillTable;
}

export class UserAccess implements Access {
  readonly history: PermissionHistory;
  private readonly successors: Successors;
  private lastPart: { part: ListedPart; lines: PartLines | null } | null = null;
  private lastUnverified = Infinity;
  /** Whether the volume has a directory, by `inodeKey` and path. */
  private readonly existing = new BoundedCache<string, Promise<boolean>>(CACHED_DIRECTORIES);
  private readonly stillOwn = new BoundedCache<string, Promise<boolean>>(CACHED_DIRECTORIES);

  constructor(readonly user: Peer,
    readonly current: Omit<CurrentPermissions, 'leadsTo'>,
    private readonly known = NO_KNOWN_PARTS) {
    this.history = new PermissionHistory(user);
    this.successors = new Successors(user, current);
  }

  /** Call it once, before the other methods. @param excerpt loaded `withAncestors` */
  async read(excerpt: Excerpt, o: ReadOptions): Promise<void> {
    const checked = await CheckedHistory.load(o.history, excerpt, this.known, o.warn);
    this.lastUnverified = checked.lastUnverified;
    if (checked.lastUnverified > 0) {
      o.warnAnyUser(`catalogue part ${checked.gap} is missing or unreadable, so permissions cannot `
        + 'be checked for some versions; ask root to restore those');
    }

    await this.history.read(checked);
    await this.successors.read(checked, excerpt, o.tips, () => o.newTable());
  }

  async allows(permission: Permission, inode: InodeLine, path: readonly Buffer[], part: number):
  Promise<boolean> {
    if (typeOf(inode) === 'symlink') return true;
    if (inode.uid === this.user.uid && await this.isStillOwn(inode, path, part)) return true;
    if (this.history.isUnsettled(inode, part)) return false;
    if (part <= this.lastUnverified) {
      // The user's own files stay within reach: the volume's permissions are checked below.
      if (permission !== 'search' || !await this.exists(inode, path)) return false;
    }

    const needed = NEEDED[permission];
    const archived = rightsTo(this.user, inode) & this.history.lastRights(inode, path, part);
    const wasFinished = (ino: number): boolean => this.history.wasFinished(ino);
    return (archived & needed) === needed &&
      (await this.current.rights(inode, path, wasFinished) & needed) === needed &&
      (await this.successors.rights(inode, part) & needed) === needed;
  }

  /** @param entries one for each name of a path, all from the part at that position */
  async mayRestore(root: InodeLine | null, entries: readonly Named[], part: number):
  Promise<boolean> {
    if (root === null) return false;
    const path = entries.map(({ name }) => name);
    for (const [i, inode] of [root, ...entries.map((entry) => entry.inode)].entries()) {
      const permission = i < path.length ? 'search' : toRestore(inode);
      if (!await this.allows(permission, inode, path.slice(0, i), part)) return false;
    }
    return true;
  }

  /** For a line of a part, under any of its names. The part has the directories above them. */
  async mayRestoreLine(store: PartStore, part: ListedPart, inode: InodeLine): Promise<boolean> {
    if (this.lastPart?.part !== part) {
      const contents = await store.read(part, () => undefined);
      this.lastPart = { part, lines: contents && new PartLines(contents) };
    }
    const { lines } = this.lastPart;
    for (const link of inode.links) {
      if (lines?.pathOf(link) == null) continue;
      const entries = [{ name: link.name, inode }];
      for (let at = link; at.dir !== ROOT_INO;) {
        const directory = lines.directory(at.dir) as InodeLine;
        at = directory.links[0] as Link;
        entries.unshift({ name: at.name, inode: directory });
      }
      if (await this.mayRestore(lines.directory(ROOT_INO), entries, part.position)) return true;
    }
    return false;
  }

  /** Follows a later chown of an inode of that part. */
  async lastOwner(inode: InodeLine, part = Infinity): Promise<number> {
    return await this.successors.lastOwner(inode, part) ?? await this.current.ownerOf(inode) ??
      this.history.lastOwner(inode);
  }

  /** The user cannot enter such a directory, so an earlier one at its path is tried instead. */
  isUnfinishedOfOther(inode: InodeLine): boolean {
    return inode.uid !== this.user.uid && looksUnfinished(inode);
  }

  /** A line without privileged attributes. Its records and its Windows ACL are never restored. */
  visible(inode: InodeLine, isReadable = true): InodeLine {
    const named = (test: (name: string) => boolean): InodeLine['xattrs'] =>
      inode.xattrs.filter(({ name }) => test(name.toString('latin1')));
    return { ...inode, project: 0n, retention: false, xattrs: [
      ...named((name) => name === CONFLICT || parseRecordName(name) !== null ||
        (isReadable && name.startsWith('user.'))),
      // An ACL can remove the write permission that setting the others needs.
      ...named((name) => name.startsWith('system.posix_acl_') || name === WINDOWS_ACL),
    ] };
  }

  /**
   * Leaves out what the user may not restore, with everything below it.
   * @param steps of paths that have passed `mayRestore`
   * @param onDenied gets only entries whose name the user may know
   */
  async *filter(steps: Steps | Iterable<Step>, onDenied: (item: Item) => void): Steps {
    const open: Item[] = [];
    let hiddenLevels = 0;
    for await (const { kind, item } of steps) {
      if (hiddenLevels > 0) {
        hiddenLevels += kind === 'enter' ? 1 : kind === 'leave' ? -1 : 0;
      } else if (kind === 'leave') {
        yield { kind, item: open.pop() as Item };
      } else {
        const path = splitPath(Buffer.from(item.path ?? '', 'latin1'));
        const isAllowed =
          await this.allows(toRestore(item.inode), item.inode, path, item.position);
        if (!isAllowed && item.role !== 'ancestor') {
          onDenied(item);
          hiddenLevels = Number(kind === 'enter');
          continue;
        }
        const visible = { ...item, inode: this.visible(item.inode, isAllowed) };
        if (kind === 'enter') open.push(visible);
        yield { kind, item: visible };
      }
    }
  }

  /**
   * A removed tree combines entries from many parts with the last line of their directory. Below a
   * directory that was opened or moved meanwhile, only the snapshot shows what was visible.
   * @param path the lines from the root to the top of the tree
   * @param onRestricted in another user's directory, no hidden entry decides whether it is called
   */
  restrict(tree: RemovedTree, snapshot: SnapshotView, path: readonly InodeLine[],
    onRestricted: (warning: string) => void): Namespace {
    if (tree.before.id === snapshot.chain.head.id) return tree;
    const [{ history }, doubtful, own] = [this, new InoBitmap(), new InoBitmap()];
    const { position } = tree.before;
    const wasOpened = (dir: InodeLine): boolean => history.wasOpenedAfter(dir, position);
    const note = (dir: InodeLine, isInherited: boolean): void => {
      if (isInherited || wasOpened(dir)) doubtful.add(dir.ino);
      if (history.wasAlwaysOwn(dir)) own.add(dir.ino);
    };
    const isUnverified = position <= this.lastUnverified;
    note(path.at(-1) as InodeLine, isUnverified || path.some(wasOpened));
    const warning = isUnverified
      ? "permissions cannot be checked for the start of a directory's removal, so files may be "
        + 'missing; ask root to restore it'
      : 'a directory was moved or its permissions were changed during its removal, so files may be '
        + 'missing; choose an earlier time with --at';
    return {
      chain: tree.chain,
      async *children(dir) {
        const isRestricted = doubtful.has(dir) && !own.has(dir);
        if (isRestricted) onRestricted(warning);
        for await (const entry of (isRestricted ? snapshot : tree).children(dir)) {
          const { inode } = entry;
          if (typeOf(inode) === 'directory') note(inode, doubtful.has(dir));
          const isVisible = !doubtful.has(dir) || history.wasAlwaysOwn(inode) ||
            await snapshot.lookup([entry.name], dir) !== null;
          if (isVisible) yield entry;
          else onRestricted(warning);
        }
      },
    };
  }

  /**
   * False after a chown of the inode, or of a later one of the user at its path, as after a save by
   * rename. Another user's file takes nothing away if a part shows the path as free before it.
   */
  private isStillOwn(inode: InodeLine, path: readonly Buffer[], part: number): Promise<boolean> {
    const { current, history, user } = this;
    const key = [part, inodeKey(inode), ...path.map((name) => name.toString('latin1'))].join('/');
    return this.stillOwn.getOrCompute(key, async () => {
      if (await this.lastOwner(inode, part) !== user.uid) return false;
      if (await current.ownerOf(inode) === user.uid) return true;
      if (history.wasTransferred(path)) return false;

      const heir = await current.at(path);
      if (heir === null || heir.uid === user.uid || heir === CLOSED_DIRECTORY) return true;
      if (typeOf(heir) === 'file' && !history.wasEverForeign(heir.ino)) return false;
      // A rebuild keeps the crtime.
      return !history.wasEverOwn(heir.ino) &&
        await current.ownerOf({ ino: heir.ino, crtime: inode.crtime }) === null;
    });
  }

  private exists(directory: InodeLine, path: readonly Buffer[]): Promise<boolean> {
    const key = [inodeKey(directory), ...path.map((name) => name.toString('latin1'))].join('/');
    return this.existing.getOrCompute(key, async () => {
      if (directory.ino === ROOT_INO || await this.current.ofInode(directory) !== null) return true;

      // A rebuild changes inode numbers.
      const rights = await this.current.ofSuccessor(directory.crtime, path) ?? 0;
      return (rights & SEARCH) !== 0;
    });
  }
}
