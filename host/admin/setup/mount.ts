/**
 * The mount of `scoutfs setup`: helpers, cluster key, the line in fstab, and mounting.
 *
 * Invariant: an existing line in fstab keeps the administrator's options. Only device names that
 * can move, the dependency on the metadata device, and a cluster's slot number are changed.
 */
import * as fs from 'node:fs';
import { dirname, join } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import { canMountLoop } from '../../env/fuse/loop_device.js';
import { isDeadVolume } from '../../env/fuse/mount.js';
import { UDEV_RULES, identifyAgain } from '../../env/device/udev.js';
import { isSameDevice } from '../../env/device/writers.js';
import { mountOn } from '../../env/os/mount_table.js';
import { decodePath, encodePath } from '../../env/os/path_bytes.js';
import { readSafe } from '../../env/os/proc.js';
import type { MountInfo } from '../../env/os/rundir.js';
import { isLeaving, listMounts, mountAt } from '../../env/os/rundir.js';
import { systemctl, unitProperty } from '../../env/os/systemd.js';
import { replaceFile } from '../../env/os/whole_file.js';
import type { FstabEntry } from '../../mount/fstab.js';
import { FSTAB, changedLine, fstabLine, metaDeviceOf, optionOf, parseFstab }
  from '../../mount/fstab.js';
import { parseOptions, splitElement, splitOptions } from '../../mount/options.js';
import { SETUP_OPTIONS } from '../../mount/portable_options.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { shellWord } from '../../util/text.js';
import { useKeyFile } from '../cluster_key_file.js';
import { removeSetupRecord } from '../health_records.js';
import { SHUTDOWN_UNIT, mountUnitOf, retryUnitOf, setupUnitOf, supervisorUnitOf }
  from '../units.js';
import { isBlockDevice } from './device_names.js';
import { kitOptionLines, kitOptions } from './kit_options.js';
import { planMountPoint } from './mount_point.js';
import type { Devices, Setup, Step } from './plan.js';
import { refuse } from './plan.js';
import { renameDumpUnits, unitCommand } from './services.js';
import type { VolumePlan } from './volume.js';
import { endPendingMkfs, takenPortAdvice } from './volume.js';

const FIXED_OPTIONS = ['metadev_path', 'quorum_slot_nr', 'ro', 'norecovery'];

const nameOf = (option: string): string => splitElement(option).name;
export const keyPathOf = (s: Setup): string => join(s.configDir, 'cluster.key');

/** Such a mount is no longer in the mount table, but its daemon still has the devices. */
export function checkNotLeaving(mounts: readonly MountInfo[]): void {
  const leaving = mounts.find(isLeaving);
  if (leaving === undefined) return;

  refuse(`${leaving.mountPoint} is still being unmounted: wait for that; if the other hosts need `
    + 'it for their quorum, unmount the volume there too, or mount another member');
}

/** @returns whether the volume is mounted there @throws if anything else is in the way */
export async function checkMountPoint({ dir }: Setup, d: Devices, isListed: boolean):
Promise<boolean> {
  const m = mountAt(dir);
  if (m !== undefined && isSameDevice(m.metaDevice, d.meta) && isListed) {
    return m.connection !== null;
  }

  const ofVolume = listMounts().filter((o) => o.alive && isSameDevice(o.metaDevice, d.meta));
  checkNotLeaving(ofVolume);

  const other = m ?? ofVolume[0];
  if (other !== undefined) {
    refuse(`${other.dataDevice} is mounted on ${other.mountPoint}: unmount it first`);
  }
  if (isListed && await isDeadVolume(dir)) return false;
  if (mountOn(dir) !== null) refuse(`a file system is mounted on ${dir}: choose another directory`);
  const stats = fs.statSync(dir, { throwIfNoEntry: false });
  if (stats !== undefined && !isListed &&
    (!stats.isDirectory() || fs.readdirSync(dir).length > 0)) {
    refuse(`${dir} is not an empty directory: choose another mount point`);
  }
  return false;
}

function withSlot(options: readonly string[], slotNr: number | null): readonly string[] {
  const wanted = slotNr === null ? null : String(slotNr);
  if (optionOf({ options }, 'quorum_slot_nr') === wanted) return options;

  const others = options.filter((option) => nameOf(option) !== 'quorum_slot_nr');
  return wanted === null ? others : [...others, `quorum_slot_nr=${wanted}`];
}

export function optionsOf(s: Setup, v: VolumePlan, entry: FstabEntry | undefined):
readonly string[] {
  const given = s.args.values('options').flatMap(splitOptions);
  const fixed = given.find((option) => FIXED_OPTIONS.includes(nameOf(option)));
  if (fixed !== undefined) refuse(`setup cannot use the mount option ${fixed}: omit it`);
  if (entry !== undefined) {
    const lacking = given.filter((option) => !entry.options.includes(option)).join();
    if (lacking !== '') refuse(`${s.dir} is set up without ${lacking}: edit its line in ${FSTAB}`);
    if (!entry.options.map(nameOf).includes('data_wait')) {
      s.warn(`${s.dir} has no data_wait=hard in ${FSTAB}, so signals fail reads of offline files`);
    }
    // That dependency expires 90 s into the boot. The mount helper waits for the device instead.
    const oldMeta = metaDeviceOf(entry);
    const kept = entry.options
      .filter((o) => o !== `x-systemd.requires=${oldMeta}` || given.includes(o))
      .map((o) => (nameOf(o) === 'metadev_path' ? `metadev_path=${v.meta}` : o));
    return v.cluster === undefined ? kept : withSlot(kept, v.slotNr);
  }
  // A host that joins gets the capacity of its cluster, which may have none.
  const portable = kitOptions(s) ??
    SETUP_OPTIONS.filter((o) => !s.args.flag('join') || nameOf(o) !== 'capacity');
  // Unlike the stored key, a key file can be rotated while the volume is mounted.
  const defaults = [`cluster_key=${keyPathOf(s)}`, ...portable,
    '_netdev', 'nofail', 'x-systemd.mount-timeout=10min']
    .filter((o) => !given.map(nameOf).includes(nameOf(o)));
  const needs = [v.meta, v.data].filter((path) => !isBlockDevice(path))
    .map((path) => `x-systemd.requires-mounts-for=${dirname(path)}`);
  const options = [...withSlot([`metadev_path=${v.meta}`], v.slotNr), ...defaults,
    ...new Set(needs), ...given];
  parseOptions(options.join());
  return options;
}

function addToFstab(s: Setup, line: string): void {
  endPendingMkfs(s);
  // A host whose setup was undone counts as new, also for the background setup.
  removeSetupRecord(s.dir);

  const separator = /[^\n]$/.test(readSafe(FSTAB)) ? '\n' : '';
  fs.appendFileSync(FSTAB, `${separator}${line}\n`, { flush: true });
}

/** Atomically, because a host with half an fstab does not boot. */
export function replaceFstab(text: string): void {
  const path = fs.realpathSync(FSTAB);
  replaceFile(path, encodePath(text), { mode: fs.statSync(path).mode });
}

/** Keeps the line as a comment, because an administrator may have written it. */
export function disableInFstab(dir: string): void {
  const lines = decodePath(fs.readFileSync(FSTAB)).split('\n');
  const changed = lines.map((line) => (parseFstab(line)[0]?.dir === dir ? `#${line}` : line));
  replaceFstab(changed.join('\n'));
}

async function updateFstab(s: Setup, v: VolumePlan, entry: FstabEntry, options: readonly string[]):
Promise<void> {
  // First, because only fstab has the old name.
  const oldMeta = metaDeviceOf(entry);
  if (s.hasSystemd && oldMeta !== v.meta) await renameDumpUnits(oldMeta, v.meta);

  const lines = decodePath(fs.readFileSync(FSTAB)).split('\n');
  const at = lines.findIndex((line) => isDeepStrictEqual(parseFstab(line), [entry]));
  const line = lines[at] ?? refuse(`the line of ${s.dir} in ${FSTAB} has just changed: check it`);
  lines[at] = changedLine(line, v.data, options);
  replaceFstab(lines.join('\n'));

  if (s.hasSystemd) await systemctl('daemon-reload');
}

function fstabStep(s: Setup, v: VolumePlan, entry: FstabEntry | undefined,
  options: readonly string[]): Step {
  const line = fstabLine(v.data, s.dir, options);
  const lines = [line, ...kitOptionLines(s, entry)].join('\n');
  if (entry !== undefined && line !== fstabLine(entry.source, s.dir, entry.options)) {
    return { name: 'fstab', text: `Update the line in ${FSTAB}\n${lines}`, isDone: false,
      run: () => updateFstab(s, v, entry, options) };
  }
  return { name: 'fstab', text: `Add a line to ${FSTAB}\n${lines}`, isDone: entry !== undefined,
    run: () => { addToFstab(s, line); } };
}

async function hasHelpers({ dir, hasSystemd }: Setup): Promise<boolean> {
  if (!fs.existsSync('/sbin/mount.scoutfs')) return false;
  if (!hasSystemd) return true;

  for (const unit of [supervisorUnitOf(dir), retryUnitOf(dir), setupUnitOf(dir), SHUTDOWN_UNIT]) {
    if (await unitProperty(unit, 'LoadState') === 'not-found') return false;
  }
  return ['/etc', '/usr/lib'].some((top) => fs.existsSync(join(top, UDEV_RULES)));
}

async function mount(s: Setup, v: VolumePlan, options: readonly string[]): Promise<void> {
  const { dir } = s;
  endPendingMkfs(s);
  if (s.hasSystemd) {
    // udev may have seen the devices before its rules were installed.
    identifyAgain([v.meta, v.data].filter(isBlockDevice));
    await systemctl('daemon-reload');
    await unitCommand(await isDeadVolume(dir) ? 'restart' : 'start', mountUnitOf(dir));
  } else {
    await s.host.mount(v.data, dir, options);
  }
  if (mountAt(dir)?.fsid === v.fsid) return;
  refuse(`${dir} does not have this volume; look for a unit that overrides ${FSTAB} with: `
    + `systemctl cat ${shellWord(mountUnitOf(dir))}`);
}

/** Under systemd, the error of the mount is only in the journal. */
async function explainFailure(s: Setup, v: VolumePlan, e: unknown): Promise<never> {
  const advice = await takenPortAdvice(s, v).catch(() => null);
  const { errno, message } = asScoutfsError(e);
  throw advice === null ? e : errnoError(errno, `${message}; ${advice}`);
}

export async function planMount(s: Setup, v: VolumePlan, entry: FstabEntry | undefined,
  isMounted: boolean): Promise<Step[]> {
  const [options, key] = [optionsOf(s, v, entry), keyPathOf(s)];
  const unitFile = s.hasSystemd ? await unitProperty(mountUnitOf(s.dir), 'FragmentPath') : '';
  if (unitFile !== '' && !unitFile.startsWith('/run/systemd/generator')) {
    refuse(`${unitFile} already defines a mount on ${s.dir}: choose another mount point`);
  }
  if (!isMounted && !options.includes('nosyncfs') && !await canMountLoop()) {
    const where = entry === undefined ? '-o nosyncfs' : `the option nosyncfs in ${FSTAB}`;
    refuse('without loop devices, sync(2), syncfs(2) and umount(2) would return before the data ' +
      `is durable: provide them (modprobe loop), or accept that with ${where}`);
  }

  return [
    ...await hasHelpers(s) ? [] : [{ name: 'helpers', isDone: false,
      text: 'Install the mount helpers, systemd units and udev rules',
      run: () => s.host.installHelpers() }],
    ...options.includes(`cluster_key=${key}`) ? [{ name: 'cluster_key', isDone: fs.existsSync(key),
      text: `Create the cluster key ${key}`,
      run: () => useKeyFile(key, 'create', s.io.env.random) }] : [],
    fstabStep(s, v, entry, options),
    await planMountPoint(s),
    { name: 'mount', text: `Mount ${s.dir}`, isDone: isMounted,
      run: () => mount(s, v, options).catch((e: unknown) => explainFailure(s, v, e)) },
  ];
}
