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
import { decodePath, encodePath } from '../../env/os/path_bytes.js';
import { Submounts } from '../../env/os/submounts.js';
import { asScoutfsError } from '../../observe/errors.js';
import { strerrorNr } from '../../observe/strerror.js';
import { mapAhead } from '../../util/async.js';
import { printable } from '../../util/text.js';
import type { Args, CommandIo } from '../command.js';
import { bytesJson, pathOf } from '../mounted.js';

const STATS_PARALLEL = 8;
const FAILURES_KEPT_MAX = 1000;

export function pathText(path: Buffer): string {
  return printable(path.toString());
}

export class FileArguments {
  failed = 0;
  private readonly failures: object[] = [];
  paths: string[];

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
    this.io.err(`scoutfs: archive ${this.command}: '${pathText(path)}': ${printable(reason)}`);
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
    yield* this.below(path, stats, argument, submounts, []);
  }

  /** @param relative the names from the argument to `path` */
  private async *below(path: Buffer, stats: fs.BigIntStats, argument: number, submounts: Submounts,
    relative: readonly Buffer[]): AsyncGenerator<NamedFile> {
    if (stats.isFile()) {
      const { ino, size, nlink } = stats;
      yield { path, ino, size: Number(size), nlink: Number(nlink), argument };
    }
    if (!stats.isDirectory()) return;
    if (this.withDirectories) {
      yield { path, ino: stats.ino, size: 0, nlink: 1, argument, isDirectory: true };
    }
    const names = await this.attempt(path, () => fs.promises.readdir(path, 'buffer')) ?? [];
    const prefix = path.at(-1) === 0x2f ? path : Buffer.concat([path, Buffer.from('/')]);
    const wanted = names.filter((name) => stats.ino !== ROOT_INO || name.toString() !== STATE_DIR)
      .filter((name) => !submounts.covers([...relative, name]))
      .sort((a, b) => Buffer.compare(a, b));
    const children = mapAhead(wanted, STATS_PARALLEL, async (name) => {
      const child = Buffer.concat([prefix, name]);
      const lstat = (): Promise<fs.BigIntStats | null> => fs.promises.lstat(child, { bigint: true })
        .catch((e: unknown) => {
          if (asScoutfsError(e).errno !== 'ENOENT') throw e;
          return null;
        });
      return { name, child, found: await this.attempt(child, lstat) };
    });
    for await (const { name, child, found } of children) {
      if (found?.dev !== stats.dev) continue;
      yield* this.below(child, found, argument, submounts, [...relative, name]);
    }
  }
}
