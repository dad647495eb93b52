/**
 * `scoutfs archive verify --manifest FILE [DIR]`: checks that the archive has each file of a
 * manifest, with that SHA-256.
 */
import * as fs from 'node:fs';
import { dirname, join } from 'node:path';
import { FileCommands, compareManifest } from '../../archiver.js';
import { limitHeap } from '../../env/heap.js';
import { isScoutfs, mountOf, mountTable } from '../../env/os/mount_table.js';
import { decodePath, encodePath, escapePath, realPath } from '../../env/os/path_bytes.js';
import { inBatches, mapAhead } from '../../util/async.js';
import type { Args, CommandIo } from '../command.js';
import { UsageError } from '../command.js';
import { paceOutput } from '../crash.js';
import { toolProgress } from '../progress.js';
import { FileArguments } from './files.js';
import type { ManifestEntry } from './manifest_input.js';
import { isBagIt, readManifest } from './manifest_input.js';
import { ManifestNames } from './manifest_names.js';
import { withArchive, withProgress } from './session.js';
import { printOutcome, printSummary, statDirectory } from './verify_source.js';

const PAGE_ENTRIES = 4096;
const PATH_BYTES_MAX = 4096;

const exists = (path: string): boolean => fs.existsSync(encodePath(path));
const existingAncestor = (path: string): string =>
  (exists(path) || path === dirname(path) ? path : existingAncestor(dirname(path)));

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
  const start = dir ?? existingAncestor(dirname(name));
  if (args.rest().length === 0 && !isScoutfs(mountOf(realPath(start), mountTable()))) {
    throw new UsageError(`the names of the manifest start in '${escapePath(realPath(start))}', `
      + 'which is not in a volume: give the directory that has its files');
  }
  return args.value('path') ?? start;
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
    const names = new ManifestNames(volume, dir === undefined ? null : realPath(dir));
    const pages = mapAhead(inBatches(entries(), PAGE_ENTRIES), 1, (page) => names.find(page));
    const files = commands.digests(args.flag('read'));

    const counts = { same: 0, changed: 0, missing: 0, unarchived: 0, unreadable: 0, unchecked: 0 };
    const amount = { files: 0, bytes: 0 };
    let total = 0;
    const problem = await withProgress(io, (progress) => {
      progress.count('files checked', total);
    }, () => compareManifest(ctx, files, pages, (entry) => {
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
