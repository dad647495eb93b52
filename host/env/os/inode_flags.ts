/**
 * The inode flags of chattr(1), for files on the host's own file systems.
 */
import * as fs from 'node:fs';
import { encodePath } from './path_bytes.js';
import { realSyscalls } from './syscalls.js';

const FS_IOC_GETFLAGS = 0x80086601;
const FS_IOC_SETFLAGS = 0x40086602;
export const FS_IMMUTABLE_FL = 0x10;
export const FS_NOCOW_FL = 0x800000;

async function flagsCall(path: string, request: number, flags = 0): Promise<number> {
  const arg = Buffer.alloc(8);
  arg.writeInt32LE(flags);

  const { O_RDONLY, O_NOFOLLOW, O_NONBLOCK } = fs.constants;
  const fd = fs.openSync(encodePath(path), O_RDONLY | O_NOFOLLOW | O_NONBLOCK);
  try {
    await realSyscalls.ioctl(fd, request, arg);
    return arg.readInt32LE();
  } finally {
    fs.closeSync(fd);
  }
}

/** False also if the file does not exist, or its file system has no flags. */
export async function hasInodeFlag(path: string, flag: number): Promise<boolean> {
  return (await flagsCall(path, FS_IOC_GETFLAGS).catch(() => 0) & flag) !== 0;
}

/** @throws ENOTTY or EOPNOTSUPP if the file system lacks the flag */
export async function addInodeFlag(path: string, flag: number): Promise<void> {
  await flagsCall(path, FS_IOC_SETFLAGS, await flagsCall(path, FS_IOC_GETFLAGS) | flag);
}

export async function clearInodeFlag(path: string, flag: number): Promise<void> {
  await flagsCall(path, FS_IOC_SETFLAGS, await flagsCall(path, FS_IOC_GETFLAGS) & ~flag);
}
