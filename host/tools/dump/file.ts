/**
 * The dump file named on the command line, for writing or reading; `-` is a pipe.
 *
 * An incomplete dump never has the requested name: it is written to a temporary file in the same
 * directory and renamed once it is durable. An existing file is replaced only if it is a dump,
 * because other commands take a device in this argument position, and never by the dump of a
 * corrupt volume. A dump is verified in full before it is used, so input from a pipe is first
 * copied to a temporary file.
 */
import * as fs from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { promisify } from 'node:util';
import { isDump } from './reader.js';
import { Spool } from './spool.js';
import type { DumpSink } from './writer.js';
import { hasSuperMagic } from '../../disk/super.js';
import type { Device } from '../../env/device.js';
import type { Env } from '../../env/env.js';
import { O_TMPFILE, canLinkOpenFiles, linkOpenFile } from '../../env/os/tree_calls.js';
import { removeFile, syncPath } from '../../env/os/whole_file.js';
import { scratchDir } from '../../env/scratch.js';
import { ScoutfsError, asScoutfsError } from '../../observe/errors.js';
import { strerrorNr } from '../../observe/strerror.js';
import { bytesText, hex16 } from '../../util/text.js';

const STDIN = 0;
const STDOUT = 1;
const PIPE = '-';
export const CORRUPT_SUFFIX = '.corrupt';
/** Retry delay for a non-blocking pipe that is not ready. */
const FULL_PIPE_MS = 5;
const COPY_BYTES = 1 << 20;
/** Free space that a dump does not count on: this part of the file system, up to a limit. */
const [MARGIN_PART, MARGIN_BYTES_MAX] = [0.01, 64 << 20];
/** The spool's part of the free space. Dumps of other volumes may need the rest. */
const SPOOL_PART = 1 / 4;
/** A new file is written and synced in batches of this size. */
const BATCH_BYTES = 16 << 20;
/** ZFS and btrfs free the space of a removed file with a later commit. */
const [FREE_POLL_MS, FREE_WAIT_MS] = [1000, 40_000];
const SIGNALS = ['SIGINT', 'SIGTERM', 'SIGHUP'] as const;
/** A shell reports 128 + the signal number for a killed process. */
const SIGNAL_STATUS = 128;
const SIGNAL_NRS = { SIGINT: 2, SIGTERM: 15, SIGHUP: 1 };

/**
 * Removes a file from the directory of a dump that has run out of space.
 * @param roomBytes the size that the dump has reached
 * @returns the size of that file; null if nothing is to be removed
 */
export type MakeRoom = (roomBytes: number) => number | null;

interface Written<T> {
  result: T;
  /** The requested path, unless the dump has got another name. */
  path: string;
}

export const isOutOfSpace = (e: unknown): boolean =>
  ['ENOSPC', 'EDQUOT'].includes(asScoutfsError(e).errno);

/** The space for dumps in a directory; practically unlimited if the file system does not say. */
export function freeBytes(dir: string): number {
  try {
    const { bavail, blocks, frsize } = fs.statfsSync(dir);
    const marginBytes = Math.min(MARGIN_BYTES_MAX, Math.floor(blocks * frsize * MARGIN_PART));
    return blocks === 0 ? Number.MAX_SAFE_INTEGER : Math.max(0, bavail * frsize - marginBytes);
  } catch {
    return Number.MAX_SAFE_INTEGER;
  }
}

function refuse(message: string): never {
  throw new ScoutfsError('BAD_DUMP_FILE', 'EINVAL', { message });
}

function failed(path: string, doing: string, e: unknown): ScoutfsError {
  const { errno, code } = asScoutfsError(e);
  const why: Record<string, string> = {
    ENOSPC: 'no space left on device; write the dump elsewhere',
    EPIPE: 'the reader closed the pipe',
  };
  return new ScoutfsError('DUMP_FILE_IO', errno, {
    message: `${path}: ${doing} failed: ${why[code] ?? strerrorNr(errno)}`, cause: e,
  });
}

/** Writes all of `bytes`, even to a non-blocking pipe. */
async function writeAll(env: Env, fd: number, path: string, bytes: Uint8Array,
  offset: number | null = null): Promise<void> {
  for (let at = 0; at < bytes.length;) {
    try {
      at += await new Promise<number>((resolve, reject) => {
        fs.write(fd, bytes, at, bytes.length - at, offset === null ? null : offset + at, (e, n) => {
          if (e === null) resolve(n);
          else reject(e);
        });
      });
    } catch (e) {
      if (asScoutfsError(e).errno !== 'EAGAIN') throw failed(path, 'writing', e);
      await env.clock.sleep(FULL_PIPE_MS);
    }
  }
}

/** A new dump may replace only an empty file or an older dump, or if forced, any but an image. */
async function checkReplaceable(env: Env, path: string, stat: fs.Stats, force: boolean | null):
Promise<void> {
  if (stat.isDirectory()) refuse(`${path}: is a directory; specify a file in it`);
  if (stat.isBlockDevice()) refuse(`${path}: is a device; a dump must be written to a file`);
  if (!stat.isFile() || stat.size === 0) return;
  const file = await env.openDevice(path, { readOnly: true, direct: false });
  try {
    if (await isDump(file)) return;
    if (await hasSuperMagic(file)) refuse(`${path}: is a device of a volume; specify another file`);
  } finally {
    await file.close();
  }
  if (force === true) return;
  refuse(`${path}: exists and is not a dump; choose another name${
    force === null ? '' : ', or use -f to replace it'}`);
}

/** Removes `path` if a signal terminates the process. @returns a function that cancels this */
function removeOnSignal(path: string): () => void {
  const stop = (signal: NodeJS.Signals): void => {
    removeFile(path);
    process.exit(SIGNAL_STATUS + SIGNAL_NRS[signal as (typeof SIGNALS)[number]]);
  };
  for (const s of SIGNALS) process.once(s, stop);
  return () => { for (const s of SIGNALS) process.off(s, stop); };
}

/** @returns a new file without a name, or -1 if it cannot be created or could not be linked */
function openUnnamed(dir: string): number {
  try {
    return canLinkOpenFiles() ? fs.openSync(dir, O_TMPFILE | fs.constants.O_WRONLY, 0o600) : -1;
  } catch {
    return -1;
  }
}

/**
 * A file that gets its name when it is complete.
 *
 * Until then it has none (O_TMPFILE), so that not even SIGKILL leaves it behind. Where the file
 * system lacks that, as NFS does, it has a temporary name from the first write on. Before that the
 * volume is checked, which blocks the signal handler that would remove the file.
 */
class NewFile {
  readonly spool: Spool;
  private syncedBytes = 0;
  private batch: Uint8Array[] = [];
  private batchBytes = 0;
  /** The size at which the last removal has proved to help, and the time left to wait for that. */
  private awaited = { sizeBytes: 0, leftMs: 0 };
  private hasRemovedDump = false;
  private readonly partial: string;
  private fd: number;
  private readonly isUnnamed: boolean;
  private forget = (): void => undefined;

  /** @param shown the name for messages */
  constructor(private readonly env: Env, private readonly dir: string,
    private readonly shown: string, private readonly makeRoom?: MakeRoom) {
    this.partial = join(dir, `.scoutfs-dump.${hex16(env.random.u64())}.partial`);
    this.spool = new Spool(this.partial, freeBytes(dir) * SPOOL_PART);
    this.fd = openUnnamed(dir);
    this.isUnnamed = this.fd !== -1;
    if (this.isUnnamed) return;
    fs.closeSync(this.make());
    removeFile(this.partial);
  }

  async write(bytes: Uint8Array): Promise<void> {
    if (this.fd === -1) {
      this.fd = this.make();
      this.forget = removeOnSignal(this.partial);
    }
    this.batch.push(bytes);
    this.batchBytes += bytes.length;
    if (this.batchBytes >= BATCH_BYTES) await this.writeBatch();
  }

  /** Syncs the file and gives it its final name. */
  async finish(name: string): Promise<void> {
    await this.writeBatch();
    try {
      fs.fsyncSync(this.fd);
      // Only a rename replaces an older dump atomically.
      if (this.isUnnamed) await linkOpenFile(this.fd, Buffer.from(this.partial));
      fs.renameSync(this.partial, join(this.dir, name));
      syncPath(this.dir);
    } catch (e) {
      throw failed(this.shown, 'writing', e);
    }
  }

  close(): void {
    this.spool.close();
    if (this.fd === -1) return;
    fs.closeSync(this.fd);
    removeFile(this.partial);
    this.forget();
  }

  /** NFS reports ENOSPC late and drops the data, so a retry repeats all that is not synced. */
  private async writeBatch(): Promise<void> {
    const bytes = Buffer.concat(this.batch);
    [this.batch, this.batchBytes] = [[], 0];
    if (freeBytes(this.dir) < bytes.length + this.spool.sizeBytes) this.dropSpool();
    for (;;) {
      try {
        await writeAll(this.env, this.fd, this.shown, bytes, this.syncedBytes);
        await promisify(fs.fdatasync)(this.fd)
          .catch((e: unknown) => { throw failed(this.shown, 'writing', e); });
        this.syncedBytes += bytes.length;
        return;
      } catch (e) {
        if (!isOutOfSpace(e) || !await this.freeSpace()) throw e;
      }
    }
  }

  /**
   * Gives up the spool, and then old dumps for as long as that lets the file grow. Only writes
   * count as evidence: statfs shows neither quotas nor whether reserved blocks are usable.
   * @returns whether to retry the write
   */
  private async freeSpace(): Promise<boolean> {
    if (this.dropSpool()) return true;
    const { size } = fs.fstatSync(this.fd);
    if (size < this.awaited.sizeBytes) {
      if (this.awaited.leftMs > 0) {
        this.awaited.leftMs -= FREE_POLL_MS;
        await this.env.clock.sleep(FREE_POLL_MS);
        return true;
      }
      if (this.hasRemovedDump) return false;
    }
    const removedBytes = this.makeRoom?.(size) ?? null;
    if (removedBytes === null) return false;
    this.hasRemovedDump = true;
    this.expectSpace(removedBytes);
    return true;
  }

  /** @returns whether it took any space */
  private dropSpool(): boolean {
    if (this.spool.sizeBytes === 0) return false;
    this.expectSpace(this.spool.sizeBytes);
    this.spool.close();
    return true;
  }

  /** Half is enough, because other processes write too. */
  private expectSpace(bytes: number): void {
    this.awaited = { sizeBytes: fs.fstatSync(this.fd).size + bytes / 2, leftMs: FREE_WAIT_MS };
  }

  private make(): number {
    try {
      return fs.openSync(this.partial, 'wx', 0o600);
    } catch (e) {
      throw failed(this.shown, 'creating it', e);
    }
  }
}

/** Runs `fn` with a new file in `dir`, whose name may depend on the result. */
export async function withDumpIn<T>(env: Env, dir: string, fn: (sink: DumpSink) => Promise<T>,
  nameOf: (result: T) => string | Promise<string>, shown = dir, makeRoom?: MakeRoom): Promise<T> {
  const file = new NewFile(env, dir, shown, makeRoom);
  try {
    const result = await fn(file);
    await file.finish(await nameOf(result));
    return result;
  } finally {
    file.close();
  }
}

/** The name for the dump of a corrupt volume. What `path` has may be the last good dump. */
async function pathForCorrupt(env: Env, path: string): Promise<string> {
  if ((fs.statSync(path, { throwIfNoEntry: false })?.size ?? 0) === 0) return path;

  const other = path + CORRUPT_SUFFIX;
  const stat = fs.statSync(other, { throwIfNoEntry: false });
  if (stat !== undefined) await checkReplaceable(env, other, stat, null);
  return other;
}

async function writeFile<T>(env: Env, given: string, fn: (sink: DumpSink) => Promise<T>,
  isCorrupt?: (result: T) => boolean): Promise<Written<T>> {
  if (given.endsWith('/')) refuse(`${given}: no such directory; specify a file`);
  const wanted = fs.existsSync(given) ? fs.realpathSync(given) : given;

  let path = wanted;
  const result = await withDumpIn(env, dirname(wanted), fn, async (dumped) => {
    if (isCorrupt?.(dumped) === true) path = await pathForCorrupt(env, wanted);
    return basename(path);
  }, given);
  return { result, path: path === wanted ? given : path };
}

/**
 * Runs `fn` with the destination of a dump.
 * @param source the device being dumped, which must not be the destination
 * @param force null if the command has no such option
 * @throws BAD_DUMP_FILE (EINVAL), DUMP_FILE_IO
 */
export async function withDumpOutput<T>(env: Env, path: string, source: string | null,
  force: boolean | null, fn: (sink: DumpSink) => Promise<T>, isCorrupt?: (result: T) => boolean):
Promise<Written<T>> {
  const writeTo = async (fd: number, name: string): Promise<Written<T>> =>
    ({ result: await fn({ write: (bytes) => writeAll(env, fd, name, bytes) }), path });
  if (path === PIPE) return writeTo(STDOUT, 'standard output');

  const stat = fs.statSync(path, { throwIfNoEntry: false });
  if (stat === undefined) return writeFile(env, path, fn, isCorrupt);
  const from = source === null ? null : fs.statSync(source);
  if (stat.ino === from?.ino && stat.dev === from.dev) {
    refuse(`${path}: is the device being dumped; specify another file`);
  }
  await checkReplaceable(env, path, stat, force);
  if (stat.isFile()) return writeFile(env, path, fn, isCorrupt);
  // A named pipe, or /dev/null.
  const fd = fs.openSync(path, 'w');
  try {
    return await writeTo(fd, path);
  } finally {
    fs.closeSync(fd);
  }
}

/** Copies a pipe into an unlinked temporary file, and opens that. */
async function openPipe(env: Env, fd: number, name: string): Promise<Device> {
  const dir = fs.mkdtempSync(join(scratchDir(), 'scoutfs-dump-'));
  const copy = join(dir, 'dump');
  const forget = removeOnSignal(copy);
  try {
    const to = fs.openSync(copy, 'wx', 0o600);
    try {
      const buffer = new Uint8Array(COPY_BYTES);
      for (let n = -1; n !== 0;) {
        n = await readSome(env, fd, name, buffer);
        await writeAll(env, to, `${dir} (the copy of ${name}, see TMPDIR)`, buffer.subarray(0, n));
      }
    } finally {
      fs.closeSync(to);
    }
    const file = await env.openDevice(copy, { readOnly: true, direct: false });
    return Object.create(file, { path: { value: name } }) as Device;
  } finally {
    fs.rmSync(dir, { recursive: true, force: true });
    forget();
  }
}

/** @returns the number of bytes read; 0 at EOF */
async function readSome(env: Env, fd: number, name: string, buffer: Uint8Array): Promise<number> {
  for (;;) {
    try {
      return await new Promise<number>((resolve, reject) => {
        fs.read(fd, buffer, 0, buffer.length, null, (e, n) => {
          if (e === null) resolve(n);
          else reject(e);
        });
      });
    } catch (e) {
      if (asScoutfsError(e).errno !== 'EAGAIN') throw failed(name, 'reading', e);
      await env.clock.sleep(FULL_PIPE_MS);
    }
  }
}

/**
 * Creates sparse files of the given sizes and runs `fn`. Removes them if `fn` fails.
 * @throws DUMP_FILE_IO (EEXIST and others)
 */
export async function withNewImages<T>(images: readonly (readonly [path: string, bytes: number])[],
  fn: () => Promise<T>): Promise<T> {
  const made: string[] = [];
  try {
    for (const [path, bytes] of images) {
      try {
        fs.closeSync(fs.openSync(path, 'wx', 0o600));
        made.push(path);
        fs.truncateSync(path, bytes);
      } catch (e) {
        throw failed(path, `creating a file of ${bytesText(bytes)}`, e);
      }
    }
    return await fn();
  } catch (e) {
    for (const path of made) removeFile(path);
    throw e;
  }
}

/** Opens a dump for reading. @throws open errors */
export async function openDumpInput(env: Env, path: string): Promise<Device> {
  if (path === PIPE) return openPipe(env, STDIN, 'standard input');
  const stat = fs.statSync(path, { throwIfNoEntry: false });
  if (stat?.isFIFO() !== true) return env.openDevice(path, { readOnly: true, direct: false });
  const fd = fs.openSync(path, 'r');
  try {
    return await openPipe(env, fd, path);
  } finally {
    fs.closeSync(fd);
  }
}
