/**
 * The PATH arguments of `ls`, `du`, `copy`, `release` and `stage`: regular files, and all regular
 * files below directories. Symlinks below a directory and other mounts are not followed.
 *
 * One path that fails is reported and does not stop the others; the exit status is then 1.
 */
import * as fs from 'node:fs';
import { isAbsolute } from 'node:path';
import type { NamedFile } from '../../archiver.js';
import { ROOT_INO, STATE_DIR } from '../../archiver.js';
import { decodePath, encodePath, quotedPath } from '../../env/os/path_bytes.js';
import { Submounts } from '../../env/os/submounts.js';
import { asScoutfsError } from '../../observe/errors.js';
import { strerrorNr } from '../../observe/strerror.js';
import { forEachLimit } from '../../util/async.js';
import { printable } from '../../util/text.js';
import type { Args, CommandIo } from '../command.js';
import { bytesJson, pathOf } from '../mounted.js';
import type { Attributes, DirectoryReader, Listed } from './directory_reader.js';
import { attributesOf, lstatEntry, pathReader } from './directory_reader.js';

const FAILURES_KEPT_MAX = 1000;
const STATS_PARALLEL = 8;
/** The entries of a directory that are looked at together. */
const PAGE_ENTRIES = 128;

/** The walk below one argument. */
interface Walk {
  argument: number;
  dev: bigint;
  submounts: Submounts;
  /** The length of the argument with a final slash. */
  prefixBytes: number;
  reader: DirectoryReader;
}

interface Child extends Listed {
  path: Buffer;
  /** Set if it needs no description. */
  file?: NamedFile;
}

interface Subdirectory {
  path: Buffer;
  ino: bigint;
}

const withSlash = (path: Buffer): Buffer =>
  (path.at(-1) === 0x2f ? path : Buffer.concat([path, Buffer.from('/')]));

function namedFile(path: Buffer, { ino, size, nlink, view }: Attributes, argument: number):
NamedFile {
  return { path, ino, size, nlink, argument, view };
}

function directoryOf(path: Buffer, ino: bigint, { argument }: Walk): NamedFile {
  return { path, ino, size: 0, nlink: 1, argument, isDirectory: true };
}

export class FileArguments {
  failed = 0;
  private readonly failures: object[] = [];
  paths: string[];
  reader = pathReader;

  /** @param withDirectories also yields each directory, before its entries */
  constructor(private readonly args: Args, private readonly io: CommandIo,
    private readonly command: string, private readonly withDirectories = false) {
    // A relative path that does not exist here is tried in the mount that -p names.
    const base = args.value('path');
    this.paths = (args.rest().length === 0 ? [pathOf(args)] : args.rest()).map((path) =>
      (base === undefined || isAbsolute(path) || fs.existsSync(encodePath(path)) ? path
        : `${base}/${path}`));
  }

  /** A path in the volume that the command is about. */
  get volumePath(): string {
    return this.args.value('path') ?? this.paths.find((path) => fs.existsSync(encodePath(path)))
      ?? this.paths[0] ?? '.';
  }

  /** Makes the command cover the whole volume. */
  useRoot(root: string): void {
    this.paths = [root];
  }

  get status(): number {
    return this.failed === 0 ? 0 : 1;
  }

  /** For `--json`. */
  get result(): object {
    return { failed: this.failed, failures: this.failures };
  }

  fail(path: Buffer, reason: string): void {
    if (++this.failed <= FAILURES_KEPT_MAX) {
      this.failures.push({ ...bytesJson('path', path), reason });
    }
    this.io.err(`scoutfs: archive ${this.command}: ${quotedPath(path)}: ${printable(reason)}`);
  }

  /** @param dev the volume's device number */
  async *files(dev: bigint): AsyncGenerator<NamedFile, void, undefined> {
    for await (const page of this.pages(dev)) yield* page;
  }

  /** `files` in batches of this size. Unlike `inBatches`, it costs no promise for each file. */
  async *batches(dev: bigint, size: number): AsyncGenerator<NamedFile[], void, undefined> {
    const waiting: NamedFile[] = [];
    for await (const page of this.pages(dev)) {
      waiting.push(...page);
      while (waiting.length >= size) yield waiting.splice(0, size);
    }
    if (waiting.length > 0) yield waiting;
  }

  /** `files`, many at a time. */
  async *pages(dev: bigint): AsyncGenerator<NamedFile[], void, undefined> {
    for (const [argument, path] of this.paths.map(encodePath).entries()) {
      const stats = await this.attempt(path, () => fs.promises.stat(path, { bigint: true }));
      if (stats === null) continue;
      if (stats.dev !== dev) this.fail(path, 'it is in another file system');
      else if (stats.isFile() || stats.isDirectory()) yield* this.walk(path, stats, argument);
      else this.fail(path, 'it is not a regular file or a directory');
    }
  }

  /** For an additional walk, whose failures do not count. */
  silently(): FileArguments {
    const silent = new FileArguments(this.args, { ...this.io, err: () => undefined }, this.command,
      this.withDirectories);
    silent.paths = this.paths;
    silent.reader = this.reader;
    return silent;
  }

  private async attempt<T>(path: Buffer, call: () => Promise<T>): Promise<T | null> {
    try {
      return await call();
    } catch (e) {
      this.fail(path, strerrorNr(asScoutfsError(e).errno));
      return null;
    }
  }

  private async *walk(path: Buffer, stats: fs.BigIntStats, argument: number):
  AsyncGenerator<NamedFile[]> {
    // A relative path works even if its real path is too long or not searchable.
    const real = stats.isFile() ? null
      : await fs.promises.realpath(path, 'buffer').catch(() => null);
    const submounts = real === null ? new Submounts() : Submounts.below(decodePath(real));
    const reader = real === null || submounts.hasBindMounts ? pathReader : this.reader;
    const top = attributesOf(stats);
    const walk = { argument, dev: top.dev, submounts, prefixBytes: withSlash(path).length, reader };
    if (top.type === 'file') yield [namedFile(path, top, argument)];
    else yield* this.below(path, top.ino, walk);
  }

  /** @returns the attributes of the entries that exist, and are in the volume */
  private async lstatAll<T extends { path: Buffer }>(entries: readonly T[], { dev }: Walk):
  Promise<Map<T, Attributes>> {
    const all = new Map<T, Attributes>();
    await forEachLimit(entries, STATS_PARALLEL, async (entry) => {
      const found = await this.attempt(entry.path, () => lstatEntry(entry.path));
      if (found?.dev === dev) all.set(entry, found);
    });
    return all;
  }

  private async *below(path: Buffer, ino: bigint, walk: Walk): AsyncGenerator<NamedFile[]> {
    const { argument, reader } = walk;
    if (this.withDirectories) yield [directoryOf(path, ino, walk)];

    // A page spans directories, because most of them are much smaller than a batch call.
    for await (const page of reader.describe(this.listTree({ path, ino }, walk))) {
      const undescribed = page.filter(([{ file }, found]) => !file && !found);
      const stats = await this.lstatAll(undescribed.map(([child]) => child), walk);

      const files: NamedFile[] = [];
      for (const [child, described] of page) {
        const found = described ?? stats.get(child);
        if (child.file) {
          files.push(child.file);
        } else if (found?.type === 'file') {
          files.push(namedFile(child.path, found, argument));
        } else if (found?.type === 'directory') {
          // It has replaced the file since the listing.
          yield files.splice(0);
          yield* this.below(child.path, found.ino, walk);
        }
      }
      yield files;
    }
  }

  /** Lists a tree depth first, and each directory by name. */
  private async *listTree(top: Subdirectory, walk: Walk): AsyncGenerator<Child[]> {
    // Nested generators would pass each page through every level.
    const open = [this.list(top, walk)];
    for (let level; (level = open.at(-1)) !== undefined;) {
      const { value } = await level.next();
      if (value === undefined) open.pop();
      else if (Array.isArray(value)) yield value;
      else open.push(this.list(value, walk));
    }
  }

  /** Yields pages of entries, and each subdirectory at the point where its own entries belong. */
  private async *list({ path, ino: dirIno }: Subdirectory, walk: Walk):
  AsyncGenerator<Child[] | Subdirectory, undefined> {
    const { argument, submounts, prefixBytes, reader } = walk;
    const entries = await this.attempt(path, () => reader.entries(path, dirIno)) ?? [];
    const prefix = withSlash(path);
    const wanted = entries
      .filter(({ name }) => dirIno !== ROOT_INO || name.toString() !== STATE_DIR)
      .sort((a, b) => Buffer.compare(a.name, b.name));

    for (let at = 0; at < wanted.length; at += PAGE_ENTRIES) {
      const page = wanted.slice(at, at + PAGE_ENTRIES)
        .map(({ name, ino, isDirectory }) =>
          ({ name, ino, isDirectory, path: Buffer.concat([prefix, name]) }))
        .filter((entry) => submounts.isEmpty || !submounts.has(entry.path.subarray(prefixBytes)));
      const stats = await this.lstatAll(page.filter(({ ino }) => ino === undefined), walk);

      const children: Child[] = [];
      for (const entry of page) {
        const found = stats.get(entry);
        const ino = entry.ino ?? found?.ino;
        if (ino === undefined || found?.type === 'other') continue;

        const child: Child = { name: entry.name, path: entry.path, ino, dirIno };
        if (entry.isDirectory !== true && found?.type !== 'directory') {
          children.push(found ? { file: namedFile(child.path, found, argument), ...child } : child);
          continue;
        }

        if (this.withDirectories) {
          children.push({ file: directoryOf(child.path, ino, walk), ...child });
        }
        yield children.splice(0);
        yield child;
      }
      yield children;
    }
  }
}
