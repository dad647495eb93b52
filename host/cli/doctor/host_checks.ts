/**
 * The host: kernel, FUSE, helpers, /etc/fstab, fencing agent, memory, clock.
 *
 * docs/install.md lists what each kernel lacks. Vendors port features back, so what a
 * version lacks is a note, unless nothing can be mounted at all.
 */
import { isLocalAddr } from '../../env/host_addr.js';
import { mountTable, unescapePath } from '../../env/os/mount_table.js';
import type { SystemFiles } from '../../env/os/system_files.js';
import { presentSlots } from '../../server/quorum/quorum_block.js';
import { splitOptions } from '../../mount/options.js';
import { sizeText } from '../../disk/sizes.js';
import type { Check, Facts, Finding } from './finding.js';
import { note, trouble, warning } from './finding.js';
import { pidPath, procRoot } from '../../env/os/proc.js';

/** The first Linux that has it, and what is noticed before. */
const FEATURES: readonly [major: number, minor: number, without: string][] = [
  [6, 1, 'O_TMPFILE is refused'],
  [6, 6, 'files opened to read and write go through the page cache, without birth times'],
  [6, 16, 'names are not cached, and processes that change one page at a time, some through ' +
    'mappings, can lose a write'],
  [6, 18, 'the kernel keeps inodes that nobody needs until memory is short'],
];
const OLDEST: readonly [number, number] = [5, 13];
const LEAST_AVAILABLE_BYTES = 256 * 1024 * 1024;
/** Clocks of hosts with a time service differ by less. */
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
  well: (f) => `Linux ${release(f.system)} has all that mounts use`,
  find({ system, mounts }) {
    const version = release(system);
    if (isBefore(version, OLDEST) && mounts.length === 0) {
      return [trouble('', `Linux ${version} cannot serve a mount unless its vendor has ported ` +
        'FUSE features back', `use Linux ${OLDEST.join('.')} or later, best 6.18`)];
    }
    const without = FEATURES.filter(([major, minor]) => isBefore(version, [major, minor]));
    return without.length === 0 ? [] : [note('', `Linux ${version}, unless its vendor has ported ` +
      `features back: ${without.map(([, , what]) => what).join('; ')}`)];
  },
};

const fuse: Check = {
  name: 'fuse',
  well: () => '/dev/fuse is there, and requests may wait as long as they have to',
  find({ system }) {
    const found: Finding[] = [];
    if (!system.exists('/dev/fuse')) {
      found.push(trouble('/dev/fuse', 'is missing: nothing can be mounted',
        'modprobe fuse, or give the container the device'));
    }
    for (const name of ['default_request_timeout', 'max_request_timeout']) {
      const sec = Number(system.read(`/proc/sys/fs/fuse/${name}`));
      if (sec > 0) {
        found.push(warning('', `fs.fuse.${name} is ${sec} s: the kernel ends a mount when a ` +
          'request waits that long for a lock or for offline data',
        `sysctl -w fs.fuse.${name}=0, then mount again`));
      }
    }
    return found;
  },
};

interface FstabEntry {
  dir: string;
  options: readonly string[];
}

function fstabEntries(system: SystemFiles): FstabEntry[] {
  return system.read('/etc/fstab').split('\n').flatMap((line) => {
    const [source = '', dir = '', type = '', options = ''] = line.trim().split(/\s+/);
    return source.startsWith('#') || !/^(fuse\.)?scoutfs$/.test(type) ? []
      : [{ dir: unescapePath(dir), options: splitOptions(options) }];
  });
}

/** What a helper of ours starts that is not there any more. */
function goneOf(system: SystemFiles, helper: string): string | undefined {
  const names = /^node='(.*)' program='(.*)'$/m.exec(system.read(helper));
  return names?.slice(1).map((path) => path.replaceAll('\'\\\'\'', '\''))
    .find((path) => !system.exists(path));
}

const helpers: Check = {
  name: 'helpers',
  well: () => 'mount(8) and umount(8) find their helpers, and these their programs',
  find({ system }) {
    const paths = ['mount.scoutfs', 'umount.fuse.scoutfs'].map((name) => `${SBIN}/${name}`);
    const missing = paths.filter((path) => !system.exists(path));
    if (missing.length > 0) {
      const text = `not installed: ${missing.join(', ')}; umount(8) returns before everything ` +
        'is committed, mount(8) does not know the type';
      const say = fstabEntries(system).length > 0 ? trouble : note;
      return [say('', text, 'scoutfs install-helpers')];
    }
    return paths.flatMap((path) => {
      const gone = goneOf(system, path);
      return gone === undefined ? []
        : [trouble(path, `starts ${gone}, which is gone`, 'scoutfs install-helpers')];
    });
  },
};

const fstab: Check = {
  name: 'fstab',
  well: ({ system }) => fstabEntries(system).length === 0 ? ''
    : 'volumes in /etc/fstab are mounted, after the network',
  find({ system }) {
    const mounted = new Set(mountTable().map((e) => e.dir));
    return fstabEntries(system).flatMap(({ dir, options }) => {
      const found: Finding[] = [];
      if (!options.includes('_netdev')) {
        found.push(warning(dir, 'has no _netdev in /etc/fstab: it is mounted before the network ' +
          'is there, and the network goes before it is unmounted', 'add _netdev to its options'));
      }
      if (!options.includes('noauto') && !mounted.has(dir)) {
        found.push(warning(dir, 'is in /etc/fstab and not mounted',
          `mount ${dir}, and see why it was not`));
      }
      return found;
    });
  },
};

/** Whether a daemon that answers fence requests runs here. */
export function hasFenceAgent(system: SystemFiles): boolean {
  return system.names(procRoot()).some((pid) => /^\d+$/.test(pid) &&
    /scoutfs-fenced|scoutfs(\.js)?\0fenced\0/.test(system.read(pidPath(+pid, 'cmdline'))));
}

/** Quorum members here whose cluster has slots of other hosts. */
function hasOtherHosts(f: Facts): boolean {
  return f.volumes.some((v) => v.mounts.some((m) => m.mount.quorumSlotNr !== null) &&
    v.sb !== null && presentSlots(v.sb.qconf).some((s) => !isLocalAddr(s.at.addr)));
}

const agent: Check = {
  name: 'fence agent',
  well: (f) => hasOtherHosts(f) ? 'a daemon answers fence requests'
    : f.mounts.length > 0 ? 'none is needed: all quorum slots are this host\'s' : '',
  find: (f) => !hasOtherHosts(f) || hasFenceAgent(f.system) ? [] : [warning('',
    'no scoutfs-fenced runs here: when another host dies while a mount of this one leads, ' +
    'everybody who needs what it held waits',
    'write /etc/scoutfs/scoutfs-fenced.conf and run scoutfs fenced: systemctl enable --now ' +
    'scoutfs-fenced')],
};

const memory: Check = {
  name: 'memory',
  well: () => 'there is memory left',
  find({ system }) {
    const info = system.read('/proc/meminfo');
    const bytes = (name: string): number =>
      1024 * Number(new RegExp(`^${name}: +(\\d+) kB`, 'm').exec(info)?.[1] ?? NaN);
    const available = bytes('MemAvailable');
    return available >= LEAST_AVAILABLE_BYTES || Number.isNaN(available) ? [] : [warning('',
      `${sizeText(available)} of memory is left of ${sizeText(bytes('MemTotal'))}: the kernel ` +
      'may soon kill a process, which can be the daemon of a mount',
      'end what needs it, or mount with less core_memory_mb and kernel_inodes_max')];
  },
};

const clock: Check = {
  name: 'clock',
  well: ({ volumes }) => volumes.some((v) => v.latestEvent !== null)
    ? 'no member\'s clock is ahead of this host\'s' : '',
  find: ({ volumes, nowSec }) => volumes.flatMap(({ latestEvent, meta }) => {
    const aheadSec = (latestEvent?.sec ?? 0) - nowSec;
    return latestEvent === null || aheadSec <= CLOCK_MAX_SEC ? [] : [warning(meta.path,
      `quorum slot ${latestEvent.slot} wrote a time that lies ${aheadSec} s ahead: its clock ` +
      'or this host\'s is wrong, and files get wrong times', 'run a time service on all hosts ' +
      '(chrony, systemd-timesyncd)')];
  }),
};

export const HOST_CHECKS: readonly Check[] =
  [kernel, fuse, helpers, fstab, agent, memory, clock];
