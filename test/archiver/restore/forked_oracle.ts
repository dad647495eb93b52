/**
 * What the manual promises for the histories of a `ForkedSite`, computed from what it has written:
 * docs/reference/archive-ownership.md, user-restore.md and archive-purge.md.
 */
import type { ForkedSite, Moment, Version } from './forked_site.js';

/** A version under its path. `index` is that of its moment in `historyOf`. */
export interface Seen extends Version {
  path: string;
  index: number;
}

/** Oldest first. A dump continues the shared history, and a rebuild begins with what it got. */
function historyOf({ recovered, shared, abandoned, current }: ForkedSite): Moment[] {
  return [...shared, ...abandoned, ...recovered === 'dump' ? shared : [], ...current];
}

/** The files of one moment. */
export function seenAt(site: ForkedSite, moment: Moment): Seen[] {
  const index = historyOf(site).indexOf(moment);
  return [...moment.files].map(([path, version]) => ({ path, index, ...version }));
}

function allSeen(site: ForkedSite): Seen[] {
  return historyOf(site).flatMap(({ files }, index) =>
    [...files].map(([path, version]) => ({ path, index, ...version })));
}

/** The index of the first moment of the recovered volume. */
const recoveryIndex = ({ shared, abandoned }: ForkedSite): number =>
  shared.length + abandoned.length;

/** The last version of each deleted path: from the current history if that has had the path. */
export function lastVersions(site: ForkedSite): Map<string, Seen> {
  const gone = allSeen(site).filter(({ path }) => !site.exists(path));
  return new Map(gone.map((seen) => [seen.path, seen]));
}

/** Whether a file had the path after that version, and was private when it left the path. */
function hasPrivateHeir(site: ForkedSite, { path, index }: Seen): boolean {
  const history = historyOf(site);
  const recoveredAt = recoveryIndex(site);
  const forkAt = recoveredAt + (site.recovered === 'dump' ? site.shared.length - 1 : 0);
  // The dump has only the last of the shared moments after the abandoned ones.
  const isLater = (i: number): boolean =>
    i > index && (index >= recoveredAt || i < recoveredAt || i >= forkAt);
  return history.some(({ files }, i) => isLater(i) && files.get(path)?.isPrivate === true);
}

/** All files are root's, and a private one never becomes public within one history. */
export function mayUserRead(site: ForkedSite, seen: Seen): boolean {
  const states = allSeen(site).filter(({ fileId }) => fileId === seen.fileId);
  const recoveredAt = recoveryIndex(site);
  const before = states.findLast(({ index }) => index < recoveredAt);
  const after = states.filter(({ index }) => index >= recoveredAt);
  const last = after.at(-1);
  if (seen.isPrivate || last?.isPrivate === true || hasPrivateHeir(site, seen)) return false;
  if (before === undefined) return true;

  // A recovered inode answers for itself, until it is deleted.
  const isDeleted = last?.index !== historyOf(site).length - 1;
  const isBound = seen.index < recoveredAt || (isDeleted && last?.ino === before.ino);
  if (!isBound) return true;

  const wasDeleted = before.index < recoveredAt - 1;
  return !before.isPrivate && (wasDeleted || after.some(({ path }) => path === before.path));
}

/** The versions that a purge erases or keeps together. */
interface File {
  states: Seen[];
  last: Seen;
  /** For versions that only the abandoned history has: the file that they were split off. */
  later?: File;
}

function filesOf(site: ForkedSite): File[] {
  const recoveredAt = recoveryIndex(site);
  const fileOf = (states: Seen[]): File => ({ states, last: states.at(-1) as Seen });

  return [...Map.groupBy(allSeen(site), ({ fileId }) => fileId).values()].flatMap((states) => {
    const after = states.filter(({ index }) => index >= recoveredAt);
    const abandoned = states.filter(({ index, text }) => index >= site.shared.length &&
      index < recoveredAt && !after.some((each) => each.text === text));
    const hasSameName = after.some(({ path }) => path === abandoned.at(-1)?.path);
    if (after.length === 0 || abandoned.length === 0 ||
      (site.recovered === 'dump' && hasSameName)) return [fileOf(states)];

    const later = fileOf(states.filter((each) => !abandoned.includes(each)));
    return [later, { later, ...fileOf(abandoned) }];
  });
}

/** The texts that a purge of a deleted path erases, and those that it keeps and reports. */
export function purgeOf(site: ForkedSite, path: string): Record<'erased' | 'reported', string[]> {
  const files = filesOf(site);
  const lastIndex = historyOf(site).length - 1;
  const exists = (file: File): boolean => (file.later ?? file).last.index === lastIndex;
  const hadPath = (file?: File): boolean => file?.states.some((s) => s.path === path) === true;

  const erased = files.filter((file) => file.last.path === path && !exists(file));
  const earlierNames = erased.flatMap(({ states }) => states).filter((s) => s.path !== path);
  const endedUnderEarlierName = ({ last }: File): boolean =>
    earlierNames.some((name) => name.path === last.path && last.index <= name.index);
  const reported = files.filter((file) => !erased.includes(file) &&
    (hadPath(file) || hadPath(file.later) || endedUnderEarlierName(file)));

  const textsOf = (some: File[]): string[] =>
    some.flatMap(({ states }) => states.map(({ text }) => text));
  return { erased: textsOf(erased), reported: textsOf(reported) };
}
