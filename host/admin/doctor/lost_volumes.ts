/**
 * Finds the unmounted volumes of /etc/fstab whose devices no longer hold a volume.
 *
 * Invariant: a volume is lost only if both devices were read. A device that is missing or does not
 * respond may come back intact.
 */
import { hasSuperMagic } from '../../disk/super.js';
import { ProbedDevice, probeDevice } from '../../env/device/probe.js';
import type { FstabEntry } from '../../mount/fstab.js';
import { metaDeviceOf, tagOf } from '../../mount/fstab.js';
import type { LostVolume } from './finding.js';

/** @returns null unless it is lost */
export async function probeLostVolume(entry: FstabEntry, timeoutMs: number):
Promise<LostVolume | null> {
  const probes = await Promise.all([metaDeviceOf(entry), entry.source]
    .map((name) => probeDevice(tagOf(name)?.link ?? name, timeoutMs)));
  if (probes.some(({ state }) => state !== 'read')) return null;

  const devices: string[] = [];
  for (const probe of probes) {
    // A short read proves nothing.
    const hasSuper = await hasSuperMagic(new ProbedDevice(probe, Infinity)).catch(() => true);
    if (!hasSuper) devices.push(probe.path);
  }
  return devices.length === 0 ? null : { dir: entry.dir, devices };
}
