/**
 * An open directory of a real file system, as a destination (`tree.ts`).
 *
 * Invariant: nothing is created or changed outside it. Every operation takes one validated path
 * component, resolves it from the descriptor, and does not follow a symlink. That also holds if
 * another user renames or replaces entries meanwhile, and for paths longer than PATH_MAX.
 */
import { ArchiveFile } from '../../api/file.js';
import { Filesystem } from '../../api/filesystem.js';
import { createTemporaryFile } from '../../api/open.js';
import { OPEN_OFFLINE, O_PATH } from '../../env/arch.js';
import { encodePath } from '../../env/os/path_bytes.js';
import { realSyscalls } from '../../env/os/syscalls.js';
import {
  chmod, chown, constants, fchown, ftruncate, linkOpenFile, makeNode, mkdir, open, pathOfFd, rename,
  renameNoReplace, rmdir, setTimes, stat, symlink, syncFilesystem, unlink,
} from '../../env/os/tree_calls.js';
import { asScoutfsError, assert, errnoError } from '../../observe/errors.js';
import type { InodeLine } from '../catalogue/line.js';
import { isSafeName } from '../catalogue/line.js';
import { typeOf } from '../volume/file_type.js';
import type { Extent } from '../volume/volume.js';
import type { TreeDirectory, TreeFile, TreeFileSystem } from './tree.js';
import { LINK_UNSUPPORTED, UNFINISHED_MODE, temporaryName } from './tree.js';

const {
  O_CREAT, O_DIRECTORY, O_EXCL, O_NOATIME, O_NOFOLLOW, O_RDONLY, O_RDWR, O_WRONLY, S_IFMT,
} = constants;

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

class RealFile extends ArchiveFile implements TreeFile {
  /** The directory in which it was opened with the mode `path`. */
  parent?: RealFile;

  /** With the mode `path` it takes a batch call, and lists nothing where that is refused. */
  override async *hiddenXattrs(): AsyncGenerator<Buffer, void, undefined> {
    if (this.parent === undefined) return yield* super.hiddenXattrs();

    await using fs = await Filesystem.open(pathOfFd(this.parent.fd));
    const found = await unless(fs.describeInodes([(await this.inode()).ino]), 'ENOTTY', 'EPERM');
    for (const { name, hidden } of found?.[0]?.inode?.xattrs ?? []) if (hidden) yield name;
  }

  /**
   * For the first SETATTR after an ioctl has set the size, the daemon needs the caller's descriptor
   * (`fuse/size_growth.ts`). If the system call names none, it searches all of them in procfs.
   */
  chown(uid: number, gid: number): Promise<void> {
    return this.mode === 'path' ? chown(pathOfFd(this.fd), uid, gid) : fchown(this.fd, uid, gid);
  }

  chmod(mode: number): Promise<void> {
    return chmod(pathOfFd(this.fd), mode);
  }

  setTimes(atimeNs: bigint, mtimeNs: bigint): Promise<void> {
    return setTimes(this.fd, atimeNs, mtimeNs);
  }

  truncate(size: number | bigint): Promise<void> {
    return ftruncate(this.fd, size);
  }

  async listExtents(): Promise<Extent[]> {
    const extents: Extent[] = [];
    for await (const { offset, length, unknown, unwritten } of this.extents()) {
      extents.push({ offset: Number(offset), length: Number(length),
        state: unknown ? 'offline' : unwritten ? 'unwritten' : 'online' });
    }
    return extents;
  }

  async reopen(): Promise<RealFile> {
    const path = pathOfFd(this.fd);
    const flags = O_RDONLY | OPEN_OFFLINE;
    // With O_NOATIME the agents do not take the file for used. Only its owner and root may set it.
    const fd = await unless(open(path, flags | O_NOATIME), 'EPERM') ?? await open(path, flags);
    return new RealFile(realSyscalls, fd, '');
  }
}

export class Directory implements TreeDirectory {
  readonly creatorUid = process.geteuid?.() ?? 0;

  private constructor(readonly file: RealFile, private readonly root?: Directory) {}

  /**
   * Opens the path that the user gave; only here are symlinks followed.
   * @param root lets a directory of its file system be used with search permission alone, such as
   *   a /home of mode 0711. It takes the calls that need a readable descriptor.
   */
  static async open(path: string | Buffer, root?: Directory, flags = 0): Promise<Directory> {
    try {
      const fd = await open(path, O_RDONLY | O_DIRECTORY | flags);
      return new Directory(new RealFile(realSyscalls, fd, ''), root);
    } catch (e) {
      if (root === undefined || asScoutfsError(e).errno !== 'EACCES') throw e;
      const fd = await open(path, O_PATH | O_DIRECTORY | flags);
      const file = new RealFile(realSyscalls, fd, '', 'path');
      // On a directory, it only shows that this is scoutfs.
      file.stat = () => root.file.stat();
      const [own, { dev }] = [await file.inode(), await root.file.inode()];
      if (own.dev === dev) return new Directory(file, root);
      await file.close();
      throw e;
    }
  }

  async openDirectory(name: Buffer): Promise<Directory> {
    return await Directory.open(this.pathOf(name), this.root, O_NOFOLLOW);
  }

  async openEntry(name: Buffer): Promise<RealFile> {
    const fd = await open(this.pathOf(name), O_PATH | O_NOFOLLOW);
    return Object.assign(new RealFile(realSyscalls, fd, '', 'path'), { parent: this.file });
  }

  async makeDirectory(name: Buffer): Promise<boolean> {
    return await unless(mkdir(this.pathOf(name), UNFINISHED_MODE), 'EEXIST') !== null;
  }

  async makeNode(name: Buffer, inode: InodeLine): Promise<TreeFile> {
    const type = inode.mode & S_IFMT;
    if (typeOf(inode) !== 'symlink') await this.makeSpecial(name, type, inode.rdev);
    else if (inode.target.includes(0)) throw errnoError('EINVAL', 'invalid symlink target');
    else await symlink(inode.target, this.pathOf(name));
    const node = await this.openEntry(name);
    const { mode, nlink } = await node.inode();
    if ((Number(mode) & S_IFMT) === type && nlink === 1n) return node;
    await node.close();
    throw errnoError('EEXIST', 'replaced by another process');
  }

  async makeFile(name: Buffer, fill: (file: TreeFile) => Promise<void>): Promise<TreeFile> {
    const unnamed =
      await unless(createTemporaryFile(pathOfFd(this.file.fd), realSyscalls), 'EOPNOTSUPP');
    // NFS and some other file systems have no O_TMPFILE.
    const temporary = temporaryName(name);
    if (unnamed === null) await this.unlink(temporary);
    const fd = unnamed?.fd ?? await open(this.pathOf(temporary), O_RDWR | O_CREAT | O_EXCL, 0o600);
    const file = new RealFile(realSyscalls, fd, unnamed?.name ?? '', 'r+');
    try {
      await fill(file);
      await (unnamed === null ? this.nameTemporary(file, temporary, name) : this.link(file, name));
      return file;
    } catch (e) {
      await file.close();
      throw e;
    } finally {
      if (unnamed === null) await this.unlink(temporary);
    }
  }

  async link(file: RealFile, name: Buffer): Promise<void> {
    await linkOpenFile(file.fd, this.pathOf(name));
  }

  async rename(from: Buffer, into: Directory, to: Buffer): Promise<void> {
    await rename(this.pathOf(from), into.pathOf(to));
  }

  /** @throws EEXIST; EINVAL or ENOSYS if the file system cannot do this atomically */
  async renameNoReplace(from: Buffer, to: Buffer): Promise<void> {
    await renameNoReplace(this.pathOf(from), this.pathOf(to));
  }

  async unlink(name: Buffer): Promise<void> {
    await unless(unlink(this.pathOf(name)), 'ENOENT');
  }

  async removeDirectory(name: Buffer): Promise<void> {
    await rmdir(this.pathOf(name));
  }

  async syncAll(): Promise<void> {
    const { file } = this.file.mode === 'path' ? this.root ?? this : this;
    await syncFilesystem(file.fd);
    await file.sync();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.file.close();
  }

  /** Some FUSE daemons create an empty regular file instead, and the kernel then returns EIO. */
  private async makeSpecial(name: Buffer, type: number, rdev: bigint): Promise<void> {
    try {
      await makeNode(this.pathOf(name), type, rdev);
    } catch (e) {
      if (asScoutfsError(e).errno !== 'EIO') throw e;

      await using entry = await unless(this.openEntry(name), 'ENOENT');
      const created = await entry?.inode();
      if (created?.size !== 0n || typeOf({ mode: Number(created.mode) }) !== 'file') throw e;

      await this.unlink(name);
      throw errnoError('EOPNOTSUPP', 'Operation not supported');
    }
  }

  /** Uses the first method that the file system supports. @throws EEXIST */
  private async nameTemporary(file: RealFile, temporary: Buffer, name: Buffer): Promise<void> {
    if (await unless(this.link(file, name), ...LINK_UNSUPPORTED) !== null) return;
    if (await unless(this.renameNoReplace(temporary, name), 'EINVAL', 'ENOSYS') !== null) return;

    // An empty file reserves the name, so that the rename replaces nothing else.
    const fd = await open(this.pathOf(name), O_WRONLY | O_CREAT | O_EXCL, 0o600);
    try {
      await new RealFile(realSyscalls, fd, '').close();
      await this.rename(temporary, this, name);
    } catch (e) {
      await this.unlink(name);
      throw e;
    }
  }

  private pathOf(name: Buffer): Buffer {
    assert(isSafeName(name), 'a name is one path component');
    return Buffer.concat([Buffer.from(`${pathOfFd(this.file.fd)}/`), name]);
  }
}

export const realFileSystem: TreeFileSystem = {
  open: (path) => Directory.open(encodePath(path)),
  isDirectory,
  mkdir: (path) => mkdir(encodePath(path)),
};
