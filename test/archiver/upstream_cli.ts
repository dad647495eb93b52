/**
 * `scoutfs archive` as it runs on a mount of upstream's kernel module: our own ioctls and our
 * own inode index are refused, and FIEMAP works directly. Give it an empty SCOUTFS_RUN_DIR, so that
 * it finds no control files either.
 */
import { realSyscalls } from '../../host/env/os/syscalls.js';
import { CARRY, CARRY_ARG, CARRY_BYTES } from '../../host/fs/ioctl/carried.js';
import { IOCTLS, MAGIC_EXTENSION, WALK_META_UNSTABLE } from '../../host/fs/ioctl/table.js';
import { errnoError } from '../../host/observe/errors.js';

const ours = { ...realSyscalls };

/** The kernel does not pass FIEMAP to a FUSE daemon. */
async function fiemap(fd: number, arg: Uint8Array): Promise<number> {
  const exchange = Buffer.alloc(CARRY_BYTES);
  exchange.writeUInt32LE(IOCTLS.FIEMAP.cmd);
  exchange.set(arg, CARRY_ARG);
  const result = await ours.ioctl(fd, CARRY, exchange);
  arg.set(exchange.subarray(CARRY_ARG, CARRY_ARG + arg.length));
  return result;
}

/** The last RELEASE of each descriptor. */
const released = new Map<number, { offset: bigint; length: bigint }>();

/** The module leaks the blocks that are preallocated in a range that was not released first. */
function checkMove(fd: number, arg: Uint8Array): void {
  const { toOff, len } = IOCTLS.MOVE_BLOCKS.arg.decode(arg);
  const range = released.get(fd);
  released.delete(fd);
  if (range?.offset !== toOff || range.length < len) {
    process.stderr.write('module error MOVE_BLOCKS can leak preallocated blocks\n');
  }
}

realSyscalls.ioctl = (fd, cmd, arg, memory) => {
  if (cmd === IOCTLS.RELEASE.cmd) released.set(fd, IOCTLS.RELEASE.arg.decode(arg));
  if (cmd === IOCTLS.MOVE_BLOCKS.cmd) checkMove(fd, arg);
  if (((cmd >>> 8) & 0xff) === MAGIC_EXTENSION) return Promise.reject(errnoError('ENOTTY'));
  if (cmd === IOCTLS.FIEMAP.cmd) return fiemap(fd, arg);
  const isOurIndex = cmd === IOCTLS.WALK_INODES.cmd &&
    IOCTLS.WALK_INODES.arg.decode(arg).index === WALK_META_UNSTABLE;
  return isOurIndex ? Promise.reject(errnoError('EINVAL')) : ours.ioctl(fd, cmd, arg, memory);
};

await import('../../host/cli/scoutfs_archive.js');
