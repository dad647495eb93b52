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
import { mapAhead } from '../../util/async.js';
import { printable } from '../../util/text.js';
import type { Args, CommandIo } from '../command.js';
import { bytesJson, pathOf } from '../mounted.js';
import type { Attributes, DirectoryReader } from './directory_reader.js';
import { attributesOf, pathReader } from './directory_reader.js';

const FAILURES_KEPT_MAX = 1000;

/** The walk below one argument. */
interface Walk {
  argument: number;
  submounts: Submounts;
  reader: DirectoryReader;
}

function namedFile(path: Buffer, { ino, size, nlink }: Attributes, argument: number): NamedFile {
  return { path, ino, size, nlink, argument };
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
    for (const [argument, path] of this.paths.map(encodePath).entries()) {
      const stats = await this.attempt(path, () => fs.promises.stat(path, { bigint: true }));
      if (stats === null) continue;
      if (stats.dev !== dev) this.fail(path, 'it is in another file system');
      else if (stats.isFile() || stats.isDirectory()) yield* this.walk(path, stats, argument);
      else this.fail(path, 'it is not a regular file or a directory');
    }
  }

  /** For an additional walk, whose failures do not count. */
  filesSilently(dev: bigint): AsyncIterable<NamedFile> {
    const silent = new FileArguments(this.args, { ...this.io, err: () => undefined }, this.command,
      this.withDirectories);
    silent.paths = this.paths;
    silent.reader = this.reader;
    return silent.files(dev);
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
  AsyncGenerator<NamedFile> {
    // A relative path works even if its real path is too long or not searchable.
    const real = stats.isFile() ? null
      : await fs.promises.realpath(path, 'buffer').catch(() => null);
    const submounts = real === null ? new Submounts() : Submounts.below(decodePath(real));
    const reader = real === null || submounts.hasBindMounts ? pathReader : this.reader;
    const top = attributesOf(stats);
    if (top.type === 'file') yield namedFile(path, top, argument);
    else yield* this.below(path, top, { argument, submounts, reader }, []);
  }

  /** @param relative the names from the argument to the directory `path` */
  private async *below(path: Buffer, { ino, dev }: Attributes, walk: Walk,
    relative: readonly Buffer[]): AsyncGenerator<NamedFile> {
    const { argument, submounts, reader } = walk;
    if (this.withDirectories) yield { path, ino, size: 0, nlink: 1, argument, isDirectory: true };

    const entries = await this.attempt(path, () => reader.entries(path, ino)) ?? [];
    const prefix = path.at(-1) === 0x2f ? path : Buffer.concat([path, Buffer.from('/')]);
    const wanted = entries.filter(({ name }) => ino !== ROOT_INO || name.toString() !== STATE_DIR)
      .filter(({ name }) => !submounts.covers([...relative, name]))
      .sort((a, b) => Buffer.compare(a.name, b.name));
    const children = mapAhead(wanted, reader.parallel, async (entry) => {
      const child = Buffer.concat([prefix, entry.name]);
      const found = await this.attempt(child, () => reader.attributes(child, entry));
      return { name: entry.name, child, found };
    });

    for await (const { name, child, found } of children) {
      if (found?.dev !== dev) continue;
      if (found.type === 'file') yield namedFile(child, found, argument);
      if (found.type === 'directory') yield* this.below(child, found, walk, [...relative, name]);
    }
  }
}
