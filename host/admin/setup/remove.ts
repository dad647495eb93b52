/**
 * The plan of `scoutfs setup --remove`, which undoes this host's setup of one volume.
 *
 *   quorum -> unmount -> services -> fstab -> mount point -> what the last volume leaves -> keys
 *
 * Invariants
 *   - everything that can be refused is refused before the unmount, which is the first change
 *   - no device, target, dump, key or kit is deleted
 *   - a step removes the evidence for another only after that one, so any run can be repeated
 *   - what volumes share stays until the host's last one is removed
 */
import * as fs from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { mountOn } from '../../env/os/mount_table.js';
import { decodePath, encodePath } from '../../env/os/path_bytes.js';
import { namesSafe, readSafe } from '../../env/os/proc.js';
import { realSystem } from '../../env/os/system_files.js';
import { systemctl } from '../../env/os/systemd.js';
import { createFile, removeFile } from '../../env/os/whole_file.js';
import type { FstabEntry } from '../../mount/fstab.js';
import { FSTAB, metaDeviceOf, parseFstab } from '../../mount/fstab.js';
import { INO_RECORD_DIR } from '../../super/ino_record.js';
import { shellWord } from '../../util/text.js';
import { HEALTH_DIR, readSetupRecord, removeSetupRecord, runRecordPath, setupRecordPath }
  from '../health_records.js';
import { forgetMount } from '../mount_records.js';
import { mountUnitOf } from '../units.js';
import { joinPathOf } from './members.js';
import { keyPathOf, replaceFstab } from './mount.js';
import { releaseMountPoint } from './mount_point.js';
import type { Setup, Step } from './plan.js';
import { policyPathOf, refuse } from './plan.js';
import { quorumSteps, retirementNote } from './remove/quorum.js';
import { dumpStemsOf, hostUnitSteps, volumeUnitSteps } from './remove/units.js';
import type { Volume } from './remove/volume.js';
import {
  checkResponsive, checkUnmounted, findVolume, hasMount, isCluster, unmountStep, warnOfUnarchived,
} from './remove/volume.js';
import { DUMP_DIR } from './services.js';
import {
  FSTAB_RECORD, configSteps, keptPaths, kitSteps, otherConfiguration, otherVolumeDirs,
  removeIfEmpty, stagingDirOf, stagingPath,
} from './set_aside.js';
import { planUpdatedbRemoval } from './updatedb.js';

/** The keys and certificates that setup writes for targets. */
const KEY_NAME = /\.(age|keys|pem)$/;
/** A package installs its units elsewhere. */
const INSTALLED_UNIT = '/usr/local/lib/systemd/system/scoutfs-archive@.service';

export interface Removal {
  steps: Step[];
  /** For the host after the steps. */
  notes(): string[];
}

const fstabLines = (): string[] =>
  (fs.existsSync(FSTAB) ? decodePath(fs.readFileSync(FSTAB)).split('\n') : []);

/** A cancelled join and a package purge leave the line as a comment. */
function entryOf(line: string, dir: string): FstabEntry | undefined {
  return parseFstab(line.replace(/^#(?=\/)/, '')).find((e) => e.isScoutfs && e.dir === dir);
}

/** A boot would wait for such a mount, or put it on the bare directory. */
function checkNoDependents({ dir }: Setup, others: readonly FstabEntry[]): void {
  const isBelow = (path: string): boolean => `${path}/`.startsWith(`${dir}/`);
  const dependent = others.find((e) => [e.source, e.dir, metaDeviceOf(e)].some(isBelow));
  if (dependent === undefined) return;

  refuse(`the line of ${dependent.dir} in ${FSTAB} needs ${dir}, so nothing was changed: unmount `
    + 'that file system, and remove its line first');
}

function fstabStep(s: Setup, lines: readonly string[]): Step {
  return { name: 'fstab', isDone: lines.length === 0,
    text: [`Remove the line from ${FSTAB}, and keep it with the keys`, ...lines].join('\n'),
    run: () => {
      checkUnmounted(s);
      createFile(stagingPath(s.configDir, FSTAB_RECORD), encodePath(`${lines.join('\n')}\n`));
      replaceFstab(fstabLines().filter((line) => entryOf(line, s.dir) === undefined).join('\n'));
    } };
}

/** The history service creates this directory, unless it is another file system's mount point. */
function historyDirSteps({ dir }: Setup, fstab: readonly FstabEntry[]): Step[] {
  const path = `${dir}-history`;
  if (!namesSafe(dirname(dir)).includes(basename(path))) return [];
  if (fstab.some((entry) => entry.dir === path)) return [];

  return [{ name: 'history_dir', isDone: false, run: () => { removeIfEmpty(path); },
    text: `Remove the directory ${path} if it is empty` }];
}

/** Without the setup record, which goes last. A trial copy shares the record of the drills. */
function recordPaths({ dir }: Setup, fsid: string, others: readonly string[]): string[] {
  if (others.length === 0) {
    return namesSafe(HEALTH_DIR).map((name) => join(HEALTH_DIR, name))
      .filter((path) => path !== setupRecordPath(dir));
  }

  const archiveId = readSetupRecord(realSystem, dir)?.archiveId ?? '';
  const rest = others.map((other) => readSetupRecord(realSystem, other));
  const paths: string[] = [];
  if (!rest.some((record) => record?.fsid === fsid)) {
    paths.push(runRecordPath('dump', fsid), runRecordPath('scrub', fsid));
  }
  if (!rest.some((record) => record?.archiveId === archiveId)) {
    paths.push(runRecordPath('drill', archiveId));
  }
  return paths;
}

function inoRecordPaths(fsid: string, others: readonly string[]): string[] {
  // A clone has the same fsid, and a volume without a setup record may be one.
  const otherFsids = others.map((other) => readSetupRecord(realSystem, other)?.fsid ?? fsid);
  if (otherFsids.includes(fsid)) return [];

  return namesSafe(INO_RECORD_DIR).filter((name) => name.startsWith(`${fsid}.`))
    .map((name) => join(INO_RECORD_DIR, name));
}

function recordsStep(s: Setup, fsid: string, others: readonly string[]): Step {
  const { dir } = s;
  const reload = s.hasSystemd ? ', and reload systemd' : '';

  return { name: 'health_records', isDone: false,
    text: `Delete the volume's records in ${dirname(HEALTH_DIR)}${reload}`,
    run: async () => {
      if (s.hasSystemd) {
        await systemctl('daemon-reload');
        await systemctl('reset-failed', mountUnitOf(dir)).catch(() => undefined);
      }
      forgetMount(dir);

      for (const path of recordPaths(s, fsid, others)) removeFile(path);
      for (const path of inoRecordPaths(fsid, others)) removeFile(path);
      removeSetupRecord(dir);
      removeIfEmpty(HEALTH_DIR);
      removeIfEmpty(INO_RECORD_DIR);
    } };
}

/** A kit installs its keys in the directory of the original mount point, set up or not. */
function borrowedDirs(s: Setup): string[] {
  const named: string[] =
    readSafe(policyPathOf(s)).match(/\/etc\/scoutfs\/[\w.-]+\/[\w.-]+/g) ?? [];
  const dirs = named.filter((path) => KEY_NAME.test(path)).map(dirname);

  return [...new Set(dirs)].filter((dir) => dir !== s.configDir &&
    namesSafe(dir).every((name) => named.includes(join(dir, name))));
}

function borrowedSteps(s: Setup, used: string): Step[] {
  return borrowedDirs(s).flatMap((dir) => {
    const steps = configSteps(s, dir, used);
    if (steps.length > 0) {
      s.notes.push(`To use the volume again, first copy its keys from ${dir}.removed-* to ${dir}.`);
    }
    return steps;
  });
}

/** Without the devices and the mount point. */
function returnCommand(s: Setup, volume: Volume, kept: string): string {
  if (isCluster(volume)) {
    const ownJoinFile = joinPathOf({ configDir: kept });
    return `scoutfs setup --join ${fs.existsSync(ownJoinFile) ? ownJoinFile : 'FILE'}`;
  }

  // An interrupted setup of another volume leaves its own keys, which `cp -n` would keep.
  const dir = shellWord(s.dir);
  const clear = `! findmnt -sM ${dir} && scoutfs setup --remove ${dir}`;
  return `${clear} && cp -rn ${kept}/. ${s.configDir} && scoutfs setup`;
}

function returnNote(s: Setup, volume: Volume, kept: string): string[] {
  const { devices } = volume;
  if (devices === null) return [];

  const meta = shellWord(devices.meta);
  const data = shellWord(devices.data);
  const dir = shellWord(s.dir);

  const command = returnCommand(s, volume, kept);
  const condition = isCluster(volume) ? 'with --force if no other host is running'
    : `while ${FSTAB} has no line for ${s.dir}`;
  return [`The volume on ${devices.meta} and ${devices.data} and its archive are kept. To use `
    + `them here again (${condition}):`,
  `  ${command} --meta ${meta} --data ${data} ${dir}`];
}

function closingNotes(s: Setup, volume: Volume, fsid: string | null, isLast: boolean): string[] {
  const { dirs, kits } = keptPaths(s);
  const { membership } = volume;
  const kept = dirs.at(-1);
  const hasDumps = namesSafe(DUMP_DIR).some((name) => fsid === null || name.startsWith(`${fsid}-`));

  return [
    ...[...dirs, ...kits].length === 0 ? [] : [`Kept: ${[...dirs, ...kits].join(', ')}. These can `
      + 'have the only copies of secret keys, without which the archive cannot be read.'],
    ...hasDumps ? [`Kept: the metadata dumps ${DUMP_DIR}/${fsid === null ? '' : `${fsid}-`}*`] : [],
    ...kept === undefined ? [] : returnNote(s, volume, kept),
    ...membership === null || volume.slots.length === 1 ? [] : [retirementNote(s, membership)],
    ...isLast && fs.existsSync(INSTALLED_UNIT)
      ? ['To remove the mount helpers and unit files too: scoutfs install-helpers --remove'] : [],
  ];
}

function hasTraces(s: Setup): boolean {
  // Its directory would be /etc/scoutfs itself.
  if (s.dir === '/') return false;

  const paths = [setupRecordPath(s.dir), stagingDirOf(s.configDir), policyPathOf(s), keyPathOf(s)];
  return paths.some(fs.existsSync) || namesSafe(s.configDir).some((name) => KEY_NAME.test(name)) ||
    dumpStemsOf(s.dir).length > 0;
}

/** @returns no steps after a completed removal @throws if the mount point was never set up */
export async function planRemoval(s: Setup): Promise<Removal> {
  const { dir, configDir } = s;
  const fstab = parseFstab(fstabLines().join('\n'));
  const lines = fstabLines().filter((line) => entryOf(line, dir) !== undefined);
  if (lines.length === 0 && !hasTraces(s)) {
    if (keptPaths(s).dirs.length > 0) return { steps: [], notes: () => [] };
    refuse(`${dir} is not set up on this host, and no earlier removal has kept its files: check `
      + `the path against ${FSTAB}`);
  }

  const entry = fstab.find((e) => e.dir === dir && e.isScoutfs);
  const otherLines = fstab.filter((e) => e.dir !== dir);
  // The directory may serve another file system by now.
  const isReused = entry === undefined && !hasMount(dir) &&
    (mountOn(dir) !== null || fstab.some((e) => e.dir === dir));
  if (!isReused && (entry !== undefined || hasMount(dir))) checkNoDependents(s, otherLines);
  await checkResponsive(s);

  // An interrupted run has moved the lines to the keys. The newest volume has the last one.
  const earlier = [...readSafe(join(stagingDirOf(configDir), FSTAB_RECORD)).split('\n'), ...lines]
    .map((line) => entryOf(line, dir)).findLast((e) => e !== undefined);
  const volume = await findVolume(s, entry ?? (hasMount(dir) ? undefined : earlier));
  const { devices, membership } = volume;
  const isMember = membership !== null && (entry !== undefined || hasMount(dir));
  const quorum = isMember ? await quorumSteps(s, membership) : [];
  if (devices !== null) await warnOfUnarchived(s);

  const others = otherVolumeDirs(s);
  const isLast = others.length === 0;
  const hasFiles = namesSafe(configDir).length > 0;
  const used = [hasFiles ? await otherConfiguration(s) : '', devices?.meta, devices?.data].join();
  const fsid = volume.fsid ?? readSetupRecord(realSystem, dir)?.fsid ?? null;
  const shared = isLast ? [...await hostUnitSteps(s), ...planUpdatedbRemoval(s)] : [];
  const stagesFiles = lines.length > 0 || shared.some(({ name }) => name === 'fence_table');
  const mountPoint: Step = { name: 'mount_point', isDone: !hasMount(dir) && !fs.existsSync(dir),
    text: `Clear the immutable flag of the directory ${dir}, and remove it if it is empty`,
    run: async () => {
      checkUnmounted(s);
      await releaseMountPoint(s);
    } };

  return { notes: () => closingNotes(s, volume, fsid, isLast), steps: [
    ...quorum,
    unmountStep(s),
    ...await volumeUnitSteps(s, devices?.meta ?? null,
      otherLines.filter((e) => e.isScoutfs).map(metaDeviceOf)),
    ...historyDirSteps(s, fstab),
    fstabStep(s, lines),
    ...isReused ? [] : [mountPoint],
    ...shared,
    recordsStep(s, fsid ?? '', others),
    ...kitSteps(s),
    ...borrowedSteps(s, used),
    ...configSteps(s, configDir, used, stagesFiles),
  ] };
}
