/**
 * The plan of `scoutfs setup` for one host, alone or in a cluster.
 *
 *   first host   a complete single host -> fencing -> join file -> unmount, new members -> mount
 *   other hosts  keys from the join file (join.ts) -> fencing -> fstab -> mount -> services
 *
 * Invariants
 *   - everything that can be refused is refused before the first host gives up its quorum
 *   - a member's fencing daemon runs before the member can mount, also at boot
 *   - a cluster gets a new key only while no host uses the volume
 *
 * Decision: docs/decisions/0055-a-cluster-grows-from-one-host.md.
 */
import * as fs from 'node:fs';
import { slotAdvice } from '../../disk/advice.js';
import type { SlotConfig } from '../../disk/quorum_slots.js';
import { readOfflineSuper } from '../../disk/super.js';
import { isLocalAddr } from '../../env/host_addr.js';
import { readSafe } from '../../env/os/proc.js';
import type { FstabEntry } from '../../mount/fstab.js';
import { FSTAB, optionOf, parseFstab } from '../../mount/fstab.js';
import { keyFileOf } from '../../mount/options.js';
import { asScoutfsError } from '../../observe/errors.js';
import { checkNotInUse } from '../../disk/in_use.js';
import { forReading, withDevice } from '../../tools/with_devices.js';
import { shellWord } from '../../util/text.js';
import { checkFoldersRespond } from '../archive/hung_folders.js';
import { admissionSteps } from './admission.js';
import { whyBlocked } from './cluster_blocked.js';
import { checkNotBusy, membersStep, startMount } from './cluster_mount.js';
import { checkRoomForMounts, checkShareable } from './cluster_storage.js';
import { fenceRecordStep } from './cluster_summary.js';
import type { FencingPlan } from './fencing.js';
import { planFencing } from './fencing.js';
import { checkJoinable, planJoin, withJoinDefaults } from './join.js';
import type { JoinFile } from './join_file.js';
import { currentKit, joinFileStep, withKeysCheck } from './join_source.js';
import {
  addrsOf, addrsText, checkIsMember, givenMembers, isLoopback, joinPathOf, slotsFor,
} from './members.js';
import { checkMountPoint, keyPathOf, optionsOf, planMount } from './mount.js';
import { planOtherHostCheck } from './other_host.js';
import type { Setup, Step } from './plan.js';
import { checkOutside, policyPathOf, refuse } from './plan.js';
import { DUMP_DIR, planServices } from './services.js';
import { planArchiveOrChange } from './site_change.js';
import { storedArchive } from './stored_archive.js';
import { planUpdatedb } from './updatedb.js';
import { targetFindings } from './target_checks.js';
import type { VolumePlan } from './volume.js';
import { chooseDevices, planVolume } from './volume.js';

/** These need no mount, and a later `setup MOUNT-POINT` would come too late or lack an option. */
const EARLY_SERVICES = ['mount_retry', 'doctor_timer', 'notify'];

export interface HostPlan {
  steps: Step[];
  volume: VolumePlan;
  /** Once the steps have run. */
  isCluster: boolean;
  /** Null unless this host is a member. */
  fencing: FencingPlan | null;
  /** The steps set this if they leave the mount waiting for other hosts. */
  mount: { isWaiting: boolean };
  /** Why an access to the volume would block. The plan then has only the fencing steps. */
  blocked?: string;
}

/** The host before the first step. */
interface Host {
  s: Setup;
  v: VolumePlan;
  entry: FstabEntry | undefined;
  isMounted: boolean;
  join: JoinFile | null;
}

function requireSystemd({ hasSystemd }: Setup): void {
  if (hasSystemd) return;
  refuse('systemd is not running, and setup needs it for the fencing daemon and the mount of a '
    + 'cluster: see "Without setup" in reference/cluster-network.md of the manual');
}

function clusterKeyOf({ s, v, entry }: Host): string {
  return keyFileOf(optionOf({ options: optionsOf(s, v, entry) }, 'cluster_key')) ??
    refuse(`${s.dir} has no cluster key file, which setup requires in a cluster: unmount it `
      + `everywhere, and set cluster_key=${keyPathOf(s)} in its line in ${FSTAB}`);
}

function mountSteps({ s, v }: Host, isDone: boolean, after: readonly Step[]):
Pick<HostPlan, 'steps' | 'mount'> {
  const mount = { isWaiting: false };
  return { mount, steps: [
    { name: 'mount', text: `Mount ${s.dir} as soon as it has a quorum`, isDone,
      run: async () => { mount.isWaiting = !await startMount(s, v); } },
    ...after.map((step) => ({ ...step, isDeferred: () => mount.isWaiting })),
  ] };
}

async function singleHostSteps({ s, v, entry, isMounted }: Host): Promise<Step[]> {
  const checks = isMounted ? [] : planOtherHostCheck(s, v, entry);
  const mount = await planMount(s, v, entry, isMounted);
  const { beforeVolume, afterMount } = await planArchiveOrChange(s, v, isMounted);
  const services = await planServices(s, v);
  // In these two cases, earlier steps create or install the keys.
  const hasKeys = v.isNew || s.args.flag('from-kit');

  return [...checks, ...beforeVolume, ...v.steps, ...planUpdatedb(s), ...mount, ...afterMount,
    ...hasKeys ? services : await withKeysCheck(s, services)];
}

async function planGrowth(host: Host, members: readonly number[]): Promise<HostPlan> {
  const { s, v, isMounted } = host;
  const keyPath = clusterKeyOf(host);
  await checkRoomForMounts(s, v.meta, members.length);
  checkNotBusy(s);

  const single = await singleHostSteps(host);
  const stored = isMounted ? await storedArchive(s) : null;
  if (stored !== null) {
    const { policy } = await currentKit(s);
    await checkFoldersRespond(policy);
    const findings =
      targetFindings(policy.targets, policy.targets, { devices: v, isCluster: true });
    for (const { text } of findings) s.warn(text);
  }

  const fencing = await planFencing(s, { members, join: null, changingFsid: v.fsid });
  requireSystemd(s);

  const restart: Step = { name: 'services', text: 'Start the services again', isDone: false,
    run: async () => {
      for (const step of await planServices(s, v)) {
        if (!step.isDone && !EARLY_SERVICES.includes(step.name)) await step.run();
      }
    } };
  const { steps, mount } = mountSteps(host, false, [restart]);
  return { volume: v, isCluster: true, fencing, mount, steps: [...single, ...fencing.steps,
    await fenceRecordStep(s, members.find(isLocalAddr) ?? 0, fencing, stored !== null),
    await joinFileStep(s, v, keyPath, fencing), membersStep(s, v, members), ...steps] };
}

/** Only `recover` leaves a cluster of which no host has the key. It installs the policy. */
async function checkMayCreateKey({ s, v }: Host, keyPath: string): Promise<void> {
  const isUnused = await withDevice(s.io.env, forReading(v.meta), async (meta) =>
    checkNotInUse(meta, (await readOfflineSuper(meta)).sb).then(() => true, () => false));
  if (isUnused && s.args.flag('members') && fs.existsSync(policyPathOf(s))) return;

  refuse(`${v.meta} has the volume of a cluster, and this host lacks its key ${keyPath}: copy the `
    + 'join file from a member, and run "scoutfs setup --join FILE"');
}

async function checkMembersChange({ s, v, isMounted }: Host, slots: readonly SlotConfig[],
  members: readonly number[]): Promise<void> {
  if (isMounted) {
    refuse(`the members of ${s.dir} are ${addrsText(addrsOf(slots))}: to change them, unmount it `
      + 'on all hosts first; a host that is not a member can join at any time');
  }
  await checkRoomForMounts(s, v.meta, members.length);
}

async function archiveSteps({ s, v, isMounted }: Host): Promise<Step[]> {
  const { beforeVolume, afterMount } = await planArchiveOrChange(s, v, isMounted);
  if (!isMounted && afterMount.some(({ name, isDone }) => name === 'policy' && !isDone)) {
    refuse(`the cluster must be running to get an archive: run "mount ${shellWord(s.dir)}" first`);
  }
  return [...beforeVolume, ...afterMount];
}

/** @param given the members that the cluster should have, if not those of its `slots` */
async function planClusterHost(found: Host, slots: readonly SlotConfig[],
  given: readonly number[] | null): Promise<HostPlan> {
  const { s, entry, isMounted, join } = found;
  const members = given ?? addrsOf(slots);
  const own = given === null ? slots.find(({ nr }) => nr === found.v.slotNr)
    : slotsFor(given, slots, found.v.slotNr).find(({ addr }) => isLocalAddr(addr));
  const v = { ...found.v, slotNr: own?.nr ?? null };
  const host = { ...found, v };
  const isCluster = !members.every(isLoopback);

  const keyPath = clusterKeyOf(host);
  if (join === null && !fs.existsSync(keyPath)) await checkMayCreateKey(host, keyPath);
  if (given !== null) await checkMembersChange(host, slots, given);
  const advice = slotAdvice(members.length);
  if (advice !== null) s.warn(advice);

  const blocked = isMounted ? await whyBlocked(s) : null;
  if (blocked !== null) {
    requireSystemd(s);
    const repair = own === undefined || !isCluster ? null
      : await planFencing(s, { members, join, changingFsid: null });
    return { volume: v, isCluster, fencing: repair, mount: { isWaiting: false }, blocked,
      steps: repair?.steps ?? [] };
  }

  const joining = join === null ? [] : await planJoin(s, v, entry, join, keyPath);
  const local = await planMount(s, v, entry, isMounted);
  const named = (...names: string[]): Step[] => local.filter(({ name }) => names.includes(name));
  const archive = join === null ? await archiveSteps(host) : [];
  const fencing = own === undefined || !isCluster ? null
    : await planFencing(s, { members, join, changingFsid: given === null ? null : v.fsid });
  requireSystemd(s);

  const services = await planServices(s, v);
  const before = [...joining, ...named('helpers'), ...join === null ? named('cluster_key') : [],
    ...fencing?.steps ?? [], ...given === null ? [] : [membersStep(s, v, given)],
    ...planUpdatedb(s), ...named('fstab', 'mount_point'),
    ...services.filter(({ name }) => EARLY_SERVICES.includes(name))];
  const admission = own === undefined ? await admissionSteps(s, members, isMounted) : [];
  const after = [...admission, ...archive,
    ...await withKeysCheck(s, services.filter((step) => !before.includes(step)))];

  if (own !== undefined && fencing !== null) {
    const isReadable = isMounted && await storedArchive(s) !== null;
    after.splice(archive.length, 0, await fenceRecordStep(s, own.addr, fencing, isReadable));

    const joinFile = await joinFileStep(s, v, keyPath, fencing);
    const hasPolicy = [policyPathOf(s), joinPathOf(s)].some((path) => fs.existsSync(path));
    if (!isMounted && hasPolicy && join === null) {
      // A missing key of a target must not prevent the mount.
      const warn = (e: unknown): void => {
        s.warn(`the join file was not renewed: ${asScoutfsError(e).message}`);
      };
      before.push({ ...joinFile, run: () => Promise.resolve(joinFile.run()).catch(warn) });
    }
    after.push({ ...joinFile, text: `${joinFile.text} from the stored policy`,
      isDone: joinFile.isDone && archive.every(({ isDone }) => isDone) });
  }

  const { steps, mount } = mountSteps(host, isMounted, after);
  return { volume: v, isCluster, fencing, mount, steps: [...before, ...steps] };
}

export async function planHost(request: Setup, join: JoinFile | null): Promise<HostPlan> {
  const fstab = parseFstab(readSafe(FSTAB));
  const entry = fstab.find((e) => e.dir === request.dir);
  const s = join === null ? request : withJoinDefaults(request, join, entry);
  const members = givenMembers(s.args);
  const wantsCluster = members !== null && !members.some(isLoopback);
  if (members !== null) checkIsMember(members);

  const devices = chooseDevices(s, fstab);
  if (join !== null) await checkJoinable(s, devices, join);
  if (wantsCluster) checkShareable(s, devices);
  const isMounted = await checkMountPoint(s, devices, entry !== undefined);
  for (const path of [s.configDir, DUMP_DIR]) checkOutside(s, 'the directory', path);

  const v = await planVolume(s, devices, fstab);
  const host = { s, v, entry, isMounted, join };
  if (s.args.flag('fence') && !wantsCluster && (v.cluster === undefined || v.slotNr === null)) {
    refuse('only the members of a cluster fence other hosts: omit --fence, or give --members');
  }

  if (v.cluster !== undefined) {
    const present = addrsOf(v.cluster);
    const isSame = members?.length === present.length && members.every((a) => present.includes(a));
    return planClusterHost(host, v.cluster, isSame ? null : members);
  }
  if (wantsCluster) return planGrowth(host, members);
  return { volume: v, isCluster: false, fencing: null, mount: { isWaiting: false },
    steps: await singleHostSteps(host) };
}
