/**
 * An excerpt of the catalogue's history on which `findEarlier` finds the same lines for some files
 * as on the whole. It comes from the index. Otherwise one pass over the parts serves all batches.
 *
 * Invariants
 *   - it has each line with a wanted inode number, directory entry or path and a record
 *   - each part keeps the directories above those lines, and those of the wanted entries
 *   - it can have other lines too, so hashes may collide
 */
import { crc32c } from '../../core/crc32c.js';
import { ARC } from '../../observe/archive/stored.js';
import type { PartLines, Wanted } from '../catalogue/earlier.js';
import { decoded, entryKey, linesOf } from '../catalogue/earlier.js';
import { Excerpt } from '../catalogue/index/excerpt.js';
import { InoBitmap } from '../catalogue/ino_set.js';
import type { Link } from '../catalogue/line.js';
import type { Recovery } from './recovery.js';
import { splitPath } from './tree.js';

/** May be read more than once. Former names are not followed. */
type WantedFiles = () => AsyncIterable<Omit<Wanted, 'followsRenames'>>;

/** A Set stores 30 bits without a heap object. */
const hashOf = (key: string): number => crc32c(0, Buffer.from(key, 'latin1')) >>> 2;

class LineFilter {
  private readonly inos = new InoBitmap();
  private readonly dirs = new InoBitmap();
  /** Of the names, the entries and the paths. */
  private readonly hashes = new Set<number>();

  add({ inode: { ino, links }, path }: Wanted): void {
    const { hashes } = this;
    this.inos.add(ino);
    for (const link of links) {
      this.dirs.add(link.dir);
      hashes.add(hashOf(link.name.toString())).add(hashOf(entryKey(link)));
    }
    if (path === null) return;

    hashes.add(hashOf(path.subarray(path.lastIndexOf('/') + 1).toString()));
    hashes.add(hashOf(path.toString('latin1')));
  }

  *select(lines: PartLines): Generator<string> {
    const { hashes, inos } = this;
    const dirs = new Set([...lines.directoryTexts.keys()].filter((dir) => this.dirs.has(dir)));
    const isWanted = (link: Link): boolean =>
      hashes.has(hashOf(entryKey(link))) || hashes.has(hashOf(lines.pathOf(link) ?? ''));

    for (const { ino, name, text } of lines.files.toReversed()) {
      if (name !== null && !inos.has(ino) && !hashes.has(hashOf(name.slice(1, -1)))) continue;
      const inode = text.includes(ARC) ? decoded(text) : null;
      if (inode === null || !(inos.has(ino) || inode.links.some(isWanted))) continue;

      for (const { dir } of inode.links) dirs.add(dir);
      yield text;
    }

    // A set visits the members that are added during the loop.
    for (const dir of dirs) {
      for (const link of lines.directory(dir)?.links ?? []) dirs.add(link.dir);
      const text = lines.directoryTexts.get(dir);
      if (text !== undefined) yield text;
    }
  }
}

async function fromIndex(recovery: Recovery, wanted: WantedFiles): Promise<Excerpt | null> {
  const inodes = new InoBitmap();
  for await (const { inode: { ino, links } } of wanted()) {
    inodes.add(ino);
    for (const { dir } of links) inodes.add(dir);
  }

  return await recovery.excerptIfFaster({
    inodes, paths: [], withAncestors: true,
    async *singlePaths() {
      for await (const { path } of wanted()) if (path !== null) yield splitPath(path);
    },
    async *entries() {
      for await (const { inode } of wanted()) yield* inode.links;
    },
  });
}

async function fromParts({ store, reading, warn }: Recovery, wanted: WantedFiles):
Promise<Excerpt> {
  const filter = new LineFilter();
  for await (const file of wanted()) filter.add(file);

  return await Excerpt.filtered(store, reading, (contents, listed) => {
    const lines = linesOf(contents, listed, warn);
    return lines === null ? [] : filter.select(lines);
  });
}

/** @returns null if an excerpt saves no time */
export async function excerptForSearch(recovery: Recovery, wanted: WantedFiles, batches: number):
Promise<Excerpt | null> {
  return await fromIndex(recovery, wanted) ??
    (batches > 1 ? await fromParts(recovery, wanted) : null);
}
