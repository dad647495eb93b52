/**
 * `dump-metadata --keep`: a directory with the latest dumps of one or more volumes.
 *
 *   <fsid>-20260131T235959Z.dump            passed the check
 *   <fsid>-20260131T235959Z.corrupt.dump    did not; only the latest is kept
 *
 * Old dumps are removed only after a new one is durable, and a corrupt dump never displaces a good
 * one. Files with other names are left alone.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { WallTime } from '../../env/clock.js';
import { timeText } from '../../env/clock.js';
import { errnoError } from '../../observe/errors.js';

/** @throws ENOTDIR */
export function checkDumpDirectory(dir: string): void {
  if (fs.statSync(dir, { throwIfNoEntry: false })?.isDirectory() === true) return;
  throw errnoError('ENOTDIR', `${dir}: not a directory; with --keep, FILE must be an existing one`);
}

export function dumpName(fsid: string, time: WallTime, isCorrupt: boolean): string {
  const stamp = timeText(time).replace(/[-:]/g, '').replace(' ', 'T');
  return `${fsid}-${stamp}Z${isCorrupt ? '.corrupt' : ''}.dump`;
}

/**
 * Removes the oldest dumps of the kind of `latest`. Dumps with a later time neither count nor are
 * removed: concurrent commands would remove each other's, and a wrong clock would fill the quota.
 */
export function removeOldDumps(dir: string, latest: string, keep: number): void {
  const kindOf = (name: string): string => name.replace(/-\d{8}T\d{6}Z/, '/');
  const others = fs.readdirSync(dir)
    .filter((name) => name < latest && kindOf(name) === kindOf(latest)).sort().reverse();
  for (const name of others.slice(latest.endsWith('.corrupt.dump') ? 0 : keep - 1)) {
    fs.rmSync(join(dir, name), { force: true });
  }
}
