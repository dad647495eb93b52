/**
 * The devices of volumes: whether they answer, belong together, are large enough, keep what
 * they are given, and are used by nobody else.
 *
 * sysfs knows queues of whole disks only; of a partition the disk it is on is asked.
 */
import { basename } from 'node:path';
import { UNITS } from '../../disk/block.js';
import { sizeText } from '../../disk/sizes.js';
import type { DeviceLook } from '../../env/device/probe.js';
import type { SystemFiles } from '../../env/os/system_files.js';
import { presentSlots } from '../../server/quorum/quorum_block.js';
import { reservedMetaBlocks } from '../../server/server.js';
import { sizeOf } from './facts.js';
import type { Check, Facts, Finding, VolumeLook } from './finding.js';
import { note, trouble, warning } from './finding.js';

/** Of metadata, in parts of what is never given out: below it is soon full. */
const RESERVE_SHARE = 1.5;
/** Less below an image file that may still grow, and writes fail soon. */
const BELOW_LEAST_BYTES = 1024 ** 3;

function devicesOf(v: VolumeLook): DeviceLook[] {
  return v.data === null ? [v.meta] : [v.meta, v.data];
}

function everyDevice(f: Facts, fn: (look: DeviceLook, v: VolumeLook) => Finding[]): Finding[] {
  return f.volumes.flatMap((v) => devicesOf(v).flatMap((look) => fn(look, v)));
}

/** The folder in sysfs of the disk that a block device is, or is a part of. */
export function diskOf(system: SystemFiles, majMin: string): string {
  const own = `/sys/dev/block/${majMin}`;
  if (system.exists(`${own}/queue`)) return own;
  const parts = system.link(own).split('/');
  return parts.length < 2 ? own : `/sys/block/${parts.at(-2) ?? ''}`;
}

function answers({ path, state, kind }: DeviceLook): Finding[] {
  switch (state) {
    case 'missing': return [trouble(path, 'is not there', 'see why the path to it is gone')];
    case 'silent': return [trouble(path, 'does not answer: whoever reads or writes it waits',
      'repair the path to the device; mounts go on when it is back')];
    case 'denied': return [];
    case 'unreadable': return [trouble(path, kind === 'block' || kind === 'file'
      ? 'cannot be read' : 'is neither a block device nor an image file',
    'see the kernel\'s log: dmesg')];
    case 'read': return [];
  }
}

/** What the kernel has given up: the disk, or one of the paths that lead to it. */
function brokenDisks(system: SystemFiles, path: string, majMin: string): Finding[] {
  if (majMin === '') return [];
  const stateOf = (disk: string): string => system.read(`${disk}/device/state`).trim();
  const isBroken = (state: string): boolean => !['', 'running', 'live'].includes(state);
  const own = `/sys/dev/block/${majMin}`;
  const paths = system.names(`${own}/slaves`).filter((name) =>
    isBroken(stateOf(`/sys/block/${name}`)));
  return [
    ...isBroken(stateOf(own)) ? [trouble(path, `the kernel says that it is ${stateOf(own)}`,
      'repair the path to the device')] : [],
    ...paths.map((name) => warning(path, `the path ${name} to it is ${
      stateOf(`/sys/block/${name}`)}`, 'repair it before the next one fails')),
  ];
}

const whole = (f: Facts): boolean => f.volumes.some((v) => v.sb !== null);

const devices: Check = {
  name: 'devices',
  well: (f) => whole(f) ? 'they answer and belong together' : '',
  find: (f) => [
    ...everyDevice(f, answers),
    ...f.volumes.flatMap(({ fault }) => fault === null ? [] : [trouble('', fault,
      'name the metadata device first; if these are the right devices, unmount everywhere and ' +
      'run scoutfs check')]),
    ...everyDevice(f, ({ path, majMin }) => brokenDisks(f.system, path, majMin)),
  ],
};

const protection: Check = {
  name: 'write protection',
  well: (f) => whole(f) ? 'there is none' : '',
  find: (f) => everyDevice(f, ({ path, majMin }, { meta }) =>
    majMin === '' || f.system.read(`/sys/dev/block/${majMin}/ro`).trim() !== '1' ? []
      : [trouble(path, `the ${path === meta.path ? 'metadata' : 'data'} device is write-protected`,
        `blockdev --setrw ${path}`)]),
};

/** Mounts that the volume has, or will have when every slot is used. */
function mountsOf(f: Facts, v: VolumeLook): number {
  const known = f.clusters.map((c) => c.mounts?.length ?? c.here.length);
  return Math.max(1, v.sb === null ? 0 : presentSlots(v.sb.qconf).length,
    v.mounts.length === 0 ? 0 : Math.max(...known));
}

const sizes: Check = {
  name: 'sizes',
  well: (f) => whole(f) ? 'the metadata device is large enough for all mounts' : '',
  find: (f) => f.volumes.flatMap((v) => {
    const { sb, meta, data } = v;
    if (sb === null) return [];
    const found: Finding[] = [];
    const mounts = mountsOf(f, v);
    const reserve = 2 * reservedMetaBlocks(mounts);
    const sizeOfBlocks = (nr: number): string => sizeText(nr * UNITS.large.bytes);
    if (sb.totalMetaBlocks < reserve * RESERVE_SHARE) {
      const say = sb.totalMetaBlocks <= reserve ? trouble : warning;
      found.push(say(meta.path, `of ${sizeOfBlocks(sb.totalMetaBlocks)} of metadata ${
        sizeOfBlocks(reserve)} are kept back for ${mounts} mount${mounts === 1 ? '' : 's'}: new ` +
        'files are refused while much of it is free',
      'make the metadata device larger, then scoutfs resize-devices -m SIZE'));
    }
    const unused = [
      [meta, sb.totalMetaBlocks * UNITS.large.bytes, 'm'],
      [data, sb.totalDataBlocks * UNITS.small.bytes, 'd']] as const;
    for (const [look, used, option] of unused) {
      const left = look?.state === 'read' ? sizeOf(f.system, look) - used : 0;
      if (look !== null && left >= BELOW_LEAST_BYTES) {
        found.push(note(look.path, `${sizeText(left)} behind the volume are not used`,
          `scoutfs resize-devices -${option} SIZE`));
      }
    }
    return found;
  }),
};

const below: Check = {
  name: 'image files',
  well: (f) => f.volumes.some((v) => devicesOf(v).some((d) => d.kind === 'file'))
    ? 'the file systems below them have room' : '',
  find: (f) => everyDevice(f, (d) => d.unallocatedBytes <= d.belowFreeBytes ||
    d.belowFreeBytes >= BELOW_LEAST_BYTES ? [] : [warning(d.path, `may still grow by ${
      sizeText(d.unallocatedBytes)}, and the file system that it lies on has ${
      sizeText(d.belowFreeBytes)} left: then all writes wait`, 'make room there')]),
};

/** Whether there are block devices and not only images. */
const hasDisks = (f: Facts): boolean =>
  f.volumes.some((v) => devicesOf(v).some((d) => d.kind === 'block'));

const caches: Check = {
  name: 'write caches',
  well: (f) => hasDisks(f) ? 'the kernel flushes them' : '',
  find: (f) => everyDevice(f, ({ path, majMin }, { sb }) => {
    if (majMin === '') return [];
    const disk = diskOf(f.system, majMin);
    const scsi = `${disk}/device/scsi_disk`;
    const type = f.system.read(`${scsi}/${f.system.names(scsi)[0] ?? ''}/cache_type`).trim();
    if (type.startsWith('write back') &&
      f.system.read(`${disk}/queue/write_cache`).trim() === 'write through') {
      return [trouble(path, 'has a write cache that the kernel was told not to flush: what was ' +
        'synced is lost when power fails', `echo "write back" > ${disk}/queue/write_cache`)];
    }
    const isShared = sb !== null && presentSlots(sb.qconf).length > 1;
    return isShared && f.system.exists(`${disk}/bcache`) ? [trouble(path, 'is a cache of this ' +
      'host before the device: other hosts see old blocks', 'mount the device below it')] : [];
  }),
};

const schedulers: Check = {
  name: 'schedulers',
  well: (f) => hasDisks(f) ? 'they suit the devices' : '',
  find: (f) => everyDevice(f, ({ path, majMin }) => {
    if (majMin === '') return [];
    const queue = `${diskOf(f.system, majMin)}/queue`;
    const isFast = f.system.read(`${queue}/rotational`).trim() === '0';
    return !isFast || !f.system.read(`${queue}/scheduler`).includes('[bfq]') ? []
      : [warning(path, 'has the scheduler bfq, which costs a fast device much of its speed',
        `echo none > ${queue}/scheduler`)];
  }),
};

const others: Check = {
  name: 'other users',
  well: (f) => whole(f) ? 'nobody else has the devices' : '',
  find: (f) => [
    ...f.volumes.flatMap(({ writers, mounts }) => writers.map(({ path, who }) =>
      (mounts.length > 0 ? trouble : note)(path, `${who} has it open for writing`,
        mounts.length > 0 ? 'end it: what it writes there destroys the volume' : ''))),
    ...everyDevice(f, ({ path, majMin }) => {
      const [holder] = majMin === '' ? [] : f.system.names(`/sys/dev/block/${majMin}/holders`);
      return holder === undefined ? [] : [warning(path, `is a part of ${basename(holder)}, which ` +
        'may use other paths to it', `use /dev/${basename(holder)} instead`)];
    }),
  ],
};

export const DEVICE_CHECKS: readonly Check[] =
  [devices, protection, sizes, below, caches, schedulers, others];
