/**
 * Reports the names that are added to a directory, through inotify.
 *
 * Invariant: `added` returns every name whose create, link or rename had returned before the call,
 * or else null. fs.watch cannot promise that: it delivers events later and hides a queue overflow.
 * inotify misses the changes of other hosts, so only local file systems are watched.
 */
import * as fs from 'node:fs';
import { endianness } from 'node:os';
import { lazyBindings } from '../ffi.js';

export interface DirectoryWatch {
  /** Whether the path still leads to the watched directory. */
  isAtPath(): Promise<boolean>;
  /** The files added since the last call. Always null after a lost event or a new subdirectory. */
  added(): string[] | null;
  close(): void;
}

/** The statfs(2) types of ext4, XFS, Btrfs and tmpfs. */
const LOCAL_TYPES = new Set([0xef53, 0x58465342, 0x9123683e, 0x01021994]);
const [IN_MOVED_TO, IN_CREATE, IN_CLOEXEC] = [0x80, 0x100, 0o2000000];
//  struct inotify_event
//  ╒══════╤════════╤══════════╤═══════╤══════════════════════════╕
//  │ wd  4│ mask  4│ cookie  4│ len  4│ name, padded with NULs   │
//  ╘══════╧════════╧══════════╧═══════╧══════════════════════════╛
const [MASK_AT, LENGTH_AT, NAME_AT] = [4, 12, 16];
const READ_BYTES = 16 << 10;

const libc = lazyBindings((ffi) => (endianness() === 'LE' ? {
  init: ffi.func('int inotify_init1(int flags)'),
  addWatch: ffi.func('int inotify_add_watch(int fd, const char *path, uint32_t mask)'),
} : null));

/** Empties the queue. @returns null if it has any event other than a new file */
function readAdded(fd: number): string[] | null {
  const buffer = Buffer.allocUnsafe(READ_BYTES);
  const names: string[] = [];
  for (;;) {
    let length;
    try {
      length = fs.readSync(fd, buffer, 0, READ_BYTES, null);
    } catch (e) {
      return (e as NodeJS.ErrnoException).code === 'EAGAIN' ? names : null;
    }
    for (let at = 0; at < length;) {
      const mask = buffer.readUInt32LE(at + MASK_AT);
      if (mask !== IN_CREATE && mask !== IN_MOVED_TO) return null;
      names.push(buffer.toString('utf8', at + NAME_AT, buffer.indexOf(0, at + NAME_AT)));
      at += NAME_AT + buffer.readUInt32LE(at + LENGTH_AT);
    }
  }
}

function watchOf(fd: number, path: string, watched: fs.BigIntStats): DirectoryWatch {
  let isOpen = true;
  const close = (): void => {
    // Closing waits for an RCU grace period, so it runs in the thread pool.
    if (isOpen) fs.close(fd, () => undefined);
    isOpen = false;
  };
  return {
    isAtPath: () => fs.promises.stat(path, { bigint: true })
      .then(({ dev, ino }) => dev === watched.dev && ino === watched.ino, () => false),
    added() {
      const names = isOpen ? readAdded(fd) : null;
      if (names === null) close();
      return names;
    },
    close,
  };
}

/** The watch does not keep the file system busy. @returns null if it cannot be watched */
export async function watchDirectory(path: string): Promise<DirectoryWatch | null> {
  const { O_DIRECTORY, O_NONBLOCK, O_RDONLY } = fs.constants;
  let dir: fs.promises.FileHandle | undefined;
  try {
    dir = await fs.promises.open(path, O_RDONLY | O_DIRECTORY);
    // Type, identity and watch must be those of one directory, even if the path changes.
    const opened = `/proc/self/fd/${dir.fd}`;
    if (!LOCAL_TYPES.has((await fs.promises.statfs(opened)).type)) return null;
    const stats = await dir.stat({ bigint: true });
    const fd = libc()?.init(O_NONBLOCK | IN_CLOEXEC) ?? -1;
    if (fd < 0) return null;
    const watch = watchOf(fd, path, stats);
    if ((libc()?.addWatch(fd, opened, IN_CREATE | IN_MOVED_TO) ?? -1) >= 0) return watch;
    watch.close();
    return null;
  } catch {
    return null;
  } finally {
    await dir?.close().catch(() => undefined);
  }
}
