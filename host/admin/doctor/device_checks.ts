/**
 * Device checks: whether a volume's devices respond, belong together, are large enough, make writes
 * durable, and have no other users.
 *
 * sysfs has queue attributes for whole disks only, so a partition is checked through its disk.
 */
import { basename } from 'node:path';
import { UNITS } from '../../disk/block.js';
import { RESCAN_ADVICE, RESCAN_COMMANDS, shortDeviceAdvice } from '../../disk/short_device.js';
import type { DeviceProbe } from '../../env/device/probe.js';
import type { SystemFiles } from '../../env/os/system_files.js';
import { presentSlots } from '../../server/quorum/quorum_block.js';
import { reservedMetaBlocks } from '../../server/server.js';
import { bytesText, shellWord } from '../../util/text.js';
import { sizeOf } from './facts.js';
import type { Check, Facts, Finding, VolumeFacts } from './finding.js';
import { note, problem, warning } from './finding.js';
import { rolledBack } from './rollback_check.js';

/** A metadata device smaller than this multiple of the reserve fills up quickly. */
const RESERVE_SHARE = 1.5;
/** With less free space under a sparse image file, writes will soon fail. */
const BACKING_FREE_MIN_BYTES = 1024 ** 3;

function devicesOf(v: VolumeFacts): DeviceProbe[] {
  return v.data === null ? [v.meta] : [v.meta, v.data];
}

function everyDevice(f: Facts, fn: (probe: DeviceProbe, v: VolumeFacts) => Finding[]): Finding[] {
  return f.volumes.flatMap((v) => devicesOf(v).flatMap((probe) => fn(probe, v)));
}

/** The sysfs directory of the whole disk that contains a block device. */
export function diskOf(system: SystemFiles, majMin: string): string {
  const own = `/sys/dev/block/${majMin}`;
  if (system.exists(`${own}/queue`)) return own;
  const parts = system.link(own).split('/');
  return parts.length < 2 ? own : `/sys/block/${parts.at(-2) ?? ''}`;
}

function responds({ path, state, kind }: DeviceProbe): Finding[] {
  switch (state) {
    case 'missing': return [problem('missing', path, 'does not exist',
      'check the path to the device')];
    case 'silent': return [problem('hung', path, 'is not responding: reads and writes block',
      'repair the path to the device; mounts resume when it is back')];
    case 'denied': return [];
    case 'unreadable': return [problem('unreadable', path, kind === 'block' || kind === 'file'
      ? 'cannot be read' : 'is neither a block device nor an image file',
    'see the kernel log: dmesg')];
    case 'read': return [];
  }
}

/** Failures that the kernel reports for the disk or for one of its multipath paths. */
function brokenDisks(system: SystemFiles, path: string, majMin: string): Finding[] {
  if (majMin === '') return [];
  const stateOf = (disk: string): string => system.read(`${disk}/device/state`).trim();
  const isBroken = (state: string): boolean => !['', 'running', 'live'].includes(state);
  const own = `/sys/dev/block/${majMin}`;
  const paths = system.names(`${own}/slaves`).filter((name) =>
    isBroken(stateOf(`/sys/block/${name}`)));
  return [
    ...isBroken(stateOf(own)) ? [problem(`state:${stateOf(own)}`, path,
      `the kernel reports it as ${stateOf(own)}`,
      'repair the path to the device')] : [],
    ...paths.map((name) => warning(`path:${name}`, path, `the path ${name} to it is ${
      stateOf(`/sys/block/${name}`)}`, 'repair it before the next one fails')),
  ];
}

/** The commands that make the kernel read the size of a block device again. */
function rescanCommands(system: SystemFiles, { path, majMin }: DeviceProbe): string {
  const own = `/sys/dev/block/${majMin}`;
  const rescan = (disk: string): string | null =>
    system.exists(`${disk}/device/rescan`) ? `echo 1 > ${disk}/device/rescan` : null;
  if (system.exists(`${own}/loop`)) return `losetup -c ${shellWord(path)}`;

  const paths = system.names(`${own}/slaves`).map((name) => rescan(`/sys/block/${name}`));
  if (system.read(`${own}/dm/uuid`).startsWith('mpath-') && !paths.includes(null)) {
    const map = shellWord(system.read(`${own}/dm/name`).trim());
    return [...paths, `multipathd resize map ${map}`].join('; ');
  }
  return rescan(own) ?? RESCAN_COMMANDS;
}

function badSuper(system: SystemFiles, { meta, data, fault, shortDevice, mounts }: VolumeFacts):
Finding[] {
  if (fault === null) return [];

  const repair = 'unmount everywhere and run scoutfs repair META-DEVICE DATA-DEVICE';
  const short = [meta, data].find((probe) => probe?.path === shortDevice) ?? null;
  if (short === null) {
    return [problem(`bad_super:${meta.path}`, '', fault,
      `specify the metadata device first; if these are the right devices, ${repair}`)];
  }

  const isBlockDevice = short.kind === 'block';
  const advice = shortDeviceAdvice({ isBlockDevice, path: short.path });
  const finding = problem(`short:${short.path}`, '', fault.replace(`; ${advice}`, ''), isBlockDevice
    ? `${RESCAN_ADVICE}: ${rescanCommands(system, short)}`
    : `${advice}; if its end is lost, ${repair}`);
  return [{ ...finding, mount_points: mounts.map(({ mount }) => mount.mountPoint) }];
}

const whole = (f: Facts): boolean => f.volumes.some((v) => v.sb !== null);

const devices: Check = {
  name: 'devices',
  okText: (f) => whole(f) ? 'the devices respond and belong to the same volume' : '',
  find: (f) => [
    ...everyDevice(f, responds),
    ...f.volumes.flatMap((v) => badSuper(f.system, v)),
    ...f.volumes.flatMap(rolledBack),
    ...everyDevice(f, ({ path, majMin }) => brokenDisks(f.system, path, majMin)),
  ],
};

const protection: Check = {
  name: 'write protection',
  okText: (f) => whole(f) ? 'the devices are writable' : '',
  find: (f) => everyDevice(f, ({ path, majMin }, { meta }) =>
    majMin === '' || f.system.read(`/sys/dev/block/${majMin}/ro`).trim() !== '1' ? []
      : [problem('read_only', path,
        `the ${path === meta.path ? 'metadata' : 'data'} device is write-protected`,
        `blockdev --setrw ${shellWord(path)}`)]),
};

/** The number of mounts that the volume has, or will have when every slot is in use. */
function mountsOf(f: Facts, v: VolumeFacts): number {
  const known = f.clusters.map((c) => c.mounts?.length ?? c.here.length);
  return Math.max(1, v.sb === null ? 0 : presentSlots(v.sb.qconf).length,
    v.mounts.length === 0 ? 0 : Math.max(...known));
}

const sizes: Check = {
  name: 'sizes',
  okText: (f) => whole(f) ? 'the metadata device is large enough for all mounts' : '',
  find: (f) => f.volumes.flatMap((v) => {
    const { sb, meta, data } = v;
    if (sb === null) return [];
    const found: Finding[] = [];
    const mounts = mountsOf(f, v);
    const reserve = 2 * reservedMetaBlocks(mounts);
    const sizeOfBlocks = (nr: number): string => bytesText(nr * UNITS.large.bytes);
    if (sb.totalMetaBlocks < reserve * RESERVE_SHARE) {
      const finding = sb.totalMetaBlocks <= reserve ? problem : warning;
      found.push(finding('small_meta', meta.path,
        `of ${sizeOfBlocks(sb.totalMetaBlocks)} of metadata ${
        sizeOfBlocks(reserve)} are reserved for ${mounts} mount${mounts === 1 ? '' : 's'}: new ` +
        'files fail with ENOSPC while much of the device is free',
        'grow the metadata device, then run scoutfs resize-devices -m SIZE'));
    }
    const unused = [
      [meta, sb.totalMetaBlocks * UNITS.large.bytes, 'scoutfs resize-devices -m SIZE'],
      [data, sb.totalDataBlocks * UNITS.small.bytes, 'scoutfs resize-devices -d SIZE']] as const;
    for (const [probe, used, advice] of unused) {
      const left = probe?.state === 'read' ? sizeOf(f.system, probe) - used : 0;
      if (probe !== null && left >= BACKING_FREE_MIN_BYTES) {
        found.push(note('unused', probe.path,
          `${bytesText(left)} past the end of the volume are unused`,
          advice));
      }
    }
    return found;
  }),
};

const below: Check = {
  name: 'image files',
  okText: (f) => f.volumes.some((v) => devicesOf(v).some((d) => d.kind === 'file'))
    ? 'their backing file systems have free space' : '',
  find: (f) => everyDevice(f, (d) => d.unallocatedBytes <= d.belowFreeBytes ||
    d.belowFreeBytes >= BACKING_FREE_MIN_BYTES ? [] : [warning('backing_full', d.path,
      `may still grow by ${bytesText(d.unallocatedBytes)}, and its backing file system has ${
      bytesText(d.belowFreeBytes)} left: writes block when that is full`, 'free space there')]),
};

/** Whether any device is a block device rather than an image file. */
const hasDisks = (f: Facts): boolean =>
  f.volumes.some((v) => devicesOf(v).some((d) => d.kind === 'block'));

const caches: Check = {
  name: 'write caches',
  okText: (f) => hasDisks(f) ? 'the kernel flushes all write caches' : '',
  find: (f) => everyDevice(f, ({ path, majMin }, { sb }) => {
    if (majMin === '') return [];
    const disk = diskOf(f.system, majMin);
    const scsi = `${disk}/device/scsi_disk`;
    const type = f.system.read(`${scsi}/${f.system.names(scsi)[0] ?? ''}/cache_type`).trim();
    if (type.startsWith('write back') &&
      f.system.read(`${disk}/queue/write_cache`).trim() === 'write through') {
      return [problem('unflushed', path,
        'has a write-back cache that the kernel is set not to flush: synced data is lost on ' +
        'power failure', `echo "write back" > ${disk}/queue/write_cache`)];
    }
    const isShared = sb !== null && presentSlots(sb.qconf).length > 1;
    return isShared && f.system.exists(`${disk}/bcache`) ? [problem('bcache', path,
      'is a host-local cache (bcache): other hosts read stale blocks',
      'mount the backing device')] : [];
  }),
};

const schedulers: Check = {
  name: 'schedulers',
  okText: (f) => hasDisks(f) ? 'the I/O schedulers suit the devices' : '',
  find: (f) => everyDevice(f, ({ path, majMin }) => {
    if (majMin === '') return [];
    const queue = `${diskOf(f.system, majMin)}/queue`;
    const isFast = f.system.read(`${queue}/rotational`).trim() === '0';
    return !isFast || !f.system.read(`${queue}/scheduler`).includes('[bfq]') ? []
      : [warning('bfq', path,
        'uses the bfq I/O scheduler, which slows down fast devices considerably',
        `echo none > ${queue}/scheduler`)];
  }),
};

const others: Check = {
  name: 'other users',
  okText: (f) => whole(f) ? 'no other process is writing to the devices' : '',
  find: (f) => [
    ...f.volumes.flatMap(({ writers, mounts }) => writers.map(({ path, writer, program }) =>
      (mounts.length > 0 ? problem : note)(`writer:${program}`, path,
        `${writer} has it open for writing`,
        mounts.length > 0 ? 'stop that process: its writes corrupt the volume' : ''))),
    ...everyDevice(f, ({ path, majMin }) => {
      const [holder] = majMin === '' ? [] : f.system.names(`/sys/dev/block/${majMin}/holders`);
      return holder === undefined ? [] : [warning('component', path,
        `is a component of ${basename(holder)}, which may use other paths to it`,
        `use /dev/${basename(holder)} instead`)];
    }),
  ],
};

export const DEVICE_CHECKS: readonly Check[] =
  [devices, protection, sizes, below, caches, schedulers, others];
