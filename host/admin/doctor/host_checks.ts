/**
 * Host checks: kernel, FUSE, mount helpers, /etc/fstab, fence agent, memory, clock.
 *
 * platform.md lists what each kernel version lacks. Vendors backport features, so a missing
 * feature is only a note, unless the version cannot mount at all.
 */
import { isLocalAddr } from '../../env/host_addr.js';
import { ipv4String } from '../../env/net.js';
import { deviceOf, mountTable } from '../../env/os/mount_table.js';
import type { SystemFiles } from '../../env/os/system_files.js';
import { presentSlots } from '../../server/quorum/quorum_block.js';
import type { FstabEntry } from '../../mount/fstab.js';
import { FSTAB, parseFstab } from '../../mount/fstab.js';
import { STARTING } from '../../super/host_sync.js';
import { bytesText, shellWord } from '../../util/text.js';
import { addrsText, isLoopback } from '../setup/members.js';
import { daemonStatus, deviceFindings, hasFenceAgent } from './fence_devices.js';
import type { Check, Facts, Finding, MountFacts, SetupFacts } from './finding.js';
import { asCause, note, problem, warning } from './finding.js';

/** The first Linux version with each feature, and the effect on earlier versions. */
const FEATURES: readonly [major: number, minor: number, without: string][] = [
  [6, 1, 'O_TMPFILE is not supported'],
  [6, 6, 'files opened read-write use the page cache, and statx returns no birth time'],
  [6, 12, 'idmap=1 has no effect'],
  [6, 16, 'kernel_cache=1 has no effect'],
  [6, 18, 'kernel_inodes_max evicts all unused inodes at once'],
];
const OLDEST: readonly [number, number] = [5, 13];
const LEAST_AVAILABLE_BYTES = 256 * 1024 * 1024;
/** Hosts with time synchronization differ by less than this. */
const CLOCK_MAX_SEC = 10;
const SBIN = '/sbin';

function release(system: SystemFiles): string {
  return system.read('/proc/sys/kernel/osrelease').trim();
}

function isBefore(version: string, [major, minor]: readonly [number, number]): boolean {
  const [a = 0, b = 0] = version.split('.').map((part) => parseInt(part, 10));
  return a < major || (a === major && b < minor);
}

const kernel: Check = {
  name: 'kernel',
  okText: (f) => `Linux ${release(f.system)} has all FUSE features that scoutfs uses`,
  find({ system, mounts }) {
    const version = release(system);
    if (isBefore(version, OLDEST) && mounts.length === 0) {
      return [problem('too_old', '',
        `Linux ${version} is too old to mount unless its vendor has backported FUSE features`,
        `use Linux ${OLDEST.join('.')} or later, preferably 6.18`)];
    }
    const without = FEATURES.filter(([major, minor]) => isBefore(version, [major, minor]));
    return without.length === 0 ? [] : [note('fallbacks', '',
      `Linux ${version} uses fallbacks, unless its ` +
      `vendor has backported FUSE features: ${without.map(([, , what]) => what).join('; ')}`)];
  },
};

const fuse: Check = {
  name: 'fuse',
  okText: () => '/dev/fuse exists, and no FUSE request timeout is set',
  find({ system }) {
    const found: Finding[] = [];
    if (!system.exists('/dev/fuse')) {
      found.push(problem('missing', '/dev/fuse', 'is missing: nothing can be mounted',
        'modprobe fuse, or pass the device to the container'));
    }
    for (const name of ['default_request_timeout', 'max_request_timeout']) {
      const sec = Number(system.read(`/proc/sys/fs/fuse/${name}`));
      if (sec > 0) {
        found.push(warning(name, '',
          `fs.fuse.${name} is ${sec} s: the kernel aborts a mount when a ` +
          'request waits that long for a lock or for offline data',
          `sysctl -w fs.fuse.${name}=0, then mount again`));
      }
    }
    return found;
  },
};

function whyNoCommit(files: MountFacts['files'], call: 'sync' | 'syncfs'): string | undefined {
  return new RegExp(`^${call} no: (.*)`, 'm').exec(files?.get('debug/sync') ?? '')?.[1];
}

export const isSyncStarting = (files: MountFacts['files']): boolean =>
  [whyNoCommit(files, 'sync'), whyNoCommit(files, 'syncfs')].includes(STARTING);

const sync: Check = {
  name: 'sync',
  okText: ({ mounts }) => mounts.some((m) => m.files?.has('debug/sync')) ? 'sync(2) commits' : '',
  find: ({ mounts }) => mounts.flatMap(({ mount, files, stopped }) => {
    const isFuseblk = deviceOf(mount.connection?.minor ?? 0)[0] !== 0;
    if (stopped && isFuseblk) {
      return [problem('blocked', mount.mountPoint,
        'every sync(2) on this host blocks while the daemon is stopped',
        `kill -CONT ${mount.pid}`)];
    }
    if (isSyncStarting(files)) return [];
    const noSync = whyNoCommit(files, 'sync');
    const noSyncfs = whyNoCommit(files, 'syncfs');
    if (noSync !== undefined) {
      return [warning('no_sync', mount.mountPoint,
        `sync(2) does not commit, so a crash after it loses up ` +
        `to 10 s of changes: ${noSync}`, 'provide what is missing (modprobe loop, or pass loop ' +
        'devices to the container) and mount again without nosyncfs; until then use ' +
        'sync -d FILE')];
    }
    return noSyncfs === undefined ? [] : [note('no_syncfs', mount.mountPoint,
      `syncfs(2) and umount(2) do not commit until the volume is mounted again: ${noSyncfs}`)];
  }),
};

function fstabEntries(system: SystemFiles): FstabEntry[] {
  return parseFstab(system.read(FSTAB)).filter((entry) => entry.isScoutfs);
}

/** The interpreter or script that an installed helper runs, if it no longer exists. */
function missingProgram(system: SystemFiles, helper: string): string | undefined {
  const names = /^node='(.*)' program='(.*)'$/m.exec(system.read(helper));
  return names?.slice(1).map((path) => path.replaceAll('\'\\\'\'', '\''))
    .find((path) => !system.exists(path));
}

const helpers: Check = {
  name: 'helpers',
  okText: () => 'the mount(8) and umount(8) helpers are installed and valid',
  find({ system }) {
    const paths = ['mount.scoutfs', 'umount.fuseblk.scoutfs'].map((name) => `${SBIN}/${name}`);
    const missing = paths.filter((path) => !system.exists(path));
    if (missing.length > 0) {
      const text = `not installed: ${missing.join(', ')}; umount(8) returns before the mount ` +
        'has left its cluster, and mount(8) does not know the file system type';
      const finding = fstabEntries(system).length > 0 ? problem : note;
      return [finding('missing', '', text, 'scoutfs install-helpers')];
    }
    return paths.flatMap((path) => {
      const gone = missingProgram(system, path);
      return gone === undefined ? []
        : [problem('program_gone', path, `runs ${gone}, which no longer exists`,
          'scoutfs install-helpers')];
    });
  },
};

/** The volumes in /etc/fstab that should be mounted, and are not. */
export function unmountedEntries(system: SystemFiles): FstabEntry[] {
  const mounted = new Set(mountTable().map((e) => e.dir));
  return fstabEntries(system)
    .filter(({ dir, options }) => !options.includes('noauto') && !mounted.has(dir));
}

export const unmountedDirs = ({ system }: Facts): string[] =>
  unmountedEntries(system).map(({ dir }) => dir);

function unmountedFinding({ lostVolumes = [] }: Facts, dir: string): Finding {
  const lost = lostVolumes.find((volume) => volume.dir === dir);
  if (lost === undefined) {
    return warning('unmounted', dir, 'is in /etc/fstab and not mounted',
      `mount ${dir}, and check why it was not mounted`);
  }

  const cause = lost.devices.length > 1 ? 'the volume is lost' : 'a device is lost or corrupt';
  return problem('lost', dir,
    `${cause}: there is no scoutfs super block on ${lost.devices.join(' and ')}`,
    `if /etc/fstab names the right devices, run scoutfs recover KIT ${shellWord(dir)}; ` +
    'without an archive, see repair.md of the manual');
}

const fstab: Check = {
  name: 'fstab',
  okText: ({ system }) => fstabEntries(system).length === 0 ? ''
    : 'volumes in /etc/fstab are mounted and have _netdev',
  find(f) {
    const unmounted = unmountedDirs(f);
    return fstabEntries(f.system).flatMap(({ dir, options }) => {
      const found: Finding[] = [];
      if (!options.includes('_netdev')) {
        found.push(warning('no_netdev', dir,
          'has no _netdev in /etc/fstab: it is mounted before the network ' +
          'is up, and unmounted after the network is down', 'add _netdev to its options'));
      }
      if (unmounted.includes(dir)) found.push(asCause(unmountedFinding(f, dir)));
      return found;
    });
  },
};

/** Whether a local quorum member's volume has slots on other hosts. */
function hasOtherHosts(f: Facts): boolean {
  return f.volumes.some((v) => v.mounts.some((m) => m.mount.quorumSlotNr !== null) &&
    v.sb !== null && presentSlots(v.sb.qconf).some((s) => !isLocalAddr(s.at.addr)));
}

/** The clusters of `setup` in which this host is a member. Even a sole member has to fence. */
function setupClusters({ setups = [], volumes }: Facts): SetupFacts[] {
  return setups.filter(({ dir, fencing }) => fencing !== undefined && volumes.some((v) =>
    v.mounts.some(({ mount }) => mount.mountPoint === dir && mount.quorumSlotNr !== null) &&
    v.sb !== null && presentSlots(v.sb.qconf).some((s) => !isLoopback(s.at.addr))));
}

export const needsFencing = (f: Facts): boolean =>
  hasOtherHosts(f) || setupClusters(f).length > 0;

/** The members, and the other hosts that have mounted the volume. */
function hostsOf({ volumes }: Facts, { dir, cluster }: SetupFacts): number[] {
  const sb = volumes.find((v) => v.mounts.some(({ mount }) => mount.mountPoint === dir))?.sb;
  const members = (sb == null ? [] : presentSlots(sb.qconf)).map(({ at }) => at.addr);
  return [...new Set([...members, ...cluster?.withoutSlot ?? []])];
}

/** Those that this member's table lacks. A leader fences its own host's mounts without a device. */
export function unlistedHosts(f: Facts, dir: string): number[] {
  return setupClusters(f).filter((s) => s.dir === dir).flatMap((s) => hostsOf(f, s)
    .filter((addr) => s.fencing?.addrs?.includes(addr) === false && !isLocalAddr(addr)));
}

const fenceCommand = (dir: string): string => `scoutfs setup --fence FILE ${shellWord(dir)}`;

export const missingLineAdvice = (dir: string): string =>
  `add the missing lines to the table, and run ${fenceCommand(dir)} on every member`;

function tableFindings(f: Facts, { dir, fencing }: SetupFacts): Finding[] {
  if (fencing?.error != null) {
    return [warning('bad_config', dir,
      `scoutfs-fenced cannot load its configuration: ${fencing.error}`,
      `correct that file, or run ${fenceCommand(dir)}`)];
  }

  const missing = unlistedHosts(f, dir);
  return missing.length === 0 ? [] : [{ ...warning('unlisted', dir,
    'this host cannot fence all hosts: the table of fence devices has no line for ' +
    addrsText(missing), missingLineAdvice(dir)), parties: missing.map(ipv4String) }];
}

/** Any member can become the leader, so every host reports the tests of all members. */
function recordFindings(f: Facts, s: SetupFacts): Finding[] {
  const { dir } = s;
  const records = s.cluster?.records ?? [];
  const found: Finding[] = [];

  const failed = records.filter(({ hosts }) => hosts.length === 0).map(({ member }) => member);
  if (failed.length > 0) {
    found.push(warning('test_failed', dir,
      `the last test of the fence devices has failed on ${addrsText(failed)}`,
      `run scoutfs setup ${shellWord(dir)} there; it repeats the test, and names the cause`));
  }

  const reported = unlistedHosts(f, dir);
  for (const addr of hostsOf(f, s).filter((host) => !reported.includes(host))) {
    const lacking = records.filter(({ hosts }) => hosts.length > 0 && !hosts.includes(addr));
    if (lacking.length === 0) continue;

    found.push(warning('unverified', dir, `a host failure can block the cluster: fencing of ${
      addrsText([addr])} is not verified on ${addrsText(lacking.map(({ member }) => member))}`,
    missingLineAdvice(dir)));
  }
  return found;
}

const agent: Check = {
  name: 'fence agent',
  okText: (f) => (daemonStatus(f.system)?.lines.length ?? 0) > 0
    ? 'scoutfs-fenced is running, and its fence devices have passed their last test'
    : needsFencing(f) ? 'scoutfs-fenced is running'
      : f.mounts.length > 0 ? 'not needed: all quorum slots are on this host' : '',
  find(f) {
    const found = [...setupClusters(f).flatMap((s) => tableFindings(f, s)),
      ...(f.setups ?? []).flatMap((s) => recordFindings(f, s))];
    if (!needsFencing(f) && daemonStatus(f.system) === null) return found;
    if (hasFenceAgent(f.system)) return [...found, ...deviceFindings(f)];

    return [...found, warning('not_running', '',
      'scoutfs-fenced is not running: if another host fails while the leader is on this host, ' +
        'mounts that need its locks will block',
      'write /etc/scoutfs/scoutfs-fenced.conf and run systemctl enable --now scoutfs-fenced')];
  },
};

const memory: Check = {
  name: 'memory',
  okText: () => 'enough memory is available',
  find({ system }) {
    const info = system.read('/proc/meminfo');
    const bytes = (name: string): number =>
      1024 * Number(new RegExp(`^${name}: +(\\d+) kB`, 'm').exec(info)?.[1] ?? NaN);
    const available = bytes('MemAvailable');
    return available >= LEAST_AVAILABLE_BYTES || Number.isNaN(available) ? [] : [warning('low', '',
      `only ${bytesText(available)} of ${bytesText(bytes('MemTotal'))} of memory is available: ` +
        'the OOM killer may kill a mount\'s daemon',
      'free memory, or mount with lower core_memory_mb and kernel_inodes_max')];
  },
};

const clock: Check = {
  name: 'clock',
  okText: ({ volumes }) => volumes.some((v) => v.latestEvent !== null)
    ? 'no member\'s clock is ahead of this host\'s' : '',
  find: ({ volumes, nowSec }) => volumes.flatMap(({ latestEvent, meta }) => {
    const aheadSec = (latestEvent?.sec ?? 0) - nowSec;
    return latestEvent === null || aheadSec <= CLOCK_MAX_SEC ? [] : [warning('ahead', meta.path,
      `quorum slot ${latestEvent.slot} wrote a timestamp ${aheadSec} s in the future: its clock ` +
      'or this host\'s is wrong, and files get wrong timestamps', 'run NTP on all hosts ' +
      '(chrony, systemd-timesyncd)')];
  }),
};

export const HOST_CHECKS: readonly Check[] =
  [kernel, fuse, sync, helpers, fstab, agent, memory, clock];
