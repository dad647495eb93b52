/**
 * Finds the targets that would not protect a site. `setup` and every later change of the policy
 * share these checks.
 *
 * Invariant: `archive policy` accepts what the stored policy has already, so that an upgrade
 * prevents no other change.
 */
import { tmpdir } from 'node:os';
import type { MountedVolume, Policy, Rule, TargetSpec } from '../../archiver.js';
import { conditionText, dumpSettingsOf } from '../../archiver.js';
import { readControl } from '../../env/os/control_access.js';
import { mountOf, mountTable } from '../../env/os/mount_table.js';
import { controlDirOf, listMounts } from '../../env/os/rundir.js';
import { printable } from '../../util/text.js';
import { isOnLocalDisk } from './cluster_storage.js';
import { isBlockDevice } from './device_names.js';
import type { Devices } from './plan.js';
import { futurePath, isInside, refuse } from './plan.js';
import { backingOf, isOnSameDisk } from './same_disk.js';

const TEMPORARY_DIRS = ['/tmp', '/var/tmp'];
const CONTROL_WAIT_MS = 5000;

export const SAME_DISK = { long: 'same-disk',
  description: "Accept that all copies of a file are on the volume's own disk" };

export interface SiteStorage {
  /** Null if the mount does not tell. */
  devices: Devices | null;
  /** The devices are about to be formatted. */
  isNewVolume?: boolean;
  /** Quorum members are on more than one host. */
  isCluster: boolean;
}

export interface TargetFinding {
  text: string;
  /** `setup` refuses every fault, and the other commands only that of a new location. */
  kind: 'warning' | 'fault' | 'newFault';
}

type Directory = Extract<TargetSpec, { kind: 'folder' }>;

const warning = (text: string): TargetFinding => ({ text: printable(text), kind: 'warning' });

export async function storageOf({ ident }: MountedVolume): Promise<SiteStorage> {
  const mount = listMounts().find((each) => each.ident === ident);
  const files = await readControl(controlDirOf(ident), ['debug/members'], CONTROL_WAIT_MS);
  const addresses = files?.get('debug/members')?.match(/\b\d+(?:\.\d+){3}(?=:\d)/g) ?? [];

  return { devices: mount === undefined ? null : { meta: mount.metaDevice, data: mount.dataDevice },
    isCluster: new Set(addresses.filter((address) => !address.startsWith('127.'))).size > 1 };
}

/** Whether a reboot or systemd-tmpfiles can delete it. */
function isTemporary(path: string): boolean {
  return !isBlockDevice(path) && (TEMPORARY_DIRS.some((dir) => isInside(path, dir)) ||
    /^(tmpfs|ramfs)$/.test(mountOf(futurePath(path), mountTable())?.type ?? ''));
}

/** Nobody relies on a volume that is temporary itself. */
function isTrial(device: string): boolean {
  const path = backingOf(device);
  return isTemporary(path) || (!isBlockDevice(path) && isInside(path, tmpdir()));
}

function* deviceFindings({ name, folder }: Directory, { devices, isNewVolume }: SiteStorage,
  isNew: boolean): Generator<TargetFinding> {
  if (devices === null) return;

  const fault = (text: string): TargetFinding =>
    ({ text: printable(text), kind: isNew ? 'newFault' : 'fault' });
  const { meta, data } = devices;
  const inside = [meta, data].find((path) => isInside(path, folder));
  if (inside !== undefined) {
    yield fault(`${inside} is inside the target ${folder}: give the target its own directory`);
  }

  if (isNew && isTemporary(folder) && !isTrial(data)) {
    yield fault(`target ${name}: ${folder} is temporary storage, so released files would be lost: `
      + 'choose a permanent directory');
  }

  if (!isNew && isNewVolume !== true) return;
  const beside = [data, meta].find((device) => isOnSameDisk(folder, device));
  if (beside !== undefined) {
    yield warning(`${folder} is on the same disk as ${beside}, and would be lost with it`);
  }
}

/** The rules whose copies are all in these directories. */
function rulesWithin({ targets, rules }: Policy, folders: readonly string[]): Rule[] {
  const names = targets.filter((spec) => spec.kind === 'folder' && folders.includes(spec.folder))
    .map(({ name }) => name);
  return rules.filter(({ copies }) =>
    copies.length > 0 && copies.every((name) => names.includes(name)));
}

/** Whether the stored policy copies a rule's files only to these directories too. */
function wasWithin(stored: Policy, rule: Rule, folders: readonly string[]): boolean {
  const within = rulesWithin(stored, folders);
  const copying = stored.rules.filter(({ copies }) => copies.length > 0);
  return within.some((was) =>
    within.length === copying.length || conditionText(was) === conditionText(rule));
}

/**
 * Either device counts: without the metadata, the data device is of no use.
 * @param stored the policy that it would replace. Its other directories may hang, and are not read.
 * @throws if the files of a rule would be lost with one disk, unless the volume is only a trial
 */
export function checkSeparateDisk(policy: Policy, stored: Policy | null, { meta, data }: Devices):
void {
  const folders = policy.targets.flatMap((spec) => (spec.kind === 'folder' ? spec.folder : []));
  for (const device of [data, meta]) {
    if (isTrial(device)) continue;

    const beside = folders.filter((folder) => isOnSameDisk(folder, device));
    const rule = rulesWithin(policy, beside)
      .find((each) => stored === null || !wasWithin(stored, each, beside));
    if (rule === undefined) continue;

    refuse(`target ${rule.copies.join(', ')} is on the same disk as ${device}, so one failure `
      + 'would lose files and all their copies: copy them to other storage too, or accept that '
      + 'with --same-disk');
  }
}

/**
 * Call `checkFoldersRespond` first.
 * @param present the targets in force. What cannot be corrected in them is not reported again.
 */
export function targetFindings(targets: readonly TargetSpec[], present: readonly TargetSpec[],
  storage: SiteStorage): TargetFinding[] {
  const findings: TargetFinding[] = [];
  if (targets.length > 0 && targets.every((spec) => dumpSettingsOf(spec) === null)) {
    findings.push(warning('no target receives metadata dumps, so they stay on this host: give one '
      + "a key such as 'dumps: {every: 7d, keep: 2}'"));
  }

  for (const spec of targets) {
    if (spec.kind !== 'folder') continue;

    const was = present.find(({ name }) => name === spec.name);
    const isNew = was?.kind !== 'folder' || was.folder !== spec.folder;
    findings.push(...deviceFindings(spec, storage, isNew));
    if (storage.isCluster && isOnLocalDisk(spec.folder)) {
      findings.push(warning(`target ${spec.name} is on a local disk: every host must mount the `
        + `same shared storage at ${spec.folder}, not a copy; an NFS export from this host fails `
        + 'while the host is down'));
    }
  }
  return findings;
}
