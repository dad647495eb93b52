/**
 * The host's udev, through udevadm(8). On a host without udev, these functions do nothing.
 */
import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';

/** Our rules, below /etc or /usr/lib. */
export const UDEV_RULES = 'udev/rules.d/69-scoutfs.rules';
const TIMEOUT_MS = 30_000;

const hasUdev = (): boolean => fs.existsSync('/run/udev/control');

/** @returns its standard output; empty if it has failed */
function udevadm(...words: string[]): string {
  const { status, stdout } = spawnSync('udevadm', words, { encoding: 'utf8', timeout: TIMEOUT_MS });
  return status === 0 ? stdout : '';
}

/** Applies the installed rules to the present contents of block devices. */
export function identifyAgain(devices: readonly string[]): void {
  if (!hasUdev() || devices.length === 0) return;
  udevadm('control', '--reload');
  udevadm('trigger', '--settle', '--action=change', ...devices.map((d) => fs.realpathSync(d)));
}

/** Whether multipath has claimed the device as one path of a map, which may not exist yet. */
export function isMultipathPath(device: string): boolean {
  return hasUdev() && /^DM_MULTIPATH_DEVICE_PATH=1$/m
    .test(udevadm('info', '--query=property', `--name=${device}`));
}
