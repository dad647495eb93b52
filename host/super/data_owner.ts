/**
 * Keeps a copy of a metadata device from being mounted on a data device that its original is
 * using. Both would allocate the same data blocks. That includes `ro`, which a remount can end.
 *
 * Invariant: a mount is refused only on present evidence of another mount that has the same data
 * device and another metadata device.
 */
import { newBlock } from '../disk/block.js';
import { PROBE_OFFSET, PROBE_POLL_MS, isProbe, probeBlock } from '../disk/probe_block.js';
import type { Device } from '../env/device.js';
import { isSameDevice, mayBeSameDevice, onlyReads } from '../env/device/writers.js';
import type { Env } from '../env/env.js';
import { listMounts } from '../env/os/rundir.js';
import { ScoutfsError } from '../observe/errors.js';

export const DATA_IN_USE = 'DATA_IN_USE';
const REPLY_WAIT_MS = 4 * PROBE_POLL_MS;
const CHECK_MS = 250;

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
 * @throws DATA_IN_USE (EBUSY), or what `metaProbe` rejects with
 */
export async function probeDataOwner(env: Env, vol: Devices, metaProbe: Promise<void>):
Promise<void> {
  const [onData] = await Promise.all([probe(env, vol.dataDevice), metaProbe]);
  if (onData !== 'answered' || await probe(env, vol.metaDevice) !== 'silent') return;

  // The mount that answered may have ended since.
  if (await probe(env, vol.dataDevice) === 'answered') throw refusal(vol, 'a mount elsewhere');
}

/** Asks all mounts of a device. The next mount erases a probe that stays. */
async function probe(env: Env, device: Device): Promise<'answered' | 'silent' | 'unknown'> {
  const sent = probeBlock(env.random.u64());
  const found = newBlock('small');
  try {
    await device.write(PROBE_OFFSET, sent);
    for (let waitedMs = 0; waitedMs < REPLY_WAIT_MS; waitedMs += CHECK_MS) {
      await env.clock.sleep(CHECK_MS);
      await device.read(PROBE_OFFSET, found);
      if (!isProbe(found)) return 'answered';
    }
  } catch {
    // A volume must mount while its data device refuses writes.
    return 'unknown';
  }
  return Buffer.compare(found, sent) === 0 ? 'silent' : 'unknown';
}

function refusal({ metaDevice, dataDevice }: Devices, user: string): ScoutfsError {
  return new ScoutfsError(DATA_IN_USE, 'EBUSY', {
    message: `${dataDevice.path}: ${user} uses it with another metadata device than ${
      metaDevice.path}, so one is a copy (a snapshot?); mount the copy only with norecovery, ` +
      'or copy the data device too',
  });
}
