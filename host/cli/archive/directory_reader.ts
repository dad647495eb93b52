/**
 * Lists the directories of a command's PATH arguments, and reads the attributes of their entries.
 *
 * An lstat(2) costs a FUSE request, and leaves an inode in the kernel that each later change has to
 * invalidate. Root therefore gets the attributes of regular files from batch calls.
 *
 * Invariant: every entry that a batch call does not describe gets an lstat(2), unless a listing by
 * inode number shows that it is a directory. A call by path costs time for each of its levels.
 */
import * as fs from 'node:fs';
import type { Context, InodeRow, MountedVolume, NamedFile } from '../../archiver.js';
import { rowPages } from '../../archiver.js';
import { asScoutfsError } from '../../observe/errors.js';

export interface Entry {
  name: Buffer;
  /** Set if the listing shows that it is a regular file or a directory. */
  ino?: bigint;
  isDirectory?: boolean;
}

export interface Attributes {
  type: 'file' | 'directory' | 'other';
  dev: bigint;
  ino: bigint;
  size: number;
  nlink: number;
  view?: NamedFile['view'];
}

/** An entry of a regular file, in the directory `dirIno`. */
export interface Listed {
  name: Buffer;
  ino: bigint;
  dirIno: bigint;
}

export interface DirectoryReader {
  entries(path: Buffer, ino: bigint): Promise<Entry[]>;
  /** In pages, and in the same order. null stands for the attributes that need an lstat(2). */
  describe<T extends Listed>(files: AsyncIterable<T[]>): AsyncIterable<[T, Attributes | null][]>;
}

export function attributesOf(stats: fs.BigIntStats): Attributes {
  return { type: stats.isFile() ? 'file' : stats.isDirectory() ? 'directory' : 'other',
    dev: stats.dev, ino: stats.ino, size: Number(stats.size), nlink: Number(stats.nlink) };
}

/** @returns null if the entry was deleted */
export function lstatEntry(path: Buffer): Promise<Attributes | null> {
  return fs.promises.lstat(path, { bigint: true }).then(attributesOf, (e: unknown) => {
    if (asScoutfsError(e).errno !== 'ENOENT') throw e;
    return null;
  });
}

export const pathReader: DirectoryReader = {
  entries: async (path) => (await fs.promises.readdir(path, 'buffer')).map((name) => ({ name })),

  async *describe(files) {
    for await (const page of files) yield page.map((file) => [file, null]);
  },
};

/**
 * It bypasses permissions, and does not see a file that is mounted over an entry.
 * @param viewOf what the command keeps of a row. It meets an error again, and reports it.
 */
export function batchReader(ctx: Context, volume: MountedVolume,
  viewOf?: (row: InodeRow) => NamedFile['view']): DirectoryReader {
  const attributesIn = (row: InodeRow, { ino, dirIno, name }: Listed): Attributes | null => {
    // In a large directory, a file can be renamed long before its turn.
    if (!row.links.some((link) => link.dirIno === dirIno && link.name.equals(name))) return null;
    const { size, nlink } = row.posix;
    return { type: 'file', dev: volume.root.dev, ino, size, nlink, view: viewOf?.(row) };
  };

  return {
    async entries(path, dirIno) {
      const entries = await volume.listByNumber(dirIno);
      if (entries === null) return pathReader.entries(path, dirIno);
      return entries.map(({ name, ino, isFile, isDirectory = false }) =>
        (isFile || isDirectory ? { name, ino, isDirectory } : { name }));
    },

    async *describe(files) {
      for await (const page of rowPages(ctx, files, { batchOnly: true })) {
        yield page.map((read) => [read.item, read.tryJudge((row) => attributesIn(row, read.item))]);
      }
    },
  };
}
