/**
 * Walks a path in one snapshot for `ls --at`, or in two at once for `diff`.
 *
 * Invariants
 *   - names come in the order of their bytes, each directory before its entries
 *   - the rules of `catalogue/access.ts` hold, and a denial at one time is no difference
 *   - staging, releasing and copying a file are no differences
 */
import { joinSorted } from '../../../util/join.js';
import type { Access, Permission } from '../../catalogue/access.js';
import type { InodeLine } from '../../catalogue/line.js';
import { ROOT_INO } from '../../catalogue/line.js';
import { couldRecord, currentRecord, hasData } from '../../catalogue/records.js';
import type { Entry, Snapshot } from '../../catalogue/snapshot.js';
import { hasSameBytes } from '../../state/record.js';
import { typeOf } from '../../volume/file_type.js';
import { STATE_DIR } from '../../volume/state_paths.js';
import { restoredXattrs } from '../attributes.js';
import type { Path } from '../selection.js';

export interface Scope {
  /** The number of levels below a directory. */
  depth: number;
  access: Access | undefined;
}

/** A path, and what each snapshot has there. */
export interface Visit {
  path: Path;
  entries: ((Entry & { dir: number }) | null)[];
}

export interface Difference {
  change: 'added' | 'deleted' | 'modified' | 'attributes';
  /** For the last two: what differs. */
  fields: string[];
  before: InodeLine | null;
  after: InodeLine | null;
}

export const isStateDir = (path: Path): boolean =>
  path.length === 1 && path[0]?.toString() === STATE_DIR;

const directoryOf = (entry: Entry | null | undefined): InodeLine | null =>
  (entry != null && typeOf(entry.inode) === 'directory' ? entry.inode : null);

async function allowsAll(access: Access | undefined, permission: Permission,
  inodes: readonly (InodeLine | null)[], path: Path, snapshots: readonly Snapshot[]):
Promise<boolean> {
  for (const [i, inode] of inodes.entries()) {
    const part = snapshots[i]?.chain.head.position ?? 0;
    if (inode && await access?.allows(permission, inode, path, part) === false) return false;
  }
  return true;
}

/** Null if no snapshot has the path, if it is denied, or a directory that cannot be listed. */
export async function lookUp(snapshots: readonly Snapshot[], path: Path, { access }: Scope):
Promise<Visit | null> {
  let entries = snapshots.map(({ root }): Visit['entries'][number] =>
    root && { name: Buffer.alloc(0), nlink: 1, inode: root, dir: ROOT_INO });
  for (const [level, name] of path.entries()) {
    const dirs = entries.map(directoryOf);
    if (!await allowsAll(access, 'search', dirs, path.slice(0, level), snapshots)) return null;
    entries = await Promise.all(snapshots.map(async (snapshot, i) => {
      const dir = dirs[i]?.ino;
      if (dir === undefined) return null;
      const entry = await snapshot.lookup([name], dir);
      return entry && { dir, ...entry };
    }));
  }
  if (!await allowsAll(access, 'list', entries.map(directoryOf), path, snapshots)) return null;
  return entries.some((entry) => entry !== null) ? { path, entries } : null;
}

/** A node and those below it. Nested generators would pass each node through every level. */
export async function* preorder<T>(top: T, depth: number,
  childrenOf: (node: T) => AsyncGenerator<T, void, undefined>): AsyncGenerator<T, void, undefined> {
  yield top;
  const open = [childrenOf(top)];
  try {
    for (let level = open.at(-1); level !== undefined; level = open.at(-1)) {
      const next = await level.next();
      if (next.done === true) {
        open.pop();
        continue;
      }
      yield next.value;
      if (open.length < depth) open.push(childrenOf(next.value));
    }
  } finally {
    for (const level of open) await level.return();
  }
}

/** A directory has one name in a snapshot, so no cycle can be reached from the root. */
export function walk(snapshots: readonly Snapshot[], top: Visit, { depth, access }: Scope):
AsyncGenerator<Visit, void, undefined> {
  return preorder(top, depth, async function* ({ path: parent, entries }) {
    const dirs = entries.map(directoryOf);
    if (dirs.every((dir) => dir === null)) return;
    if (!await allowsAll(access, 'list', dirs, parent, snapshots)) return;
    const lists = dirs.map((dir, i) => dir && (snapshots[i] as Snapshot).children(dir.ino));
    for await (const groups of joinSorted(lists, ({ name }) => name.toString('latin1'))) {
      const path = [...parent, (groups.flat()[0] as Entry).name];
      if (isStateDir(path)) continue;
      yield { path, entries: groups.map(([entry], i) =>
        (entry === undefined ? null : { dir: dirs[i]?.ino ?? ROOT_INO, ...entry })) };
    }
  });
}

/** @param mayRead a checksum reveals something about the contents */
function hasSameContents(a: InodeLine, b: InodeLine, mayRead: boolean): boolean {
  if (typeOf(a) !== 'file') return a.rdev === b.rdev && a.target.equals(b.target);
  if (a.size !== b.size) return false;
  if (!hasData(a) && !hasData(b)) return true;
  // A rebuild keeps these. After a rollback, a data version can be used again.
  if (a.crtime === b.crtime && a.version === b.version &&
    (a.mtime === b.mtime || a.dataSeq === b.dataSeq)) return true;
  const [first, second] = [currentRecord(a), currentRecord(b)];
  return mayRead && first !== null && second !== null && hasSameBytes(first, second);
}

function hasSameXattrs(a: InodeLine, b: InodeLine, isShown: (name: string) => boolean): boolean {
  const [first, second] = [restoredXattrs(a, 'scoutfs'), restoredXattrs(b, 'scoutfs')];
  const names = [...first.keys(), ...second.keys()]
    .filter((name) => isShown(name) && couldRecord(a, name) && couldRecord(b, name));
  return names.every((name) =>
    first.get(name)?.toString('latin1') === second.get(name)?.toString('latin1'));
}

const isAcl = (name: string): boolean => name.startsWith('system.posix_acl_');

/** A change of type is a deletion and an addition. */
export async function differencesOf(snapshots: readonly Snapshot[], { path, entries }: Visit,
  { access }: Scope): Promise<Difference[]> {
  const [before = null, after = null] = entries.map((entry) => entry?.inode);
  if (before === null || after === null || typeOf(before) !== typeOf(after)) {
    const both: (Difference | null)[] = [
      before && { change: 'deleted', fields: [], before, after: null },
      after && { change: 'added', fields: [], before: null, after },
    ];
    return both.filter((each) => each !== null);
  }
  const mayRead = await allowsAll(access, 'read', [before, after], path, snapshots);
  const isSame = {
    contents: hasSameContents(before, after, mayRead),
    mode: before.mode === after.mode,
    owner: before.uid === after.uid,
    group: before.gid === after.gid,
    // That of a directory only repeats that its entries have changed.
    mtime: before.mtime === after.mtime || typeOf(after) === 'directory',
    acl: hasSameXattrs(before, after, isAcl),
    xattrs: hasSameXattrs(before, after, (name) =>
      (access === undefined ? !isAcl(name) : mayRead && name.startsWith('user.'))),
    project: access !== undefined || before.project === after.project,
    retention: access !== undefined || before.retention === after.retention,
  };
  const fields = Object.entries(isSame).flatMap(([field, is]) => (is ? [] : field));
  return fields.length === 0 ? []
    : [{ change: isSame.contents ? 'attributes' : 'modified', fields, before, after }];
}
