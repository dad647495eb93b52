/**
 * Waits for a metadata device that appears late at boot. systemd knows only the data device.
 *
 * Invariant: a mount that is typed with a wrong path still fails at once.
 */
import * as fs from 'node:fs';
import type { Clock } from '../../env/clock.js';
import { isMultipathPath } from '../../env/device/udev.js';
import { readSafe } from '../../env/os/proc.js';
import { systemctl, unitNameOf } from '../../env/os/systemd.js';
import { FSTAB, metaDeviceOf, parseFstab } from '../../mount/fstab.js';
import { parseOptions, splitOptions } from '../../mount/options.js';
import { errnoError } from '../../observe/errors.js';
import { checkHost } from './mount_volume.js';

const POLL_MS = 500;
/** As systemd's default for devices. */
const WAIT_MS = 90_000;
const BOOT_OPTIONS = ['_netdev', 'nofail'];

const isInMountUnit = (): boolean => /\.mount$/m.test(readSafe('/proc/self/cgroup'));

function isBootMount(path: string, options: string): boolean {
  return isInMountUnit() || splitOptions(options).some((o) => BOOT_OPTIONS.includes(o)) ||
    parseFstab(readSafe(FSTAB)).some((entry) => metaDeviceOf(entry) === path);
}

/** @returns null if the device is ready */
function obstacleOf(path: string): string | null {
  if (!fs.existsSync(path)) return 'does not exist';
  // A link such as wwn-* leads to one path until multipathd has created the map.
  return isMultipathPath(path) ? 'is a single path of a multipath device' : null;
}

/**
 * The device's unit pulls in what creates it. Nothing else would open a LUKS device that has
 * `noauto` in crypttab, or whose disk has appeared after systemd gave up on it.
 */
async function requestDevice(path: string): Promise<void> {
  if (!isInMountUnit() || !path.startsWith('/dev/')) return;
  await systemctl('start', '--no-block', '--job-mode=fail', `${unitNameOf(path)}.device`)
    .catch(() => undefined);
}

/** @throws ENOENT if the device is not ready in time */
export async function waitForMetaDevice(clock: Clock, options: string,
  print: (line: string) => void): Promise<void> {
  const path = parseOptions(options).metadevPath;
  if (path === null || !isBootMount(path, options)) return;
  checkHost();

  let obstacle = obstacleOf(path);
  if (obstacle === null) return;
  print(`waiting for the metadata device: ${path} ${obstacle}`);
  await requestDevice(path);

  // A mount unit has its own timeout.
  const endMs = isInMountUnit() ? Infinity : clock.monotonicMs() + WAIT_MS;
  for (; obstacle !== null; obstacle = obstacleOf(path)) {
    if (clock.monotonicMs() >= endMs) {
      throw errnoError('ENOENT', `${path} ${obstacle}: attach the device, or correct metadev_path`);
    }
    await clock.sleep(POLL_MS);
  }
}
