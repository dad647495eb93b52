/**
 * The daemon's own access to the hidden xattrs of a file that it knows by path. The inodes do not
 * enter the open map, so this never delays their deletion.
 */
import { ROOT_INO } from '../core/constants.js';
import type { Op } from '../mount/op.js';
import { MODE_READ } from '../mount/op.js';
import type { Dirs } from './dir.js';
import type { Name } from './vfs.js';
import type { Xattrs } from './xattr.js';

function nameOf(text: string): Name {
  const bytes = Buffer.from(text, 'latin1');
  return { bytes, off: 0, len: bytes.length };
}

export class HiddenXattrs {
  constructor(private readonly dirs: Dirs, private readonly xattrs: Xattrs) {}

  /** The values whose names begin with `prefix`; none if the file does not exist. @throws Wait */
  read(op: Op, path: string, prefix: string): Map<string, Uint8Array> {
    const ino = this.resolve(op, path);
    if (ino === null) return new Map();
    const { bytes } =
      this.xattrs.names(op.lockInode(ino, MODE_READ), ino, true, { hash: 0, id: 0 }, Infinity);
    const names = Buffer.from(bytes).toString('latin1').split('\0');
    return new Map(names.filter((name) => name.startsWith(prefix))
      .map((name) => [name, Uint8Array.from(this.xattrs.get(op, ino, nameOf(name)))]));
  }

  /** Sets a value, or removes it for null. @throws Wait, ENOSPC */
  write(op: Op, ino: number, name: string, value: Uint8Array | null): void {
    this.xattrs.set(op, ino, nameOf(name), value, 0, () => true);
  }

  /** @throws Wait */
  resolve(op: Op, path: string): number | null {
    let ino = ROOT_INO;
    for (const part of path.split('/')) {
      const entry = this.dirs.entries.find(op.lockInode(ino, MODE_READ), ino, nameOf(part));
      if (entry === null) return null;
      ({ ino } = entry);
    }
    return ino;
  }
}
