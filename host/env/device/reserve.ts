/**
 * Reserves the space of image files, so that a full file system cannot fail their writes.
 *
 * Invariant: an existing image, which may be mounted, is never written.
 */
import * as fs from 'node:fs';
import { errnoError, errnoName } from '../../observe/errors.js';
import { FS_NOCOW_FL, addInodeFlag } from '../os/inode_flags.js';
import { syscall } from '../os/syscalls.js';

const FALLOC_FL_KEEP_SIZE = 1;
const STAT_BLOCK_BYTES = 512;

const fallocate = syscall('int fallocate(int fd, int mode, int64_t offset, int64_t length)');
const posixFallocate = syscall('int posix_fallocate(int fd, int64_t offset, int64_t length)');

/** 0 for a file that does not exist. */
export function allocatedBytes(path: string): number {
  return (fs.statSync(path, { throwIfNoEntry: false })?.blocks ?? 0) * STAT_BLOCK_BYTES;
}

/** Gives an empty file its size. Without fallocate(2), libc writes to every block instead. */
export async function allocateImage(path: string, bytes: number): Promise<void> {
  // Btrfs would need new space for every overwrite. Other file systems reject the flag.
  await addInodeFlag(path, FS_NOCOW_FL).catch(() => undefined);

  const fd = fs.openSync(path, 'r+');
  try {
    const error = await posixFallocate([fd, 0, bytes]);
    if (error !== 0) throw errnoError(errnoName(error));
  } finally {
    fs.closeSync(fd);
  }
}

/** Allocates the holes in the first `bytes` of an image. */
export async function fillHoles(path: string, bytes: number): Promise<void> {
  const fd = fs.openSync(path, 'r+');
  try {
    await fallocate([fd, FALLOC_FL_KEEP_SIZE, 0, bytes]);
    fs.fsyncSync(fd);
  } finally {
    fs.closeSync(fd);
  }
}
