/**
 * Which file a descriptor of the thread behind a request stands for.
 *
 * MOVE_BLOCKS names its source by a descriptor of the caller. What it is open on is in procfs,
 * which asks no file system: a stat through the descriptor could come back to this very process.
 * The caller sits in its ioctl meanwhile, so its thread id is its own. Source: ioctl.md 5.5.
 */
import * as fs from 'node:fs';
import { errnoError } from '../../observe/errors.js';
import { procRoot } from './proc.js';

const O_PATH = 0o10000000;

export interface CallerFile {
  ino: number;
  /** Of the file system, as `major:minor`; null when the mount is not to be found. */
  device: string | null;
}

/** @throws EBADF when it is not open, or only as a path */
export function callerFile(tid: number, fd: number, procDir = procRoot()): CallerFile {
  const info = read(`${procDir}/${tid}/fdinfo/${fd}`);
  const field = (name: string): string =>
    new RegExp(`^${name}:\\s*(\\d+)$`, 'm').exec(info)?.[1] ?? '';
  const ino = Number(field('ino'));
  if (tid === 0 || ino === 0 || (parseInt(field('flags'), 8) & O_PATH) !== 0) {
    throw errnoError('EBADF');
  }
  const mounts = read(`${procDir}/${tid}/mountinfo`);
  const device = new RegExp(`^${field('mnt_id')} \\d+ (\\d+:\\d+) `, 'm').exec(mounts)?.[1];
  return { ino, device: device ?? null };
}

function read(path: string): string {
  try {
    return fs.readFileSync(path, 'utf8');
  } catch {
    return '';
  }
}
