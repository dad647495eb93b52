/**
 * The reports of the repairs that belong to a recovery, for `restore --from-report`. A restarted
 * recovery can have several: an earlier run's, the administrator's, and its own.
 *
 * Invariant: a report stays until the recovery has finished, and none replaces another.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { Context, ListedLoss } from '../../archiver.js';
import { openMountedVolume } from '../../archiver.js';
import { keepingAlive } from '../../env/keep_alive.js';
import { namesSafe } from '../../env/os/proc.js';
import type { Loss } from '../../tools/repair/losses.js';
import { readLosses } from '../loss_lines.js';
import type { Setup } from '../setup/plan.js';

const REPORT = /^recovery-repair-\d+\.(json|given)$/;
const SET_ID_BITS = 0o6000;

/** What one repair has lost. */
export interface Repair {
  losses(): AsyncIterable<ListedLoss>;
  /** To be called after the restore of the losses. */
  reapplyMetadata(onError: (loss: Loss, error: unknown) => void): Promise<void>;
}

/** @param kind `given` is a copy of the file of `--repair-report` */
export const repairReportOf = ({ configDir }: Setup, startedMs: number, kind: 'json' | 'given'):
string => join(configDir, `recovery-repair-${startedMs}.${kind}`);

/** The oldest is first. */
export function repairReports({ configDir }: Setup): string[] {
  return namesSafe(configDir).filter((name) => REPORT.test(name)).sort()
    .map((name) => join(configDir, name));
}

async function reapply(volume: Context['volume'], mount: string, loss: Loss): Promise<void> {
  const { paths, paths_base64: encoded, permissions } = loss;
  const names = (encoded?.map((path) => Buffer.from(path, 'base64')) ??
    paths.map((path) => Buffer.from(path))).filter((path) => path.toString().startsWith('/'));
  const inMount = (path: Buffer): Buffer => Buffer.concat([Buffer.from(mount), path]);
  const statOf = (path: Buffer): fs.Stats | undefined =>
    fs.lstatSync(inMount(path), { throwIfNoEntry: false });

  const name = names.find((path) => statOf(path)?.isFile() === true);
  if (name === undefined || permissions === undefined) return;

  const { uid, gid, mode, crtime } = permissions;
  const restored = inMount(name);
  const old = fs.lstatSync(restored);
  const hasOwner = old.uid === uid && old.gid === gid;

  // Another file has had that name. Its contents must reach no user whom they did not before.
  await using file = await volume.openPath(name.subarray(1));
  if (String((await file?.stat())?.crtimeNs) !== crtime) {
    if (hasOwner) fs.chmodSync(restored, old.mode & mode);
    return;
  }

  // The older contents gain no privilege that they never had.
  if (!hasOwner) fs.lchownSync(restored, uid, gid);
  fs.chmodSync(restored, mode & (~SET_ID_BITS | (hasOwner ? old.mode : 0)));

  for (const path of names) if (statOf(path) === undefined) fs.linkSync(restored, inMount(path));
}

/**
 * The catalogue can be older than the inode that a repair has removed for its lost data. This gives
 * the restored file the owner, mode and names of that inode. No user has had the volume since.
 */
async function reapplyMetadata(mount: string, reportPath: string,
  onError: (loss: Loss, error: unknown) => void): Promise<void> {
  if (!reportPath.endsWith('.json')) return;

  const { losses } = JSON.parse(fs.readFileSync(reportPath, 'utf8')) as { losses: Loss[] };
  await using volume = await openMountedVolume(mount);
  for (const loss of losses.filter(({ permissions }) => permissions !== undefined)) {
    await reapply(volume, mount, loss).catch((e: unknown) => { onError(loss, e); });
  }
}

/** The oldest is first. */
export function repairsOf(s: Setup, mount: string): Repair[] {
  return repairReports(s).map((path) => ({
    losses: () => readLosses(path),
    reapplyMetadata: (onError) => keepingAlive(() => reapplyMetadata(mount, path, onError)),
  }));
}
