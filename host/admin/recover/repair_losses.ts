/**
 * The reports of the repairs that belong to a recovery, for `restore --from-report`. A restarted
 * recovery can have several: an earlier run's, the administrator's, and its own.
 *
 * Invariant: a report stays until the recovery has finished, and none replaces another.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import { namesSafe } from '../../env/os/proc.js';
import type { Loss } from '../../tools/repair/losses.js';
import type { Setup } from '../setup/plan.js';

const REPORT = /^recovery-repair-\d+\.(json|given)$/;
const SET_ID_BITS = 0o6000;

/** @param kind `given` is a copy of the file of `--repair-report` */
export const repairReportOf = ({ configDir }: Setup, startedMs: number, kind: 'json' | 'given'):
string => join(configDir, `recovery-repair-${startedMs}.${kind}`);

/** The oldest is first. */
export function repairReports({ configDir }: Setup): string[] {
  return namesSafe(configDir).filter((name) => REPORT.test(name)).sort()
    .map((name) => join(configDir, name));
}

function reapply(mount: string, { paths, paths_base64: encoded, permissions }: Loss): void {
  const names = (encoded?.map((path) => Buffer.from(path, 'base64')) ??
    paths.map((path) => Buffer.from(path)))
    .filter((path) => path.toString().startsWith('/'))
    .map((path) => Buffer.concat([Buffer.from(mount), path]));
  const statOf = (path: Buffer): fs.Stats | undefined =>
    fs.lstatSync(path, { throwIfNoEntry: false });

  const restored = names.find((path) => statOf(path)?.isFile() === true);
  if (restored === undefined || permissions === undefined) return;

  // The older contents gain no privilege that they never had.
  const { uid, gid, mode } = permissions;
  const old = fs.lstatSync(restored);
  const keptBits = old.uid === uid && old.gid === gid ? old.mode & SET_ID_BITS : 0;
  fs.lchownSync(restored, uid, gid);
  fs.chmodSync(restored, mode & (~SET_ID_BITS | keptBits));

  for (const path of names) if (statOf(path) === undefined) fs.linkSync(restored, path);
}

/**
 * The catalogue can be older than the inode that a repair has removed for its lost data. This gives
 * the restored file the owner, mode and names of that inode. No user has had the volume since.
 */
export function reapplyMetadata(mount: string, reportPath: string,
  onError: (loss: Loss, error: unknown) => void): void {
  if (!reportPath.endsWith('.json')) return;

  const { losses } = JSON.parse(fs.readFileSync(reportPath, 'utf8')) as { losses: Loss[] };
  for (const loss of losses.filter(({ permissions }) => permissions !== undefined)) {
    try {
      reapply(mount, loss);
    } catch (e) {
      onError(loss, e);
    }
  }
}
