/**
 * Checks for `scoutfs setup` that the devices and the targets suit a cluster.
 *
 * Invariant: a device counts as shared only if another host has replied through it. A snapshot or a
 * copied image has the same super block, and a host that mounted it would corrupt the volume.
 */
import * as fs from 'node:fs';
import { BLOCK_LG_SIZE } from '../../core/format.js';
import { BroadcastProbe } from '../../disk/broadcast_probe.js';
import { mountOf, mountTable } from '../../env/os/mount_table.js';
import { forReading, withDevice } from '../../tools/with_devices.js';
import { bytesText } from '../../util/text.js';
import { isBlockDevice } from './device_names.js';
import { usesImages } from './images.js';
import type { Devices, Setup, Step } from './plan.js';
import { futurePath, refuse, waitUntil } from './plan.js';
import { superOf } from './volume.js';

const LOCAL_TYPES = /^(ext[234]|xfs|btrfs|zfs|f2fs|bcachefs|tmpfs|overlay)$/;
/** For the server, and for each mount (docs/space.md). */
const META_SHARE_BYTES = 3 * 2 ** 30;
/** Longer than the pause between two attempts of a host that waits for a quorum. */
const REPLY_WAIT_MS = 75_000;

export const isOnLocalDisk = (path: string): boolean => !isBlockDevice(path) &&
  LOCAL_TYPES.test(mountOf(futurePath(path), mountTable())?.type ?? '');

/** Only a joining host can tell for certain, but by then this one has lost its quorum. */
export function checkShareable(s: Setup, d: Devices): void {
  const local = [d.meta, d.data].find(isOnLocalDisk);
  if (local === undefined) return;

  const text = `${local} is a file on a local disk, but every host of a cluster needs both devices`;
  if (usesImages(s, d)) {
    refuse(`${text}: use shared block devices; see "Clusters" in reference/setup.md of the manual`);
  }
  s.warn(text);
}

export async function checkRoomForMounts(s: Setup, meta: string, mountsNr: number): Promise<void> {
  if (!fs.existsSync(meta)) return;
  const sizeBytes = await withDevice(s.io.env, forReading(meta), async (dev) => {
    const sb = await superOf(dev);
    return sb === null ? dev.sizeBytes : sb.totalMetaBlocks * BLOCK_LG_SIZE;
  });

  const neededBytes = (mountsNr + 1) * META_SHARE_BYTES;
  if (sizeBytes >= neededBytes) return;
  refuse(`${meta} has ${bytesText(sizeBytes)} for metadata, but ${mountsNr} hosts need ${
    bytesText(neededBytes)} to create files: use a larger device, or see "Grow a volume" in `
    + 'space.md of the manual');
}

async function checkShared(s: Setup, { meta, data }: Devices): Promise<void> {
  const { env } = s.io;
  const silent = new Set([meta, data]);
  const probe = async (): Promise<number> => {
    for (const path of silent) {
      const hasReplied = await withDevice(env, { path, opts: {} },
        (dev) => new BroadcastProbe(env, dev).findsMount());
      if (hasReplied) silent.delete(path);
    }
    return silent.size;
  };

  const remedy = 'name the shared devices with --meta and --data';
  if (!await waitUntil(s, REPLY_WAIT_MS, async () => await probe() < 2)) {
    if (s.args.flag('force')) return;
    refuse(`no other host responds through ${meta} or ${data}, so they may be copies: ${remedy}, `
      + 'or if the cluster is stopped, run "scoutfs setup MOUNT-POINT" on a member, or give '
      + '--force if no member is left');
  }

  if (await waitUntil(s, REPLY_WAIT_MS, async () => await probe() === 0)) return;
  refuse(`no other host responds through ${[...silent].join()}, although one does through the `
    + `other device, so it may be a copy: ${remedy}`);
}

export function sharedDevicesStep(s: Setup, d: Devices, isDone: boolean): Step {
  return { name: 'shared', isDone,
    text: `Verify that another host responds through ${d.meta} and ${d.data}`,
    run: () => checkShared(s, d) };
}
