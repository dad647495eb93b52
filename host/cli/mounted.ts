/**
 * Shared helpers for the commands that work on a mounted file system.
 *
 * Commands with `-p PATH` use that path, else the environment variable
 * SCOUTFS_MOUNT_PATH, else the working directory. Any file or directory of the mount
 * will do. They work on our mounts and on those of a kernel module, whose ioctls have
 * the same numbers; host/api makes the calls. Spec: cli.md 1.3.
 */
import type { ArchiveFile, OpenMode } from '../api/file.js';
import { openFile } from '../api/open.js';
import type { Filesystem } from '../api/filesystem.js';
import { openFilesystem } from '../api/filesystem.js';
import type { ErrnoName } from '../observe/errors.js';
import { ScoutfsError, asScoutfsError } from '../observe/errors.js';
import { strerrorNr } from '../observe/strerror.js';
import type { Args, CommandIo, OptionSpec } from './command.js';
import { UsageError } from './command.js';
import { paceOutput } from './crash.js';
import type { Progress } from './progress.js';
import { startProgress } from './progress.js';

export const PATH_OPTION: OptionSpec = {
  short: 'p', long: 'path', value: 'PATH',
  description: 'A path in the filesystem (default: SCOUTFS_MOUNT_PATH or the working directory)',
};

/** Results per write. */
const BATCH = 1000;

/** The path that a command with `-p` works on. */
export function pathOf(args: Args): string {
  return args.value('path') ?? process.env['SCOUTFS_MOUNT_PATH'] ?? '.';
}

/** Opens the file system that the command targets, runs `fn`, closes it. */
export async function withFilesystem<T>(args: Args, fn: (fs: Filesystem) => Promise<T>):
Promise<T> {
  const fs = await openFilesystem(pathOf(args));
  try {
    return await fn(fs);
  } finally {
    await fs.close();
  }
}

/** Opens a file, runs `fn`, closes it. */
export async function withFile<T>(path: string, mode: OpenMode,
  fn: (file: ArchiveFile) => Promise<T>): Promise<T> {
  const file = await openFile(path, mode);
  try {
    return await fn(file);
  } finally {
    await file.close();
  }
}

/**
 * Runs an ioctl call and rewords its failure as `<what>: <text> (<number>)`.
 * @param as the errno that the command fails with, if not the ioctl's
 */
export async function explain<T>(what: string, fn: () => Promise<T>, as?: ErrnoName): Promise<T> {
  try {
    return await fn();
  } catch (e) {
    const { errno } = asScoutfsError(e);
    throw new ScoutfsError(as ?? errno, as ?? errno, {
      message: `${what}: ${strerrorNr(errno)}`, cause: e,
    });
  }
}

/**
 * Streams results, one line each, or one JSON object per line with `--json`. Results found before a
 * failure are still printed. If output is redirected, a terminal shows a running count.
 */
export async function printAll<T>(io: CommandIo, found: AsyncIterable<T> | Iterable<T>,
  line: (one: T, nr: number) => string | Uint8Array, json: (one: T) => object): Promise<void> {
  let texts: (string | Uint8Array)[] = [];
  let objects: object[] = [];
  const flush = (): void => {
    if (texts.length > 0) {
      io.write(Buffer.concat(texts.flatMap((text) => [Buffer.from(text), Buffer.from('\n')])));
    }
    if (objects.length > 0) io.results(objects);
    texts = [];
    objects = [];
  };
  let nr = 0;
  let progress: Progress | null = null;
  try {
    for await (const one of found) {
      if (io.json) objects.push(json(one));
      else texts.push(line(one, nr));
      nr += 1;
      if (nr % BATCH === 0) {
        flush();
        await paceOutput();
        // On a terminal, the results themselves show progress.
        progress ??= startProgress(process.stderr.isTTY && !process.stdout.isTTY);
        progress.count('results', nr);
      }
    }
  } finally {
    progress?.stop();
    flush();
  }
}

/**
 * Encodes a name or path (bytes) for JSON: as text, and also as `<key>_base64` if it is not valid
 * UTF-8.
 */
export function bytesJson(key: string, bytes: Buffer): Record<string, string> {
  const text = bytes.toString();
  return Buffer.from(text).equals(bytes) ? { [key]: text }
    : { [key]: text, [`${key}_base64`]: bytes.toString('base64') };
}

/** The value of a required option. @throws UsageError */
export function required(args: Args, long: string): string {
  const value = args.value(long);
  if (value === undefined) throw new UsageError(`must provide --${long}`);
  return value;
}
