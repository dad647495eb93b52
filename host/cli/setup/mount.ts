/**
 * The mount of `scoutfs setup`: helpers, cluster key, the line in fstab, and mounting.
 *
 * Invariant: fstab is only appended to. An existing line stays as the administrator has left it.
 */
import * as fs from 'node:fs';
import { dirname, join } from 'node:path';
import { isDeadVolume } from '../../env/fuse/mount.js';
import { isSameDevice } from '../../env/device/writers.js';
import { mountOn } from '../../env/os/mount_table.js';
import { readSafe } from '../../env/os/proc.js';
import { listMounts, mountAt } from '../../env/os/rundir.js';
import { systemctl, unitProperty } from '../../env/os/systemd.js';
import type { FstabEntry } from '../../mount/fstab.js';
import { FSTAB, fstabLine } from '../../mount/fstab.js';
import { parseOptions, splitElement, splitOptions } from '../../mount/options.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { checkNoLiveMount } from '../../tools/liveness.js';
import { withPair } from '../../tools/with_devices.js';
import { shellWord } from '../../util/text.js';
import { mountUnitOf, supervisorUnitOf } from '../mounting/supervision.js';
import { isBlockDevice } from './device_names.js';
import type { Setup, Step } from './plan.js';
import { call, refuse } from './plan.js';
import { unitCommand } from './services.js';
import type { Devices, VolumePlan } from './volume.js';
import { endPendingMkfs, takenPortAdvice } from './volume.js';

const FIXED_OPTIONS = ['metadev_path', 'quorum_slot_nr', 'ro', 'norecovery'];

const nameOf = (option: string): string => splitElement(option).name;
const keyPathOf = (s: Setup): string => join(s.configDir, 'cluster.key');

/** @returns whether the volume is mounted there @throws if anything else is in the way */
export async function checkMountPoint({ dir }: Setup, d: Devices, isListed: boolean):
Promise<boolean> {
  const m = mountAt(dir);
  if (m !== undefined && isSameDevice(m.metaDevice, d.meta) && isListed) {
    return m.connection !== null;
  }
  const other = m ?? listMounts().find((o) => o.alive && isSameDevice(o.metaDevice, d.meta));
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

function optionsOf(s: Setup, v: VolumePlan, entry: FstabEntry | undefined): readonly string[] {
  const given = s.args.values('options').flatMap(splitOptions);
  const fixed = given.find((option) => FIXED_OPTIONS.includes(nameOf(option)));
  if (fixed !== undefined) refuse(`setup cannot use the mount option ${fixed}: omit it`);
  if (entry !== undefined) {
    const lacking = given.filter((option) => !entry.options.includes(option)).join();
    if (lacking !== '') refuse(`${s.dir} is set up without ${lacking}: edit its line in ${FSTAB}`);
    if (!entry.options.map(nameOf).includes('data_wait')) {
      s.warn(`${s.dir} has no data_wait=hard in ${FSTAB}, so signals fail reads of offline files`);
    }
    return entry.options;
  }
  // Without a key, every local user could connect to the server's port.
  const defaults = [`cluster_key=${keyPathOf(s)}`, 'data_wait=hard', 'syncfs', '_netdev', 'nofail',
    'x-systemd.mount-timeout=10min'].filter((o) => !given.map(nameOf).includes(nameOf(o)));
  // By itself, systemd waits only for a source that is a block device.
  const needs = [...isBlockDevice(v.meta) ? [`x-systemd.requires=${v.meta}`] : [],
    ...[v.meta, v.data].filter((path) => !isBlockDevice(path))
      .map((path) => `x-systemd.requires-mounts-for=${dirname(path)}`)];
  const options = [`metadev_path=${v.meta}`, `quorum_slot_nr=${v.slotNr}`, ...defaults,
    ...new Set(needs), ...given];
  parseOptions(options.join());
  return options;
}

async function addToFstab(s: Setup, v: VolumePlan, line: string): Promise<void> {
  const { io } = s;
  // A loopback address does not show which host an existing volume belongs to.
  await withPair(io.env, { path: v.meta, opts: {} }, { path: v.data, opts: {} }, (...devices) =>
    checkNoLiveMount(devices, io.env, (text) => { io.err(text); }));
  endPendingMkfs(s);
  const separator = /[^\n]$/.test(readSafe(FSTAB)) ? '\n' : '';
  fs.appendFileSync(FSTAB, `${separator}${line}\n`, { flush: true });
}

async function mount(s: Setup, v: VolumePlan, options: readonly string[]): Promise<void> {
  const { dir } = s;
  endPendingMkfs(s);
  if (mountOn(dir) === null) fs.mkdirSync(dir, { recursive: true });
  if (s.hasSystemd) {
    await systemctl('daemon-reload');
    await unitCommand(await isDeadVolume(dir) ? 'restart' : 'start', mountUnitOf(dir));
  } else {
    await call(s, 'mount', [v.data, dir], { options: options.join() });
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
  const line = fstabLine(v.data, s.dir, options);
  const unitFile = s.hasSystemd ? await unitProperty(mountUnitOf(s.dir), 'FragmentPath') : '';
  if (unitFile !== '' && !unitFile.startsWith('/run/systemd/generator')) {
    refuse(`${unitFile} already defines a mount on ${s.dir}: choose another mount point`);
  }
  const hasHelpers = fs.existsSync('/sbin/mount.scoutfs') &&
    (!s.hasSystemd || await unitProperty(supervisorUnitOf(s.dir), 'LoadState') !== 'not-found');
  return [
    ...hasHelpers ? [] : [{ name: 'helpers', text: 'Install the mount helpers and systemd units',
      isDone: false, run: () => call(s, 'install-helpers', []) }],
    ...options.includes(`cluster_key=${key}`) ? [{ name: 'cluster_key', isDone: fs.existsSync(key),
      text: `Create the cluster key ${key}`, run: () => call(s, 'keygen', [key]) }] : [],
    { name: 'fstab', text: `Add a line to ${FSTAB}\n${line}`, isDone: entry !== undefined,
      run: () => addToFstab(s, v, line) },
    { name: 'mount', text: `Mount ${s.dir}`, isDone: isMounted,
      run: () => mount(s, v, options).catch((e: unknown) => explainFailure(s, v, e)) },
  ];
}
