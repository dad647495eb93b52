/**
 * The destination of a user's `restore`, in the user's own process. The kernel therefore applies
 * that user's permissions, quotas and mount namespace to every call of `remote_tree.ts`.
 *
 * Invariant: an inode that cannot get its archived owner or group has no setuid or setgid bit for
 * them, and the group that it has instead gets no more access than other users.
 */
import { errnoError } from '../../../observe/errors.js';
import type { InodeLine } from '../../catalogue/line.js';
import { CONFLICT, parseRecordName } from '../../state/record.js';
import { collect } from '../../targets/target.js';
import { typeOf } from '../../volume/file_type.js';
import type { Extent } from '../../volume/volume.js';
import { hasPermissionsOf } from '../attributes.js';
import { unless } from '../directory.js';
import type { TreeDirectory, TreeFile, TreeFileSystem, TreeStat } from '../tree.js';

const [SETUID, SETGID] = [0o4000, 0o2000];
/** A reply must fit into one frame. */
const EXTENTS_PER_CALL = 5000;

type Name = string | Uint8Array;

interface Open {
  file: TreeFile;
  directory?: TreeDirectory;
  lacksOwner?: boolean;
  lacksGroup?: boolean;
  extents?: Extent[];
  /** Of a file without a name: links or discards it. */
  finish?(isComplete: boolean): Promise<unknown>;
}

/** Open files and directories are named by numbers. */
export class ServedTree {
  readonly #open = new Map<number, Open>();
  readonly #fs: TreeFileSystem;
  readonly #warn: (message: string) => void;
  readonly #warned = new Set<string>();
  #next = 0;

  constructor(fs: TreeFileSystem, warn: (message: string) => void) {
    this.#fs = fs;
    this.#warn = warn;
  }

  isDirectory = (path: string): Promise<boolean> => this.#fs.isDirectory(path);
  mkdir = (path: string): Promise<void> => this.#fs.mkdir(path);
  open = (path: string): Promise<number> => this.#addDirectory(this.#fs.open(path));

  openDirectory = (dir: number, name: Buffer): Promise<number> =>
    this.#addDirectory(this.#dir(dir).openDirectory(name));
  openEntry = async (dir: number, name: Buffer): Promise<number> =>
    this.#add({ file: await this.#dir(dir).openEntry(name) });
  makeDirectory = (dir: number, name: Buffer): Promise<boolean> =>
    this.#dir(dir).makeDirectory(name);
  makeNode = async (dir: number, name: Buffer, inode: InodeLine): Promise<number> =>
    this.#add({ file: await this.#dir(dir).makeNode(name, inode) });
  link = (dir: number, file: number, name: Buffer): Promise<void> =>
    this.#dir(dir).link(this.#file(file), name);
  rename = (dir: number, from: Buffer, into: number, to: Buffer): Promise<void> =>
    this.#dir(dir).rename(from, this.#dir(into), to);
  unlink = (dir: number, name: Buffer): Promise<void> => this.#dir(dir).unlink(name);
  syncAll = (dir: number): Promise<void> => this.#dir(dir).syncAll();

  beginFile = (dir: number, name: Buffer): Promise<number> => new Promise((opened, failed) => {
    const made: Promise<TreeFile> =
      this.#dir(dir).makeFile(name, (file) => new Promise((link, discard) => {
        opened(this.#add({ file, finish(isComplete) {
          if (isComplete) link();
          else discard(errnoError('ECANCELED'));
          return made;
        } }));
      }));
    made.catch(failed);
  });

  /** The file stays open only if it gets its name. @throws ECANCELED unless it is complete */
  finishFile = async (id: number, isComplete: boolean): Promise<void> => {
    await this.#get(id).finish?.(isComplete).catch((e: unknown) => {
      this.#open.delete(id);
      throw e;
    });
  };

  close = async (id: number): Promise<void> => {
    const open = this.#open.get(id);
    this.#open.delete(id);
    await open?.file.close();
  };

  inode = async (id: number): Promise<TreeStat> => {
    const { dev, ino, mode, nlink, uid, gid, rdev, size, mtimeNs, ctimeNs } =
      await this.#file(id).inode();
    return { dev, ino, mode, nlink, uid, gid, rdev, size, mtimeNs, ctimeNs };
  };

  reopen = async (id: number): Promise<number> =>
    this.#add({ file: await this.#file(id).reopen() });
  stat = (id: number): ReturnType<TreeFile['stat']> => this.#file(id).stat();
  read = (id: number, offset: number, length: number): Promise<Buffer> =>
    collect(this.#file(id).read(offset, length));
  write = (id: number, bytes: Uint8Array, offset: number): Promise<void> =>
    this.#file(id).write(bytes, offset);
  truncate = (id: number, size: number | bigint): Promise<void> => this.#file(id).truncate(size);
  sync = (id: number): Promise<void> => this.#file(id).sync();
  readLink = (id: number): Promise<Buffer> => this.#file(id).readLink();
  setTimes = (id: number, atimeNs: bigint, mtimeNs: bigint): Promise<void> =>
    this.#file(id).setTimes(atimeNs, mtimeNs);
  getXattr = (id: number, name: Name): Promise<Buffer | null> => this.#file(id).getXattr(name);
  setXattr = (id: number, name: Name, value: Name): Promise<void> =>
    this.#file(id).setXattr(name, value);
  removeXattr = (id: number, name: Name): Promise<boolean> => this.#file(id).removeXattr(name);

  /** Those that a user can change. */
  listXattrs = async (id: number): Promise<Buffer[]> => (await this.#file(id).listXattrs())
    .filter((name) => /^(user\.|system\.posix_acl_)/.test(name.toString('latin1')));

  /** They let a released file be compared without staging it. */
  listRecords = async (id: number): Promise<Buffer[]> => {
    const names: Buffer[] = [];
    for await (const name of this.#file(id).hiddenXattrs()) {
      const text = name.toString('latin1');
      if (text === CONFLICT || parseRecordName(text) !== null) names.push(name);
    }
    return names;
  };

  listExtents = async (id: number, first: number): Promise<Extent[]> => {
    const open = this.#get(id);
    if (first === 0) open.extents = await open.file.listExtents();
    return open.extents?.slice(first, first + EXTENTS_PER_CALL) ?? [];
  };

  chown = async (id: number, uid: number, gid: number): Promise<void> => {
    const open = this.#get(id);
    const stat = await open.file.inode();
    open.lacksOwner = Number(stat.uid) !== uid;
    open.lacksGroup = Number(stat.gid) !== gid &&
      await unless(open.file.chown(Number(stat.uid), gid), 'EPERM', 'EINVAL') === null;
    if (open.lacksOwner && typeOf({ mode: Number(stat.mode) }) === 'file') {
      this.#warnOnce("the restored copies of other users' files belong to you");
    } else if (open.lacksOwner && open.directory !== undefined) {
      this.#warnOnce(`the restored directories of uid ${uid} belong to you`);
    } else if (open.lacksGroup && !open.lacksOwner) {
      this.#warnOnce(`you are not in group ${gid}, so its files get another group`);
    }
  };

  chmod = async (id: number, mode: number): Promise<void> => {
    const { file, directory, lacksOwner = false, lacksGroup = false } = this.#get(id);
    if (lacksOwner) mode = directory ? mode | 0o700 : (mode | 0o400) & ~(SETUID | SETGID);
    // The archived group now counts as "others", so both get what both had.
    if (lacksGroup) mode = (mode & ~(SETGID | 0o77)) | (mode & (mode >> 3) & 0o7) * 0o11;
    await file.chmod(mode);

    const stat = await file.inode();
    if (!hasPermissionsOf(stat, { mode })) {
      this.#warnOnce('the destination does not store modes, so other users may have more access');
      return;
    }
    if ((mode & SETGID) === 0 || (Number(stat.mode) & SETGID) !== 0) return;
    this.#warnOnce(`you are not in group ${stat.gid}, so its files and directories lose their `
      + 'setgid bit; ask root to set it');
  };

  #warnOnce(message: string): void {
    if (!this.#warned.has(message)) this.#warn(message);
    this.#warned.add(message);
  }

  #add(open: Open): number {
    this.#open.set(this.#next, open);
    return this.#next++;
  }

  async #addDirectory(opening: Promise<TreeDirectory>): Promise<number> {
    const directory = await opening;
    return this.#add({ file: directory.file, directory });
  }

  #get(id: number): Open {
    const open = this.#open.get(id);
    if (open === undefined) throw errnoError('EBADF');
    return open;
  }

  #file(id: number): TreeFile {
    return this.#get(id).file;
  }

  #dir(id: number): TreeDirectory {
    return this.#get(id).directory as TreeDirectory;
  }
}
