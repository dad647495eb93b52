/**
 * Hands a new mount to its supervisor, and starts a new daemon when that asks for it.
 *
 *   mount -> saves its request, starts scoutfs-supervisor@.service (commands/supervise.ts)
 *   crash -> the supervisor reloads the mount unit -> mount -o remount -> `replaceDeadDaemon`
 *
 * Invariant: the new daemon gets the devices and options of the one that died, not those of fstab.
 * Another volume or a rescue mount on the same directory therefore comes back as it was.
 * Decision: docs/decisions/0047-supervision-reloads-the-mount-unit.md.
 */
import * as fs from 'node:fs';
import { dirname, resolve } from 'node:path';
import { refusalPathOf, requestPathOf } from '../../admin/mount_records.js';
import { prepareShutdown } from '../../admin/shutdown_guard.js';
import { mountUnitOf, supervisorUnitOf } from '../../admin/units.js';
import type { Clock } from '../../env/clock.js';
import { isDeadVolume, realMountPoint } from '../../env/fuse/mount.js';
import { mountOn } from '../../env/os/mount_table.js';
import { linkSafe, pidPath } from '../../env/os/proc.js';
import { listMounts, makePublicDir, runRoot } from '../../env/os/rundir.js';
import { hasSystemd, systemctl, unitProperty } from '../../env/os/systemd.js';
import { removeFile, replaceFile } from '../../env/os/whole_file.js';
import { isOption } from '../../mount/options.js';
import { asScoutfsError } from '../../observe/errors.js';
import { FinalRefusal } from './daemon.js';
import type { StartedMount } from './daemon.js';
import type { MountRequest } from './mount_volume.js';
import { absoluteOptions, mountVolume } from './mount_volume.js';

/** Whether a mount on this directory has succeeded since the boot. */
export const wasMounted = (dir: string): boolean => fs.existsSync(requestPathOf(dir));
/** Whether a mount has failed with a `FinalRefusal`, and none has succeeded since. */
export const wasRefused = (dir: string): boolean => fs.existsSync(refusalPathOf(dir));
export const refusalOf = (dir: string): string => fs.readFileSync(refusalPathOf(dir), 'utf8');

/** Whether systemd's services see the mounts and the run directory of this process. */
export function isUnderSystemd(): boolean {
  return hasSystemd() && process.env['SCOUTFS_RUN_DIR'] === undefined &&
    linkSafe(pidPath(1, 'ns/mnt')) === linkSafe('/proc/self/ns/mnt');
}

/** An aborted daemon removes its record, so the rid is saved here. */
function saveRequest(r: MountRequest, ident: string): void {
  const [path, rid] = [requestPathOf(r.dir), listMounts().find((m) => m.ident === ident)?.rid];
  fs.mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
  replaceFile(path, JSON.stringify({ ...r, deadRid: String(rid ?? 0) }), { isVolatile: true });
  removeFile(refusalPathOf(r.dir));
}

/** As `mountVolume`. systemd does not tell the services that retry a mount why it has failed. */
export async function mountRecordingRefusal(clock: Clock, r: MountRequest): Promise<StartedMount> {
  try {
    return await mountVolume(clock, r);
  } catch (e) {
    if (isUnderSystemd() && e instanceof FinalRefusal) {
      const path = refusalPathOf(realMountPoint(r.dir));
      makePublicDir(runRoot());
      fs.mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
      fs.writeFileSync(path, e.message);
    }
    throw e;
  }
}

/** Does nothing for a mount that systemd has no definition of. @returns warnings */
export async function startSupervision(r: MountRequest, ident: string): Promise<string[]> {
  if (!isUnderSystemd()) return [];
  try {
    const dir = realMountPoint(r.dir);
    const unit = supervisorUnitOf(dir);
    // Symlinks stay: a device can return under another kernel name.
    saveRequest({ ...r, dir, dataDevice: resolve(r.dataDevice),
      options: absoluteOptions(r.options, resolve),
      logPath: r.logPath === null ? null : resolve(r.logPath) }, ident);
    if (await unitProperty(mountUnitOf(dir), 'FragmentPath') === '' ||
      await unitProperty(unit, 'LoadState') === 'masked') return [];
    // Only crashes count towards the start limit. This fails for a unit that is not loaded.
    await systemctl('reset-failed', unit).catch(() => undefined);
    // The unit is ordered after the mount, which may be waiting for this process.
    await systemctl('restart', '--no-block', unit);
    return [];
  } catch (e) {
    return [`${r.dir} will not be mounted again after a crash: ${asScoutfsError(e).message}`];
  }
}

/** @returns warnings; null unless `path` is a dead mount that was made under systemd */
export async function replaceDeadDaemon(clock: Clock, path: string,
  print: (line: string) => void): Promise<readonly string[] | null> {
  const dir = realMountPoint(path);
  const dead = mountOn(dir);
  if (dead === null || !wasMounted(dir) || !await isDeadVolume(dir)) return null;
  const saved = JSON.parse(fs.readFileSync(requestPathOf(dir), 'utf8')) as MountRequest;
  // A remount may have changed the flags since.
  const options = [saved.options, ...dead.flags.filter(isOption)].join(',');
  const { ident, warnings } = await mountRecordingRefusal(clock, { ...saved, options, print });
  saveRequest(saved, ident);
  return [...warnings, ...isUnderSystemd() ? await prepareShutdown(ident) : []];
}
