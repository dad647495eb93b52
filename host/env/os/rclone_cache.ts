/**
 * Shows whether a file on an rclone mount has left rclone's write cache.
 *
 * With `--vfs-cache-mode writes` or `full`, fsync(2) and close(2) return before the upload starts.
 * While a file is open, rclone has its cached data `CACHE/vfs/PATH` open, which procfs shows. The
 * record `CACHE/vfsMeta/PATH` is JSON. It is rewritten in place, gets `"Dirty": false` and a
 * `Fingerprint` after the upload, and can then be evicted.
 * Source: rclone, vfs/write.go and vfs/vfscache/item.go.
 *
 * Invariants
 *   - that format is internal to rclone. A cache without such a record is `opaque`, never `none`.
 *   - in a visible cache, a new file without a record is `lost`
 *   - only a process of root or of the mount's owner is believed
 */
import { randomBytes } from 'node:crypto';
import * as fs from 'node:fs';
import { basename, join } from 'node:path';
import type { MountEntry } from './mount_table.js';
import { connectionOf, mountTable } from './mount_table.js';
import { linkSafe, namesSafe, pidPath, processes, readSafe, uidsOf } from './proc.js';

const RCLONE_TYPE = 'fuse.rclone';
const DATA_DIR = '/vfs/';
const RECORD_DIR = '/vfsMeta/';
const RECORD_BYTES_MAX = 1 << 20;

/** `visible`: the state of each upload can be read. `opaque`: nothing shows it. */
export type WriteCache = 'none' | 'visible' | 'opaque';

export interface UploadState {
  /** `lost`: the cache has dropped the file, or rclone has exited, before the upload. */
  state: 'pending' | 'uploaded' | 'lost';
  /** rclone's read offsets in its cached files. They change while it uploads any of them. */
  offsets: string[];
}

export interface CachedUpload {
  /** The first `lost` is the result. rclone can recreate a deleted record, as `pending`. */
  poll(): Promise<UploadState>;
  close(): Promise<void>;
}

interface CacheRecord {
  pid: number;
  /** `CACHE/vfs/`, as rclone's descriptors show it. */
  dataDir: string;
  /** Leads through the process's root, and so ends with the process. */
  path: string;
}

/** What a probe has found. `records` corresponds to the probed directory. */
type Probed = { cache: 'none' | 'opaque' } | { cache: 'visible'; records: string };

const LOST_UPLOAD: CachedUpload = {
  poll: () => Promise.resolve({ state: 'lost', offsets: [] }),
  close: () => Promise.resolve(),
};

/** By directory. The id of a mount is reused, but not the mark of its connection. */
const probes = new Map<string, { mark: number; result: Promise<Probed> }>();

/** @returns null for another format, and while rclone rewrites the record */
function stateOf(text: string): UploadState['state'] | null {
  try {
    const { Dirty, Fingerprint } = JSON.parse(text) as Record<string, unknown>;
    if (typeof Dirty !== 'boolean' || typeof Fingerprint !== 'string') return null;
    if (Dirty) return 'pending';
    // rclone also calls a file clean whose cached data was deleted.
    return Fingerprint === '' ? 'lost' : 'uploaded';
  } catch {
    return null;
  }
}

/** @returns null if the file does not exist */
function readIfPresent(path: string): Promise<string | null> {
  return fs.promises.readFile(path, 'utf8').catch((e: unknown) => {
    if ((e as NodeJS.ErrnoException).code !== 'ENOENT') throw e;
    return null;
  });
}

/** @returns null unless the descriptor is on an rclone mount */
function rcloneMountOf(fd: number): MountEntry | null {
  const fdinfo = readSafe(`/proc/self/fdinfo/${fd}`);
  const id = /^mnt_id:\s+(\d+)/m.exec(fdinfo)?.[1];
  const table = mountTable();
  if (id === undefined || table.length === 0) throw new Error('cannot read the mount table');

  return table.find((e) => e.id === Number(id) && e.type === RCLONE_TYPE) ?? null;
}

function rcloneProcesses(mount: MountEntry): number[] {
  const owner = Number(/(?:^|,)user_id=(\d+)/.exec(mount.superOptions)?.[1] ?? 0);
  const isRclone = (pid: number): boolean => readSafe(pidPath(pid, 'comm')).includes('rclone');
  const isTrusted = (pid: number): boolean =>
    uidsOf(pid)?.every((uid) => uid === 0 || uid === owner) === true;

  return processes().filter(isRclone).filter(isTrusted);
}

function openFilesOf(pid: number): { fd: string; path: string }[] {
  return namesSafe(pidPath(pid, 'fd'))
    .map((fd) => ({ fd, path: linkSafe(pidPath(pid, `fd/${fd}`)) }));
}

/** The possible records of a cached file. The cache's own path can contain `DATA_DIR` too. */
function recordsOf(pid: number, data: string): CacheRecord[] {
  const records: CacheRecord[] = [];
  for (let at = data.indexOf(DATA_DIR); at >= 0; at = data.indexOf(DATA_DIR, at + 1)) {
    const cache = data.slice(0, at);
    const below = data.slice(at + DATA_DIR.length);
    const path = pidPath(pid, 'root') + cache + RECORD_DIR + below;
    records.push({ pid, dataDir: cache + DATA_DIR, path });
  }
  return records;
}

/** @param name the unique name of a file that is open and has been written to */
async function findRecord(mount: MountEntry, name: string): Promise<CacheRecord | null> {
  for (const pid of rcloneProcesses(mount)) {
    const cached = openFilesOf(pid).filter(({ path }) => basename(path) === name);
    for (const record of cached.flatMap(({ path }) => recordsOf(pid, path))) {
      const text = await fs.promises.readFile(record.path, 'utf8').catch(() => '');
      if (stateOf(text) === 'pending') return record;
    }
  }
  return null;
}

function offsetsOf({ pid, dataDir }: CacheRecord): string[] {
  const cached = openFilesOf(pid).filter(({ path }) => path.startsWith(dataDir));
  return cached.flatMap(({ fd, path }) => {
    const fdinfo = readSafe(pidPath(pid, `fdinfo/${fd}`));
    const offset = /^pos:\s+([1-9]\d*)/m.exec(fdinfo)?.[1];
    return offset === undefined ? [] : `${offset} ${path}`;
  });
}

/** The open descriptor keeps the last contents of a record that is evicted between two polls. */
async function follow(record: CacheRecord): Promise<CachedUpload> {
  const kept = await fs.promises.open(record.path, 'r');
  const lastState = async (): Promise<UploadState['state']> => {
    const { buffer, bytesRead } =
      await kept.read({ buffer: Buffer.alloc(RECORD_BYTES_MAX), position: 0 });
    const text = buffer.toString('utf8', 0, bytesRead);
    return stateOf(text) === 'uploaded' ? 'uploaded' : 'lost';
  };

  return {
    async poll() {
      const text = await readIfPresent(record.path);
      const state = text === null ? await lastState() : stateOf(text) ?? 'pending';
      return { state, offsets: offsetsOf(record) };
    },
    close: () => kept.close(),
  };
}

/** Without a write cache, rclone accepts only sequential writes. */
async function probe(mount: MountEntry, dir: string): Promise<Probed> {
  const { O_CREAT, O_DIRECT, O_EXCL, O_WRONLY } = fs.constants;
  const name = `.probe.${randomBytes(8).toString('hex')}.partial`;
  // The kernel's own writeback cache would join the two writes.
  const flags = O_WRONLY | O_CREAT | O_EXCL | O_DIRECT;
  const file = await fs.promises.open(join(dir, name), flags, 0o600);
  try {
    await file.write('0', 0);
    await file.write('1', 0);

    const record = await findRecord(mount, name);
    if (record === null) return { cache: 'opaque' };
    return { cache: 'visible', records: record.path.slice(0, -name.length) };
  } catch (e) {
    if ((e as NodeJS.ErrnoException).code === 'ESPIPE') return { cache: 'none' };
    throw e;
  } finally {
    await file.close().catch(() => undefined);
    await fs.promises.unlink(join(dir, name)).catch(() => undefined);
  }
}

async function probed(dir: string): Promise<Probed> {
  await using opened = await fs.promises.open(dir, 'r');
  const mount = rcloneMountOf(opened.fd);
  if (mount === null || mount.isReadOnly) return { cache: 'none' };

  const { mark } = connectionOf(mount.minor);
  const known = probes.get(dir);
  // Without sysfs, a new mount cannot be told from the last one.
  if (known?.mark === mark && mark !== 0) return await known.result;

  const result = probe(mount, dir);
  probes.set(dir, { mark, result });
  result.catch(() => probes.delete(dir));
  return await result;
}

/** The first call for an rclone mount writes a temporary file to `dir`. */
export async function writeCacheOf(dir: string): Promise<WriteCache> {
  return (await probed(dir)).cache;
}

/**
 * Whether an existing file may be only in a write cache. It probes as `writeCacheOf` does.
 * A `cached` file is stored, but reading it need not reach the remote.
 * @param name relative to `dir`
 */
export async function cacheStateOf(dir: string, name: string):
Promise<'stored' | 'cached' | 'pending' | 'opaque'> {
  const found = await probed(dir);
  if (found.cache !== 'visible') return found.cache === 'none' ? 'stored' : 'opaque';

  const text = await readIfPresent(found.records + name);
  if (text !== null) return stateOf(text) === 'uploaded' ? 'cached' : 'pending';

  // No dirty file is evicted. The directory is gone if rclone or its whole cache is.
  const hasRecords = await fs.promises.access(found.records).then(() => true, () => false);
  if (hasRecords) return 'stored';

  probes.delete(dir);
  return await writeCacheOf(dir) === 'opaque' ? 'opaque' : 'stored';
}

/**
 * @param path of a new file with a unique name, which is open as `fd` and has all its data
 * @param dir a directory above it, for `writeCacheOf`
 * @returns null unless the mount has a visible cache
 */
export async function cachedUploadOf(fd: number, path: string, dir: string):
Promise<CachedUpload | null> {
  const mount = rcloneMountOf(fd);
  if (mount === null) return null;

  const record = await findRecord(mount, basename(path));
  if (record !== null) return await follow(record);

  // After its cached data is deleted, rclone accepts writes, fsync and rename, and lists the file.
  return await writeCacheOf(dir) === 'visible' ? LOST_UPLOAD : null;
}
