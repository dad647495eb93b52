/**
 * `scoutfs archive verify --manifest FILE [DIR]`: checks that the archive has each file of a
 * manifest, with that SHA-256.
 *
 * Invariant: an entry counts only if its real path is in the volume, and below DIR if there is one.
 * Absolute names and `..` would otherwise let another tree pass for DIR.
 */
import * as fs from 'node:fs';
import { dirname, isAbsolute, join } from 'node:path';
import type { ManifestStep, MountedVolume, SourceResult } from '../../archiver.js';
import { FileCommands, MISSING, compareManifest, unreadable } from '../../archiver.js';
import { limitHeap } from '../../env/heap.js';
import { isBelow } from '../../env/os/mount_table.js';
import { decodePath, encodePath, realPath } from '../../env/os/path_bytes.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { strerror } from '../../observe/strerror.js';
import { inBatches, mapAhead } from '../../util/async.js';
import { BoundedCache } from '../../util/bounded_cache.js';
import type { Args, CommandIo } from '../command.js';
import { UsageError } from '../command.js';
import { paceOutput } from '../crash.js';
import { toolProgress } from '../progress.js';
import { FileArguments } from './files.js';
import type { ManifestEntry } from './manifest_input.js';
import { isBagIt, readManifest } from './manifest_input.js';
import { withArchive, withProgress } from './session.js';
import { printOutcome, printSummary, statDirectory } from './verify_source.js';

const PAGE_ENTRIES = 1024;
const LOOKUPS_PARALLEL = 8;
const DIRECTORIES_MAX = 10_000;
const PATH_BYTES_MAX = 4096;

const exists = (path: string): boolean => fs.existsSync(encodePath(path));
const existingAncestor = (path: string): string =>
  (exists(path) || path === dirname(path) ? path : existingAncestor(dirname(path)));

function failureOf(e: unknown): SourceResult {
  const { errno } = asScoutfsError(e);
  if (errno === 'ENOENT' || errno === 'ENOTDIR') return MISSING;
  return unreadable(errnoError('EIO', `cannot look it up: ${strerror(errno)}`));
}

/** Finds inodes as open(2) would, but follows no final symlink, and opens no file. */
class Names {
  private readonly directories =
    new BoundedCache<string, Promise<bigint | SourceResult>>(DIRECTORIES_MAX);

  /** @param realDir null stands for the working directory, which names may leave */
  constructor(private readonly volume: MountedVolume, private readonly realDir: string | null) {}

  async find({ path, sha256 }: ManifestEntry): Promise<ManifestStep> {
    const found = await this.lookUp(decodePath(path)).catch(failureOf);
    return typeof found === 'bigint' ? { path, ino: found, sha256 } : { path, ino: 0n, ...found };
  }

  private async lookUp(name: string): Promise<bigint | SourceResult> {
    const path = isAbsolute(name) ? name : `${this.realDir ?? '.'}/${name}`;
    const nameAt = path.lastIndexOf('/') + 1;
    const parent = path.slice(0, nameAt);
    const dirIno = await this.directories.getOrCompute(parent, () => this.directory(parent));
    if (typeof dirIno !== 'bigint') return dirIno;

    const ino = await this.volume.lookUp(dirIno, encodePath(path.slice(nameAt)));
    if (ino !== undefined) return ino ?? MISSING;
    return this.inVolume(await fs.promises.lstat(encodePath(path), { bigint: true }));
  }

  private async directory(path: string): Promise<bigint | SourceResult> {
    const real = await fs.promises.realpath(encodePath(path), 'buffer');
    if (this.realDir !== null && !isBelow(decodePath(real), this.realDir)) {
      return { outcome: 'missing', reason: 'it is outside the directory that is checked' };
    }
    return this.inVolume(await fs.promises.stat(real, { bigint: true }));
  }

  private inVolume({ dev, ino }: fs.BigIntStats): bigint | SourceResult {
    if (dev === this.volume.root.dev) return ino;
    return { outcome: 'missing', reason: 'it is not in the volume' };
  }
}

/** @returns DIR, which defaults to the bag of a BagIt manifest */
function directoryOf(args: Args, io: CommandIo, manifest: string): string | undefined {
  if (args.rest().length > 1) throw new UsageError('give at most one directory with --manifest');
  if (args.rest().length === 1) return new FileArguments(args, io, 'verify').paths[0];

  const bag = dirname(manifest);
  return isBagIt(manifest) && exists(join(bag, 'bagit.txt')) ? bag : undefined;
}

/** The volume of `-p PATH`, of DIR, or else of the first entry. */
function volumePathOf(args: Args, dir: string | undefined, first: ManifestEntry): string {
  const name = decodePath(first.path.subarray(0, PATH_BYTES_MAX));
  return args.value('path') ?? dir ?? existingAncestor(dirname(name));
}

export async function runVerifyManifest(args: Args, io: CommandIo, manifest: string):
Promise<number> {
  if (args.flag('online') || args.flag('source') || args.values('manifest').length > 1) {
    throw new UsageError('give --manifest once, and without --online or --source');
  }
  const dir = directoryOf(args, io, manifest);

  await using rest = readManifest(manifest);
  const first = (await rest.next()).value as ManifestEntry;
  async function* entries(): AsyncGenerator<ManifestEntry> {
    yield first;
    yield* rest;
  }

  limitHeap();
  return await withArchive(args, io, (ctx, volume) => FileCommands.run(ctx, async (commands) => {
    if (dir !== undefined) await statDirectory(volume, encodePath(dir));
    const names = new Names(volume, dir === undefined ? null : realPath(dir));
    const steps = mapAhead(entries(), LOOKUPS_PARALLEL, (entry) => names.find(entry));
    const files = commands.digests(args.flag('read'));

    const counts = { same: 0, changed: 0, missing: 0, unarchived: 0, unreadable: 0, unchecked: 0 };
    const amount = { files: 0, bytes: 0 };
    let total = 0;
    const problem = await withProgress(io, (progress) => {
      progress.count('files checked', total);
    }, () => compareManifest(ctx, files, inBatches(steps, PAGE_ENTRIES), (entry) => {
      const outcome = entry.needsRead === true ? 'unchecked' : entry.outcome;
      counts[outcome as keyof typeof counts]++;
      total++;
      if (outcome === 'same') {
        amount.files++;
        amount.bytes += entry.file?.size ?? 0;
      } else {
        printOutcome(io, outcome, entry.path, entry.reason);
      }
    }, paceOutput), toolProgress(io));

    printSummary(io, counts, amount, problem);
    const passed = problem === null && counts.same === total;
    io.result(
      { passed, ...counts, ...amount, read_bytes: files.readBytes, catalogue_error: problem });
    if (passed) return 0;
    return problem === null && counts.same + counts.unchecked === total ? 4 : 1;
  }), { path: volumePathOf(args, dir, first) });
}
