/**
 * Reports a rollback of only one device (disk/rollback_marks.ts).
 *
 * Invariant: commits of a running cluster between the probes of the two devices are no finding.
 */
import type { DeviceRole } from '../../disk/rollback_marks.js';
import { findRollback, rollbackAdvice, rollbackText } from '../../disk/rollback_marks.js';
import { readOfflineSuper } from '../../disk/super.js';
import type { DeviceProbe } from '../../env/device/probe.js';
import { ProbedDevice, probeDevice } from '../../env/device/probe.js';
import type { Finding, VolumeFacts } from './finding.js';
import { problem } from './finding.js';

const deviceOf = (probe: DeviceProbe): ProbedDevice => new ProbedDevice(probe, Infinity);

async function olderOf(meta: DeviceProbe, data: DeviceProbe): Promise<DeviceRole | null> {
  try {
    const { sb } = await readOfflineSuper(deviceOf(meta));
    return (await findRollback(deviceOf(meta), deviceOf(data), sb))?.older ?? null;
  } catch {
    // Other checks report a device that cannot be read.
    return null;
  }
}

export async function probeRollback(meta: DeviceProbe, data: DeviceProbe, timeoutMs: number):
Promise<NonNullable<VolumeFacts['rollback']> | null> {
  const older = await olderOf(meta, data);
  if (older === null) return null;

  // The device that seems older may only have been read first.
  const confirmed = older === 'metadata'
    ? await olderOf(await probeDevice(meta.path, timeoutMs), data)
    : await olderOf(meta, await probeDevice(data.path, timeoutMs));
  if (confirmed !== older) return null;

  const devices = [deviceOf(meta), deviceOf(data)] as const;
  return { cause: rollbackText(older, ...devices), advice: rollbackAdvice(...devices) };
}

export function rolledBack({ meta, rollback = null }: VolumeFacts): Finding[] {
  return rollback === null ? []
    : [problem(`rollback:${meta.path}`, '', rollback.cause, rollback.advice)];
}
