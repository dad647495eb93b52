/**
 * The daemon's own access to the hidden xattrs of the archive manager. The inodes do not
 * enter the open map, so this never delays their deletion.
 */
import { ROOT_INO } from '../core/constants.js';
import type { LockPtr } from '../core/items.js';
import type { Op } from '../mount/op.js';
import { MODE_READ } from '../mount/op.js';
import { ARC } from '../observe/archive/stored.js';
import { errnoError } from '../observe/errors.js';
import type { Dirs } from './dir.js';
import { latin1Name } from './dirent.js';
import type { InodeRec } from './inode_item.js';
import type { Xattrs } from './xattr.js';

/** Bounds the search for a record among the xattrs that a user has added. */
const XATTRS_MAX = 128;

export class HiddenXattrs {
  constructor(private readonly dirs: Dirs, private readonly xattrs: Xattrs) {}

  /** The values whose names begin with `prefix`; none if the file does not exist. @throws Wait */
  read(op: Op, path: string, prefix: string): Map<string, Uint8Array> {
    const ino = this.resolve(op, path);
    if (ino === null) return new Map();
    const names = this.names(op.lockInode(ino, MODE_READ), ino);

    const values = new Map<string, Uint8Array>();
    for (const name of names.filter((each) => each.startsWith(prefix))) {
      const value = this.xattrs.get(op, ino, latin1Name(name));
      if (value === null) throw errnoError('ENODATA');
      values.set(name, Uint8Array.from(value));
    }
    return values;
  }

  /** @returns null if the file or the xattr does not exist @throws Wait */
  get(op: Op, path: string, name: string): Uint8Array | null {
    const ino = this.resolve(op, path);
    return ino === null ? null : this.xattrs.get(op, ino, latin1Name(name));
  }

  /** Sets a value, or removes it for null. @throws Wait, ENOSPC */
  write(op: Op, ino: number, name: string, value: Uint8Array | null): void {
    this.xattrs.set(op, ino, latin1Name(name), value, 0, () => true);
  }

  /** @throws Wait */
  resolve(op: Op, path: string): number | null {
    return this.dirs.resolve(op, ROOT_INO, path);
  }

  /** Whether our archive manager has a record of the file's data version. @throws Wait */
  hasRecord(lock: LockPtr, { ino, dataVersion }: InodeRec): boolean {
    const record = `${ARC}${dataVersion}`;
    // A later generation of the record has a suffix.
    return this.xattrs.find(lock, ino, Buffer.from(record)) !== null
      || this.names(lock, ino, XATTRS_MAX).some((name) => name.startsWith(`${record}.`));
  }

  private names(lock: LockPtr, ino: number, xattrsMax = Infinity): string[] {
    const { bytes } = this.xattrs.names(lock, ino, true, { hash: 0, id: 0 }, Infinity, xattrsMax);
    return Buffer.from(bytes).toString('latin1').split('\0');
  }
}
