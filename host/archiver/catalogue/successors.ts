/**
 * Finds the inodes that have taken the names in the journal's lines. After a slow copy or a
 * backlog, they are in an earlier part. Without another line, the interim one would be the last
 * with that name.
 *
 * Invariants
 *   - a name is looked up once, and only if its inode has lost it
 *   - a failed look-up is no proof that a name is free: its directory is listed, or reported
 */
import { forEachLimit } from '../../util/async.js';
import { ignoreUnlessFatal } from '../stop.js';
import { typeOf } from '../volume/file_type.js';
import type { RowDeps } from '../volume/row_pages.js';
import { withOpen } from '../volume/row_pages.js';
import { decoded } from './earlier.js';
import { hasSameNames, placeOf } from './interim.js';
import type { JournalLine } from './journal.js';
import type { Link } from './line.js';

type OnUnreadable = (dir: number, error: unknown) => void;

/** @param links by `placeOf` @returns the inode that has each of those names now */
async function holdersOf({ volume, tuning }: RowDeps, links: ReadonlyMap<string, Link>,
  onUnreadable: OnUnreadable): Promise<Map<string, number>> {
  const holders = new Map<string, number>();
  const dirsToList = new Set<number>();
  await forEachLimit([...links], tuning.fileParallel, async ([place, { dir, name }]) => {
    try {
      const found = await volume.lookUp?.(BigInt(dir), name);
      if (found != null) holders.set(place, Number(found));
    } catch (e) {
      ignoreUnlessFatal(e);
      dirsToList.add(dir);
    }
  });

  for (const dir of dirsToList) {
    await withOpen(volume, BigInt(dir), async (open) => {
      for await (const { name, ino } of open.entries()) {
        const place = placeOf({ dir, name });
        if (links.has(place)) holders.set(place, Number(ino));
      }
    }).catch((e: unknown) => { onUnreadable(dir, e); });
  }
  return holders;
}

/**
 * @param described as `Collector.journalled`
 * @returns the successors of each regular file that has any, in the order of the journal
 */
export async function successorsOf(deps: RowDeps, journal: readonly JournalLine[],
  described: ReadonlyMap<number, string>, onUnreadable: OnUnreadable):
Promise<[ino: number, successors: number[]][]> {
  const links = new Map<string, Link>();
  const lostPlaces: [number, string[]][] = [];
  for (const { ino, text } of journal) {
    const now = described.get(ino);
    if (now === undefined || hasSameNames(text, now)) continue;
    const line = decoded(text);
    if (line === null || typeOf(line) !== 'file') continue;

    const kept = new Set(now === '' ? [] : decoded(now)?.links.map(placeOf));
    const lost = line.links.filter((link) => !kept.has(placeOf(link)));
    for (const link of lost) links.set(placeOf(link), link);
    lostPlaces.push([ino, lost.map(placeOf)]);
  }

  const holders = await holdersOf(deps, links, onUnreadable);
  return lostPlaces.flatMap(([ino, places]) => {
    const successors = places.flatMap((place) => holders.get(place) ?? []);
    return successors.length === 0 ? [] : [[ino, successors]];
  });
}
