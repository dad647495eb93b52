/**
 * The tags of a device, such as its UUID and label, through blkid(8).
 */
import { spawnSync } from 'node:child_process';

/** Reads only this device, and no cache. False if blkid is not installed. */
export function hasTag(device: string, name: string, value: string): boolean {
  return spawnSync('blkid', ['-c', '/dev/null', '-t', `${name}=${value}`, device],
    { stdio: 'ignore' }).status === 0;
}
