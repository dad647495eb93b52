/**
 * Keeps a copy of a metadata device from being mounted on a data device that its original is
 * using. Both would allocate the same data blocks. That includes `ro`, which a remount can end.
 *
 * Invariant: a mount is refused only on present evidence of another mount that has the same data
 * device and another metadata device.
 */
import { BroadcastProbe } from '../disk/broadcast_probe.js';
import type { Device } from '../env/device.js';
import { isSameDevice, mayBeSameDevice, onlyReads } from '../env/device/writers.js';
import type { Env } from '../env/env.js';
import { listMounts } from '../env/os/rundir.js';
import { ScoutfsError } from '../observe/errors.js';

export const DATA_IN_USE = 'DATA_IN_USE';

interface Devices {
  metaDevice: Device;
  dataDevice: Device;
}

/** @throws DATA_IN_USE (EBUSY) */
export function checkLocalDataOwner(vol: Devices): void {
  const other = listMounts().find((m) => m.alive &&
    isSameDevice(m.dataDevice, vol.dataDevice.path) &&
    !mayBeSameDevice(m.metaDevice, vol.metaDevice.path) && !onlyReads(m.pid, m.dataDevice));
  if (other !== undefined) throw refusal(vol, `the mount at ${other.mountPoint}`);
}

/**
 * Looks for such a mount on all hosts, which takes seconds.
 * @param metaProbe another probe of the metadata device, which has to end before ours
 * @throws DATA_IN_USE (EBUSY), EAGAIN, EIO, or what `metaProbe` rejects with
 */
export async function probeDataOwner(env: Env, vol: Devices, metaProbe?: Promise<void>):
Promise<void> {
  // A volume must mount while its data device refuses writes. A displaced probe proves nothing.
  const isDataMounted = (): Promise<boolean> =>
    new BroadcastProbe(env, vol.dataDevice).findsMount().catch((e: unknown) => {
      if (e instanceof ScoutfsError && e.errno === 'EAGAIN') throw e;
      return false;
    });
  const isMetaMounted = (): Promise<boolean> =>
    new BroadcastProbe(env, vol.metaDevice).findsMount();

  const [hasAnswered] = await Promise.all([isDataMounted(), metaProbe]);
  if (!hasAnswered || await isMetaMounted()) return;

  // The mount that answered may have ended since, and another may have started.
  if (!await isDataMounted() || await isMetaMounted()) return;
  throw refusal(vol, 'a mount elsewhere');
}

function refusal({ metaDevice, dataDevice }: Devices, user: string): ScoutfsError {
  return new ScoutfsError(DATA_IN_USE, 'EBUSY', {
    message: `${dataDevice.path}: ${user} uses it with another metadata device than ${
      metaDevice.path}, so one is a copy (a snapshot?); mount the copy only with norecovery, ` +
      'or copy the data device too',
  });
}
