/**
 * Lists one directory of a command's PATH arguments, with the attributes of its entries.
 *
 * An lstat(2) costs a FUSE request, and leaves an inode in the kernel that each later change has to
 * invalidate. Root therefore gets the attributes of regular files from batch calls.
 *
 * Invariant: every entry that a batch call does not describe gets an lstat(2).
 */
import * as fs from 'node:fs';
import type { Context, MountedVolume } from '../../archiver.js';
import { InodeBatch } from '../../archiver.js';
import { asScoutfsError } from '../../observe/errors.js';

const STATS_PARALLEL = 8;

export interface Entry {
  name: Buffer;
  /** Set if the listing shows that it is a regular file. */
  file?: { ino: bigint; dirIno: bigint };
}

export interface Attributes {
  type: 'file' | 'directory' | 'other';
  dev: bigint;
  ino: bigint;
  size: number;
  nlink: number;
}

export interface DirectoryReader {
  /** The calls of `attributes` that should run at once. */
  parallel: number;
  entries(path: Buffer, ino: bigint): Promise<Entry[]>;
  /** @returns null if the entry was deleted */
  attributes(path: Buffer, entry: Entry): Promise<Attributes | null>;
}

export function attributesOf(stats: fs.BigIntStats): Attributes {
  return { type: stats.isFile() ? 'file' : stats.isDirectory() ? 'directory' : 'other',
    dev: stats.dev, ino: stats.ino, size: Number(stats.size), nlink: Number(stats.nlink) };
}

export const pathReader: DirectoryReader = {
  parallel: STATS_PARALLEL,
  entries: async (path) => (await fs.promises.readdir(path, 'buffer')).map((name) => ({ name })),
  attributes: (path) =>
    fs.promises.lstat(path, { bigint: true }).then(attributesOf, (e: unknown) => {
      if (asScoutfsError(e).errno !== 'ENOENT') throw e;
      return null;
    }),
};

/** It bypasses permissions, and does not see a file that is mounted over an entry. */
export function batchReader(ctx: Context, volume: MountedVolume): DirectoryReader {
  const batch = new InodeBatch(ctx);
  return {
    parallel: batch.parallel,

    async entries(path, dirIno) {
      const entries = await volume.listByNumber(dirIno);
      return entries?.map(({ name, ino, isFile }) =>
        (isFile ? { name, file: { ino, dirIno } } : { name })) ?? pathReader.entries(path, dirIno);
    },

    async attributes(path, entry) {
      const { file, name } = entry;
      const state = file && (await batch.describe(file.ino, false))?.state;
      // In a large directory, a file can be renamed long before its turn.
      if (!file || !state?.links.some((l) => l.dirIno === file.dirIno && l.name.equals(name))) {
        return batch.single(() => pathReader.attributes(path, entry));
      }
      const { size, nlink } = state.posix;
      return { type: 'file', dev: volume.root.dev, ino: file.ino, size, nlink };
    },
  };
}
