/**
 * An open directory in which `restore` and `rebuild` create entries.
 *
 * Invariant: nothing is created or changed outside it. Every operation takes one validated path
 * component, resolves it from the descriptor, and does not follow a symlink. That also holds if
 * another user renames or replaces entries meanwhile, and for paths longer than PATH_MAX.
 */
import { ArchiveFile } from '../../api/file.js';
import { createTemporaryFile } from '../../api/open.js';
import { O_PATH } from '../../env/arch.js';
import { encodePath } from '../../env/os/path_bytes.js';
import { realSyscalls } from '../../env/os/syscalls.js';
import {
  constants, linkOpenFile, makeNode, mkdir, open, pathOfFd, rename, stat, symlink, unlink,
} from '../../env/os/tree_calls.js';
import { realRandom } from '../../env/random.js';
import { asScoutfsError, assert, errnoError } from '../../observe/errors.js';
import type { InodeLine } from '../catalogue/line.js';
import { isSafeName } from '../catalogue/line.js';
import { typeOf } from '../volume/file_type.js';

const { O_CREAT, O_DIRECTORY, O_EXCL, O_NOFOLLOW, O_NONBLOCK, O_RDONLY, O_RDWR, S_IFMT } =
  constants;
/**
 * The mode of a directory until its entries are complete. The sticky bit has no effect with these
 * permissions; it identifies the directories of an interrupted run.
 */
export const UNFINISHED_MODE = 0o1700;

/** Resolves to null if the promise fails with one of these errnos. */
export function unless<T>(promise: Promise<T>, ...errnos: string[]): Promise<T | null> {
  return promise.catch((e: unknown) => {
    if (!errnos.includes(asScoutfsError(e).errno)) throw e;
    return null;
  });
}

/** Follows symlinks. */
export async function isDirectory(path: string): Promise<boolean> {
  return (await unless(stat(encodePath(path)), 'ENOENT', 'ENOTDIR'))?.isDirectory() ?? false;
}

export function temporaryName(): Buffer {
  return Buffer.from(`.scoutfs-restore-${realRandom.u64().toString(16)}`);
}

export class Directory implements AsyncDisposable {
  private constructor(readonly file: ArchiveFile) {}

  /** Opens the path that the user gave; only here are symlinks followed. */
  static async open(path: string | Buffer): Promise<Directory> {
    const fd = await open(path, O_RDONLY | O_DIRECTORY);
    return new Directory(new ArchiveFile(realSyscalls, fd, ''));
  }

  /** @throws ENOTDIR or ELOOP for anything but a directory */
  async openDirectory(name: Buffer): Promise<Directory> {
    const fd = await open(this.pathOf(name), O_RDONLY | O_DIRECTORY | O_NOFOLLOW);
    return new Directory(new ArchiveFile(realSyscalls, fd, ''));
  }

  /** Opens an entry of any type with O_PATH. */
  async openEntry(name: Buffer): Promise<ArchiveFile> {
    const fd = await open(this.pathOf(name), O_PATH | O_NOFOLLOW);
    return new ArchiveFile(realSyscalls, fd, '', 'path');
  }

  /** @returns false if the name exists */
  async makeDirectory(name: Buffer): Promise<boolean> {
    return await unless(mkdir(this.pathOf(name), UNFINISHED_MODE), 'EEXIST') !== null;
  }

  /** Creates a symlink or special file and opens it with O_PATH. */
  async makeNode(name: Buffer, inode: InodeLine): Promise<ArchiveFile> {
    const type = inode.mode & S_IFMT;
    if (typeOf(inode) !== 'symlink') await makeNode(this.pathOf(name), type, inode.rdev);
    else if (inode.target.includes(0)) throw errnoError('EINVAL', 'invalid symlink target');
    else await symlink(inode.target, this.pathOf(name));
    const node = await this.openEntry(name);
    const { mode, nlink } = await node.inode();
    if ((Number(mode) & S_IFMT) === type && nlink === 1n) return node;
    await node.close();
    throw errnoError('EEXIST', 'replaced by another process');
  }

  /** Creates a regular file that gets its name only if `fill` succeeds. @throws EEXIST */
  async makeFile(name: Buffer, fill: (file: ArchiveFile) => Promise<void>): Promise<ArchiveFile> {
    const unnamed =
      await unless(createTemporaryFile(pathOfFd(this.file.fd), realSyscalls), 'EOPNOTSUPP');
    // NFS and some other file systems have no O_TMPFILE.
    const temporary = temporaryName();
    const file = unnamed ?? new ArchiveFile(realSyscalls,
      await open(this.pathOf(temporary), O_RDWR | O_CREAT | O_EXCL, 0o600), '', 'r+');
    try {
      await fill(file);
      await this.link(file, name);
      return file;
    } catch (e) {
      await file.close();
      throw e;
    } finally {
      if (unnamed === null) await this.unlink(temporary);
    }
  }

  /** @throws EEXIST */
  async link(file: ArchiveFile, name: Buffer): Promise<void> {
    await linkOpenFile(file.fd, this.pathOf(name));
  }

  async rename(from: Buffer, to: Buffer): Promise<void> {
    await rename(this.pathOf(from), this.pathOf(to));
  }

  async unlink(name: Buffer): Promise<void> {
    await unless(unlink(this.pathOf(name)), 'ENOENT');
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.file.close();
  }

  private pathOf(name: Buffer): Buffer {
    assert(isSafeName(name), 'a name is one path component');
    return Buffer.concat([Buffer.from(`${pathOfFd(this.file.fd)}/`), name]);
  }
}

/** Opens a regular file for ioctls, given its O_PATH descriptor. */
export async function reopen(file: ArchiveFile): Promise<ArchiveFile> {
  return new ArchiveFile(realSyscalls, await open(pathOfFd(file.fd), O_RDONLY | O_NONBLOCK), '');
}

/** Calls `use` with the directory and the last name of a path. It follows no symlink. */
export async function inParent<T>(directory: Directory, [name, ...rest]: readonly Buffer[],
  use: (parent: Directory, name: Buffer) => Promise<T>): Promise<T> {
  if (rest.length === 0) return use(directory, name as Buffer);
  await using next = await directory.openDirectory(name as Buffer);
  return await inParent(next, rest, use);
}
