/**
 * The system calls of a directory target.
 *
 * Invariant: apart from open files, uploads and watches, every result is plain data, so that a
 * child process can make the calls instead (directory_child.ts).
 */
import type * as fs from 'node:fs';
import { lazyBindings } from '../ffi.js';
import type { DirectoryWatch } from './directory_watch.js';
import { mountOf, mountTable } from './mount_table.js';
import type { CachedUpload, WriteCache } from './rclone_cache.js';
import { cacheStateOf, cachedUploadOf, writeCacheOf } from './rclone_cache.js';

export const DIR_ENTRIES = 1024;
const POSIX_FADV_DONTNEED = 4;
/** Another `fuseblk` is a local disk. Any other FUSE daemon may have its data elsewhere. */
const NETWORK_TYPE =
  /^(fuse|fuseblk\.scoutfs|virtiofs|nfs4?|cifs|smb3|ceph|9p|afs|lustre|gpfs|beegfs)(\.|$)/;

export interface DirectoryEntry {
  name: string;
  isDirectory: boolean;
}

export interface OpenFile {
  size(): Promise<number>;
  /** @returns the number of bytes read */
  read(into: Uint8Array, offset: number): Promise<number>;
  /** @returns the number of bytes written */
  write(bytes: Uint8Array): Promise<number>;
  sync(): Promise<void>;
  /** Evicts the clean pages, so that the next read comes from the medium. */
  dropCache(): Promise<void>;
  /** See `cachedUploadOf`. */
  cachedUpload(dir: string): Promise<CachedUpload | null>;
  close(): Promise<void>;
}

export interface OpenDirectory {
  /** @returns fewer than `DIR_ENTRIES` only at the end */
  entries(): Promise<DirectoryEntry[]>;
  close(): Promise<void>;
}

export interface DirectoryIo {
  open(path: string, flags: string, mode?: number): Promise<OpenFile>;
  opendir(path: string): Promise<OpenDirectory>;
  stat(path: string): Promise<{ size: number; isFile: boolean; isDirectory: boolean }>;
  mkdir(path: string, mode: number): Promise<unknown>;
  rename(from: string, to: string): Promise<void>;
  unlink(path: string): Promise<void>;
  /** @returns null if the directory can change without a notification */
  watch(path: string): Promise<DirectoryWatch | null>;
  isOnNetwork(path: string): Promise<boolean>;
  /** These two are described in `rclone_cache.ts`. */
  cacheStateOf(dir: string, name: string): ReturnType<typeof cacheStateOf>;
  writeCacheOf(dir: string): Promise<WriteCache>;
}

export interface LocalFiles {
  files: Pick<typeof fs.promises,
    'open' | 'mkdir' | 'rename' | 'unlink' | 'stat' | 'opendir' | 'realpath'>;
  watchDirectory: DirectoryIo['watch'];
}

const libc = lazyBindings((ffi) => ({
  fadvise: ffi.func('int posix_fadvise(int fd, int64_t offset, int64_t length, int advice)'),
}));

/** Evicts a file's clean pages. It runs in the thread pool, because it can wait for FUSE. */
export function dropCachedPages(fd: number): Promise<void> {
  return new Promise((resolve) => {
    const call = libc()?.fadvise;
    if (call === undefined) resolve();
    else call.async(fd, 0, 0, POSIX_FADV_DONTNEED, () => { resolve(); });
  });
}

function fileOf(file: fs.promises.FileHandle, path: string): OpenFile {
  return {
    size: async () => (await file.stat()).size,
    read: async (into, offset) => (await file.read(into, 0, into.length, offset)).bytesRead,
    write: async (bytes) => (await file.write(bytes)).bytesWritten,
    sync: () => file.sync(),
    dropCache: () => dropCachedPages(file.fd),
    cachedUpload: (dir) => cachedUploadOf(file.fd, path, dir),
    close: () => file.close(),
  };
}

function directoryOf(dir: fs.Dir): OpenDirectory {
  return {
    async entries() {
      const entries: DirectoryEntry[] = [];
      for (let entry; entries.length < DIR_ENTRIES && (entry = await dir.read()) !== null;) {
        entries.push({ name: entry.name, isDirectory: entry.isDirectory() });
      }
      return entries;
    },
    close: () => dir.close(),
  };
}

/** Makes the calls in the thread pool of this process. */
export function localDirectoryIo({ files, watchDirectory }: LocalFiles): DirectoryIo {
  return {
    open: async (path, flags, mode) => fileOf(await files.open(path, flags, mode), path),
    opendir: async (path) => directoryOf(await files.opendir(path, { bufferSize: DIR_ENTRIES })),
    async stat(path) {
      const stats = await files.stat(path);
      return { size: stats.size, isFile: stats.isFile(), isDirectory: stats.isDirectory() };
    },
    mkdir: (path, mode) => files.mkdir(path, mode),
    rename: (from, to) => files.rename(from, to),
    unlink: (path) => files.unlink(path),
    watch: watchDirectory,
    isOnNetwork: async (path) =>
      NETWORK_TYPE.test(mountOf(await files.realpath(path), mountTable())?.type ?? ''),
    cacheStateOf,
    writeCacheOf,
  };
}
