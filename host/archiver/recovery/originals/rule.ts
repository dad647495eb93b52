/**
 * Decides which deleted files a recovery puts back, because a lost file may have replaced them.
 *
 *   1. time         the deletion can lie in the window of a lost file
 *   2. place        it was below that file's scope
 *   3. data         its name is free, and its last version has a reachable copy
 *   4. no journal   the older files of its directory are recovered as they were at its last line
 *   5. no exposure  its directories have the permissions of that line
 *
 * A file that comes back older can have had others merged into it. Those that were deleted in its
 * directory are only named, because every growing log comes back older.
 *
 * Invariant: every function is pure. Paths are relative, and have one character per byte.
 * Reasons: docs/decisions/0060-recovery-returns-replaced-files.md.
 */
import { lowerBound } from '../../../util/lower_bound.js';
import type { InodeLine } from '../../catalogue/line.js';
import { hasData, recordsOf } from '../../catalogue/records.js';
import { DAY_MS, MINUTE_MS } from '../../tuning.js';
import { typeOf } from '../../volume/file_type.js';

const WINDOW_MS = 60 * MINUTE_MS;
const EXTENSION = /(?<=[^/])\.[^./]+$/;

/** Both ends are included. */
export interface Period {
  fromMs: number;
  untilMs: number;
}

/**
 * What the targets have of a deleted file:
 * - `none`: it had no data, or was no regular file
 * - `unreachable`: its last version has a copy that cannot be used now
 * - `older`: only an earlier version has a copy
 * - `gone`: it never had a copy, or that has expired or was purged
 */
export type DataState = 'none' | 'reachable' | 'unreachable' | 'older' | 'gone';

/** The results of `permissionsOf`: for a file, for its directory, and so on up to the root. */
export type PermissionChain = readonly string[];

/** About one deleted name. */
export interface DeletionFacts {
  /** When it can have happened. */
  period: Period;
  /** For each directory above it, the windows with that scope: ascending and disjoint. */
  windows: readonly (readonly Period[])[];
  /**
   * - `same`: a file with its contents has the name
   * - `taken`: another file has it, as after every save by rename
   * - `rotated`: the same, beside a lost file of its series, such as `log.2.gz` for `log.1`
   * - `blocked`: a file has the name of a directory above it
   */
  name: 'free' | 'same' | 'taken' | 'rotated' | 'blocked';
  data: DataState;
  /** It is outside `windows`, but in the directory and window of a file that comes back older. */
  isOnlyBesideOlder: boolean;
  /** A directory above it was deleted too, and returns for the sake of a file with data. */
  isInReturningTree: boolean;
  /** It is one of the `stemsOf` a lost file, and was deleted in the window of that file. */
  isStemOfLostFile: boolean;
  /** A file that can be its database is recovered with other contents than at its last line. */
  hasChangedNeighbour: boolean;
  /** A catalogue part between its last line and its deletion is missing. */
  hasGap: boolean;
  /** At its last line, and at the parts around its deletion. */
  permissionsThen: readonly PermissionChain[];
  permissionsNow: PermissionChain;
}

/** Why a file that may have been replaced is only reported. */
export type Obstacle = 'name' | 'unreachable' | 'older' | 'gap' | 'journal' | 'exposure';

export type Verdict = 'return' | 'stay' | 'merged' | Obstacle;

export const msOf = (ns: bigint): number => Number(ns / 1_000_000n);

export const parentOf = (path: string): string => path.slice(0, Math.max(0, path.lastIndexOf('/')));

/** The path without one and without two extensions: `log.1.gz` has come from `log.1` or `log`. */
export function stemsOf(path: string): string[] {
  const first = path.replace(EXTENSION, '');
  const second = first.replace(EXTENSION, '');
  return [...new Set([first, second])].filter((stem) => stem !== path);
}

/** For a line of the catalogue. A file with an earlier copy, such as a log, replaces nothing. */
export function wasNeverCopied(inode: InodeLine): boolean {
  if (typeOf(inode) !== 'file' || !hasData(inode)) return false;
  return inode.unrecorded !== true && recordsOf(inode).length === 0;
}

/** The time in which the writer of a lost file can have deleted its originals. */
export function windowOf({ crtime, mtime, ctime }: Pick<InodeLine, 'crtime' | 'mtime' | 'ctime'>):
Period {
  // `gzip` sets the mtime of the original, which is not the time of the last write.
  const isWriteTime = crtime < mtime && mtime <= ctime;
  const fromMs = msOf(isWriteTime ? mtime : crtime);

  // A `chmod` can set the ctime much later, and another host's clock can set it earlier.
  const changedMs = Math.max(fromMs, msOf(ctime));
  return { fromMs, untilMs: Math.min(changedMs + WINDOW_MS, fromMs + DAY_MS) };
}

/** The time in which the changes that an older version lacks can have deleted other files. */
export function windowOfOlder(latest: Parameters<typeof windowOf>[0], olderMtime: bigint): Period {
  const { fromMs, untilMs } = windowOf(latest);
  return { fromMs: Math.min(fromMs, Math.max(msOf(olderMtime), fromMs - DAY_MS)), untilMs };
}

/** One level above a lost file's directory, but not from one home directory to all others. */
export function scopeOf(directory: string, uid: number | undefined, parentUid: number | undefined):
string {
  return uid !== undefined && uid === parentUid ? parentOf(directory) : directory;
}

export function isInWindow({ period, windows }: Pick<DeletionFacts, 'period' | 'windows'>):
boolean {
  return windows.some((ofScope) => {
    const next = ofScope[lowerBound(ofScope, ({ untilMs }) => untilMs < period.fromMs)];
    return next !== undefined && next.fromMs <= period.untilMs;
  });
}

/** A directory may have moved, as long as a user must still pass each check of the former path. */
function isExposed(permissionsThen: PermissionChain, permissionsNow: PermissionChain): boolean {
  const [file, directory, ...ancestors] = permissionsThen;
  if (file !== permissionsNow[0] || directory !== permissionsNow[1]) return true;

  return !ancestors.every((permissions) => permissionsNow.includes(permissions, 1));
}

export function decide(facts: DeletionFacts): Verdict {
  const { data, name, permissionsThen, permissionsNow } = facts;
  if (name === 'same' || name === 'taken' || data === 'gone') return 'stay';
  if (!isInWindow(facts)) return facts.isOnlyBesideOlder && data !== 'none' ? 'merged' : 'stay';
  // An empty file or a symlink is often a lock.
  if (data === 'none' && !facts.isInReturningTree) return 'stay';

  if (name !== 'free') return 'name';
  if (data === 'unreachable' || data === 'older') return data;
  if (facts.hasGap) return 'gap';
  if (facts.hasChangedNeighbour && !facts.isStemOfLostFile) return 'journal';
  return permissionsThen.some((then) => isExposed(then, permissionsNow)) ? 'exposure' : 'return';
}
