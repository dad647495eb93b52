/** Describes a tree of the view and a snapshot in the same form, so that tests can compare them. */
import assert from 'node:assert/strict';
import type { InodeLine } from '../../../host/archiver/catalogue/line.js';
import { ROOT_INO, encodeLine } from '../../../host/archiver/catalogue/line.js';
import type { Snapshot } from '../../../host/archiver/catalogue/snapshot.js';
import type { Recovery } from '../../../host/archiver/restore/recovery.js';
import type { History } from '../../../host/archiver/view/history.js';
import type { DirectoryEntry, Tree } from '../../../host/archiver/catalogue/history/tree.js';
import { typeOf } from '../../../host/archiver/volume/file_type.js';
import { asScoutfsError } from '../../../host/observe/errors.js';

/** By path, in the order of a walk. A path has one character per byte. */
export type Files = Map<string, InodeLine>;

export async function entriesOf(tree: Tree, dir: number): Promise<DirectoryEntry[]> {
  const entries: DirectoryEntry[] = [];
  for (let start: string | null = ''; start !== null;) {
    const page = await tree.page(dir, start);
    entries.push(...page.entries);
    start = page.next;
  }
  return entries;
}

export async function filesOf(tree: Tree, dir = ROOT_INO, path = '.', files: Files = new Map()):
Promise<Files> {
  files.set(path, await tree.line(dir) as InodeLine);
  for (const { name, ino, mode } of await entriesOf(tree, dir)) {
    const line = await tree.lookup(dir, name);
    assert(line?.ino === ino && line.mode === mode, 'a lookup agrees with the listing');

    const below = `${path}/${name.toString('latin1')}`;
    if (typeOf(line) === 'directory') await filesOf(tree, ino, below, files);
    else files.set(below, line);
  }
  return files;
}

async function filesOfSnapshot(snapshot: Snapshot, dir: InodeLine, path = '.',
  files: Files = new Map()): Promise<Files> {
  files.set(path, dir);
  for await (const { name, inode } of snapshot.children(dir.ino)) {
    const below = `${path}/${name.toString('latin1')}`;
    if (typeOf(inode) === 'directory') await filesOfSnapshot(snapshot, inode, below, files);
    else files.set(below, inode);
  }
  return files;
}

const linesOf = (headId: string, files: Files): string[] =>
  [headId, ...[...files].map(([path, line]) => `${path} ${encodeLine({ ...line, links: [] })}`)];

/** The part that `restore --at` selects and its entries; null if `restore` fails. */
export async function restoredAt(recovery: Recovery, atMs?: number, headId?: string):
Promise<string[] | null> {
  try {
    await using snapshot = await recovery.load(headId, atMs);
    if (snapshot.chain.partial === true) return null;
    const files = await filesOfSnapshot(snapshot, snapshot.root as InodeLine);
    return linesOf(snapshot.chain.head.id, files);
  } catch (e) {
    assert.match(asScoutfsError(e).code, /^(CATALOGUE_GAP|NO_CATALOGUE|ENOENT)$/);
    return null;
  }
}

/** The same from the view; or the errno with which it fails. */
export function shownAt(history: History, atMs?: number, headId?: string):
Promise<string[] | string> {
  return history.attempt(async (listing) => {
    const tree = await listing.tree(headId === undefined ? await listing.select(atMs)
      : { id: headId });
    return linesOf(tree.head.id, await filesOf(tree));
  }).catch((e: unknown) => {
    const { code, errno } = asScoutfsError(e);
    assert.match(code, /^(EIO|ESTALE|NO_CATALOGUE)$/, e as Error);
    return errno;
  });
}

/** Compares every part, and the times at and just before it. @returns how many had a tree */
export async function compareAll(history: History, recovery: Recovery): Promise<number> {
  const requests = recovery.store.parts.flatMap(({ id, timeMs }):
  [number | undefined, string?][] => [[timeMs], [timeMs - 1], [undefined, id]]);

  let trees = 0;
  for (const [atMs, headId] of [...requests, [undefined] as const]) {
    const shown = await shownAt(history, atMs, headId);
    assert.deepEqual(typeof shown === 'string' ? null : shown,
      await restoredAt(recovery, atMs, headId), `at ${atMs}, part ${headId}`);
    if (typeof shown !== 'string') trees++;
  }
  return trees;
}
