/**
 * `dump-metadata --keep`: a directory with the latest dumps of one or more volumes.
 *
 *   <fsid>-20260131T235959Z.dump              passed the check
 *   <fsid>-20260131T235959Z.unchecked.dump    made with --no-check; its blocks are intact
 *   <fsid>-20260131T235959Z.corrupt.dump      only the latest is kept
 *   .<fsid>.no-early-removal                  a run removed dumps early, and still did not fit
 *
 * Invariants
 *   - a dump displaces only older ones of its own volume and kind
 *   - the latest of those is removed only after the new one is durable; so are the others, unless
 *     a write of the new one has failed for lack of space
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { WallTime } from '../../env/clock.js';
import { timeText } from '../../env/clock.js';
import { removeFile } from '../../env/os/whole_file.js';
import { ScoutfsError, errnoError } from '../../observe/errors.js';

const SUFFIXES = { good: '.dump', unchecked: '.unchecked.dump', corrupt: '.corrupt.dump' };

/** @throws ENOTDIR */
export function checkDumpDirectory(dir: string): void {
  if (fs.statSync(dir, { throwIfNoEntry: false })?.isDirectory() === true) return;
  throw errnoError('ENOTDIR', `${dir}: not a directory; with --keep, FILE must be an existing one`);
}

export function dumpName(fsid: string, time: WallTime, kind: keyof typeof SUFFIXES): string {
  const stamp = timeText(time).replace(/[-:]/g, '').replace(' ', 'T');
  return `${fsid}-${stamp}Z${SUFFIXES[kind]}`;
}

/**
 * The older dumps of the kind of `latest`, newest first. Later ones neither count nor are
 * removed: concurrent commands would remove each other's, and a wrong clock would fill the quota.
 */
function olderDumps(dir: string, latest: string): string[] {
  const kindOf = (name: string): string => name.replace(/-\d{8}T\d{6}Z/, '/');
  return fs.readdirSync(dir)
    .filter((name) => name < latest && kindOf(name) === kindOf(latest)).sort().reverse();
}

function bytesOf(dir: string, names: readonly string[]): number {
  return names.reduce((n, name) =>
    n + (fs.statSync(join(dir, name), { throwIfNoEntry: false })?.size ?? 0), 0);
}

/** The space that `latest` and the older dumps of its kind take. */
export function keptBytes(dir: string, latest: string): number {
  return bytesOf(dir, [latest, ...olderDumps(dir, latest)]);
}

const markerOf = (dir: string, latest: string): string =>
  join(dir, `.${latest.replace(/-.*/, '')}.no-early-removal`);

/** Until a dump fits. Where snapshots hold the space, each run would otherwise lose one more. */
export function suspendEarlyRemoval(dir: string, latest: string): void {
  try {
    fs.closeSync(fs.openSync(markerOf(dir, latest), 'wx'));
  } catch {
    // Without room for an empty file, the next run fails before it writes.
  }
}

/**
 * The `MakeRoom` of the dump `latest`. It removes nothing if that is unlikely to be enough.
 * @throws DUMP_FILE_IO (ENOSPC) if only `suspendEarlyRemoval` prevents a removal
 */
export function removeForSpace(dir: string, latest: string, roomBytes: number): number | null {
  const [newest = '', ...older] = olderDumps(dir, latest);
  // Removing a symlink, or one of several hard links, frees nothing.
  const others = older.filter((name) => {
    const stat = fs.lstatSync(join(dir, name), { throwIfNoEntry: false });
    return stat?.isFile() === true && stat.nlink === 1;
  });
  const oldest = others.at(-1);
  if (oldest === undefined || roomBytes + bytesOf(dir, others) < bytesOf(dir, [newest])) {
    return null;
  }
  const marker = markerOf(dir, latest);
  if (fs.existsSync(marker)) {
    throw new ScoutfsError('DUMP_FILE_IO', 'ENOSPC', {
      message: `${dir}: writing failed: no space left on device or in the quota; removing old ` +
        `dumps did not help an earlier run; free space, or delete ${marker} to try that again`,
    });
  }
  const freedBytes = bytesOf(dir, [oldest]);
  removeFile(join(dir, oldest));
  return freedBytes;
}

/** Call it when `latest` is durable. */
export function removeOldDumps(dir: string, latest: string, keep: number): void {
  removeFile(markerOf(dir, latest));
  const others = olderDumps(dir, latest);
  for (const name of others.slice(latest.endsWith(SUFFIXES.corrupt) ? 0 : keep - 1)) {
    removeFile(join(dir, name));
  }
}
