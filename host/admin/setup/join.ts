/**
 * The first steps of `scoutfs setup --join`. After them, the host is set up like any other host of
 * the cluster (host_plan.ts).
 *
 * Invariants
 *   - a join never formats a device: both must have the volume that the file names
 *   - a join replaces no key, so an old file does no harm to a configured host
 *   - the keys are installed before the line in fstab, from which `setup MOUNT-POINT` can continue
 */
import * as fs from 'node:fs';
import { archiveOn } from '../../archiver.js';
import { configuredSlots } from '../../disk/quorum_slots.js';
import { isMetaSuper } from '../../disk/super.js';
import { isLocalAddr } from '../../env/host_addr.js';
import { mountAt } from '../../env/os/rundir.js';
import { readSecretFile } from '../../env/os/secret_file.js';
import { realSystem } from '../../env/os/system_files.js';
import { createFile } from '../../env/os/whole_file.js';
import type { FstabEntry } from '../../mount/fstab.js';
import { metaDeviceOf } from '../../mount/fstab.js';
import { splitElement, splitOptions } from '../../mount/options.js';
import { parseKeys } from '../../net/key/cluster_key.js';
import { asScoutfsError } from '../../observe/errors.js';
import { forReading, withDevice } from '../../tools/with_devices.js';
import { shellWord } from '../../util/text.js';
import { readSetupRecord } from '../health_records.js';
import type { Kit } from '../kit/kit_format.js';
import { decodeKit } from '../kit/kit_format.js';
import { targetEffects } from './archive.js';
import { isMountedAt } from './cluster_mount.js';
import { checkRoomForMounts, sharedDevicesStep } from './cluster_storage.js';
import { installKitStep } from './from_kit.js';
import type { JoinFile } from './join_file.js';
import { addrsOf, addrsText, isLoopback, sourceAddrs } from './members.js';
import type { Devices, Setup, Step } from './plan.js';
import { refuse } from './plan.js';
import { checkSharedDirectories } from './shared_targets.js';
import type { VolumePlan } from './volume.js';
import { superOf } from './volume.js';

const renewalOf = ({ dir }: JoinFile): string =>
  `run "scoutfs setup ${shellWord(dir)}" on a member, and copy its join file again`;

/** The line in fstab, or else the file, supplies what the command line does not. */
export function withJoinDefaults(s: Setup, file: JoinFile, entry: FstabEntry | undefined): Setup {
  if (entry !== undefined && !s.args.flag('meta') && !s.args.flag('data')) return s;

  const given = s.args.values('options').flatMap(splitOptions).map((o) => splitElement(o).name);
  const { meta, data, options } = entry === undefined
    ? { ...file, options: [...file.options, ...file.newerOptions ?? []] }
    : { meta: metaDeviceOf(entry), data: entry.source, options: new Array<string>() };
  const defaults = new Map([['meta', [meta]], ['data', [data]],
    ['options', options.filter((o) => !given.includes(splitElement(o).name))]]);
  const values = (long: string): string[] => [...defaults.get(long) ?? [], ...s.args.values(long)];

  return { ...s, args: { ...s.args, values, value: (long) => values(long).at(-1),
    flag: (long) => defaults.has(long) || s.args.flag(long) } };
}

async function checkSourceAddrs(file: JoinFile, members: readonly number[]): Promise<void> {
  const unlisted = (await sourceAddrs(members)).filter((addr) => !file.hosts.includes(addr));
  if (unlisted.length === 0) return;

  refuse(`this host connects from ${addrsText(unlisted)}, which the cluster cannot fence: add that `
    + `address to its line in the table, run "scoutfs setup --fence FILE ${shellWord(file.dir)}" `
    + 'on every member, and copy the join file again');
}

/** A mistyped member has no host, and only `--members` can correct its quorum slot. */
async function refuseUnlisted(s: Setup, d: Devices, file: JoinFile): Promise<never> {
  const sb = await withDevice(s.io.env, forReading(d.meta), superOf).catch(() => null);
  const members = sb?.hdr.fsid.toString(16) === file.fsid && isMetaSuper(sb)
    ? ` (${addrsText(addrsOf(configuredSlots(sb.qconf.slots)))})` : '';
  const dir = shellWord(file.dir);

  return refuse(`this host has none of the addresses that the cluster can fence (${
    addrsText(file.hosts)}): if it should be one of the members${members}, its address is `
    + 'mistyped, so correct the table, stop the mount on all hosts, and run "scoutfs setup '
    + `--members A,B,C --fence FILE ${dir}" on one member; otherwise add its line to the table. `
    + `Then run "scoutfs setup --fence FILE ${dir}" on the members that have joined, and copy `
    + 'the join file again');
}

/** @throws unless this is a host of the file's cluster, and these are its devices */
export async function checkJoinable(s: Setup, d: Devices, file: JoinFile): Promise<void> {
  if (!file.hosts.some(isLocalAddr)) await refuseUnlisted(s, d, file);

  const remedy = "give this host's names of the shared devices with --meta and --data";
  for (const [kind, path] of [['metadata', d.meta], ['data', d.data]] as const) {
    if (!fs.existsSync(path)) refuse(`${path} does not exist: attach the storage, or ${remedy}`);

    const sb = await withDevice(s.io.env, forReading(path), superOf);
    if (sb?.hdr.fsid.toString(16) !== file.fsid || isMetaSuper(sb) !== (kind === 'metadata')) {
      refuse(`${path} is not the ${kind} device of the join file's volume: ${remedy}, or if the `
        + `volume has been replaced, ${renewalOf(file)}`);
    }
    if (isMetaSuper(sb) && addrsOf(configuredSlots(sb.qconf.slots)).some(isLoopback)) {
      refuse(`${path} has the volume of a single host: complete "scoutfs setup --members A,B,C `
        + 'MOUNT-POINT" on that host first');
    }
  }
}

/** Processes on a host that lacks a target would block on released files. */
async function checkTargets(s: Setup, file: JoinFile, kit: Kit): Promise<void> {
  const absent = kit.files.filter(({ name }) => !fs.existsSync(name));
  const effects = targetEffects(s, new Map(absent.map(({ name, text }) => [name, text])));

  // Reading a marker from tape could wait for a cartridge.
  for (const spec of kit.policy.targets.filter(({ sequential }) => sequential !== true)) {
    const cause = await archiveOn(effects, spec).then(
      (id) => (id !== null && id === (kit.archiveId ?? id) ? null
        : `target ${spec.name} does not have the cluster's archive`),
      (e: unknown) => asScoutfsError(e).message);
    if (cause === null) continue;

    const remedy = spec.kind === 'folder' ? `mount the same storage at ${spec.folder} on every host`
      : `if its keys have changed, ${renewalOf(file)}`;
    refuse(`this host could not read released files: ${cause}; ${remedy}, or give --force to join `
      + 'without this target');
  }
}

async function keyStep(s: Setup, path: string, text: string): Promise<Step> {
  const isDone = fs.existsSync(path);
  const ids = parseKeys('the join file', text).map(({ id }) => id);
  if (isDone && !parseKeys(path, await readSecretFile(path)).some(({ id }) => ids.includes(id))) {
    refuse(`${path} has another cluster key than the join file: delete it if the join file is `
      + `newer, or else run "scoutfs setup ${shellWord(s.dir)}" without --join`);
  }
  return { name: 'cluster_key', text: `Install the cluster key ${path}`, isDone,
    run: () => { createFile(path, text); } };
}

export async function planJoin(s: Setup, v: VolumePlan, entry: FstabEntry | undefined,
  file: JoinFile, keyPath: string): Promise<Step[]> {
  const kit = decodeKit(file.kit, 'the join file');
  const hasJoined = isMountedAt(s.dir) || (entry !== undefined && fs.existsSync(keyPath) &&
    readSetupRecord(realSystem, s.dir)?.fsid === file.fsid);
  if (!hasJoined) {
    await checkSourceAddrs(file, addrsOf(v.cluster ?? []));
    if (v.slotNr === null) await checkRoomForMounts(s, v.meta, (v.cluster?.length ?? 0) + 1);
    if (!s.args.flag('force')) await checkTargets(s, file, kit);
    await checkSharedDirectories(kit.policy, file.directories ?? [], renewalOf(file));
  }

  const install = installKitStep(s, kit);
  return [
    // A local mount that waits for a quorum would itself reply to the test.
    sharedDevicesStep(s, v, hasJoined || mountAt(s.dir) !== undefined),
    await keyStep(s, keyPath, file.clusterKey),
    { ...install, text: install.text.replace('recovery kit', 'archive') },
  ];
}
