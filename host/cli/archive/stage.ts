/**
 * `scoutfs archive stage PATH...`: brings files back, in the order of their containers.
 *
 * Root fetches the data itself, so no agent is needed. Any other user reads one byte of each
 * segment, and the agent of this mount stages it. `--no-wait` leaves a request for the
 * agents, as the S3 gateway does.
 */
import {
  BLOCK_BYTES, STAGE_FILES_PARALLEL, StageJob, openVolumeAsUser, pendingOffline, stageByReading,
  stageViewOf, stageWindowBytes, stagingAsRoot, thawByReading,
} from '../../archiver.js';
import type { MountedVolume, NamedFile, OfflineFile, StageMethod } from '../../archiver.js';
import { forEachLimit, withTimeout } from '../../util/async.js';
import type { Args, CommandIo } from '../command.js';
import { batchReader } from './directory_reader.js';
import { progressTotal, runInAgent } from './file_batches.js';
import { FileArguments } from './files.js';
import { readAsUser } from './ls.js';
import {
  amountText, archiveCommand, isRoot, messageOf, showBytes, withArchive, withProgress,
} from './session.js';
import { hintWhileWaiting, mayWaitForThaw } from './stage_hints.js';

/** Blocked reads occupy the thread pool. */
const READS_PARALLEL = 3;
/** When no file has arrived for this long, a copy may be cold. */
const WAITING_MS = 5000;
/** Requests are lost while no agent runs, so they are repeated at doubling intervals. */
const REPEAT_FIRST_MS = 60_000;

async function stageAll(args: Args, io: CommandIo, named: FileArguments, volume: MountedVolume,
  method: StageMethod): Promise<number> {
  const isRequest = args.flag('no-wait');
  // The agents serve requests one after another, so the files need not fit together.
  const job = new StageJob(named, method,
    isRequest ? Infinity : Number((await volume.fs.stat()).totalDataBlocks) * BLOCK_BYTES);
  const walk = (): AsyncIterable<NamedFile[]> => named.pages(volume.root.dev);
  const totalBytes = isRequest ? 0 : await progressTotal(io, named, volume, pendingOffline(method));
  await withProgress<unknown>(io, (progress) => {
    const plannedBytes = Math.max(totalBytes, job.plannedBytes);
    if (isRequest) progress.print(`requested ${amountText(job.total)}`);
    else showBytes(progress, 'staging', method.fetchedBytes(), plannedBytes);
  }, () => (isRequest ? job.pass(walk())
    : job.run(walk, () => named.silently().pages(volume.root.dev))));
  const { total } = job;
  io.out(`${isRequest ? 'requested' : 'staged'} ${amountText(total)}`);
  io.result({ ...total, ...named.result });
  return named.status;
}

async function stageAsUser(args: Args, io: CommandIo, named: FileArguments): Promise<number> {
  await using volume = await openVolumeAsUser(named.volumePath);
  const { clock } = io.env;
  let [doneFiles, doneBytes, waitedMs, repeatMs] = [0, 0, 0, REPEAT_FIRST_MS];
  const thawWhileWaiting = async (job: StageJob, reads: Promise<void>): Promise<void> => {
    for (;;) {
      const before = doneFiles;
      if (await withTimeout(clock, WAITING_MS, reads) !== null) return;
      waitedMs = doneFiles === before ? waitedMs + WAITING_MS : 0;
      if (waitedMs >= repeatMs) {
        repeatMs *= 2;
        job.rewindThaws();
      }
      // On a warm copy each brief read starts a transfer or a tape load, and then abandons it.
      if (doneFiles !== before || !await mayWaitForThaw(io, volume)) continue;
      await job.thawAhead(() => doneFiles === before);
    }
  };
  const stage = async (files: readonly OfflineFile[], job: StageJob): Promise<OfflineFile[]> => {
    const staged: OfflineFile[] = [];
    const hint = hintWhileWaiting(io, volume, () => doneFiles);
    await thawWhileWaiting(job, forEachLimit(files, READS_PARALLEL, async (file) => {
      let leftBytes = file.offlineBytes;
      const advance = (bytes: number): void => {
        doneBytes += Math.min(bytes, leftBytes);
        leftBytes -= Math.min(bytes, leftBytes);
      };
      await stageByReading(file, advance).then(() => staged.push(file),
        (e: unknown) => { named.fail(file.path, messageOf(e)); });
      advance(leftBytes);
      doneFiles++;
    }));
    hint.cancel();
    return staged;
  };
  return await stageAll(args, io, named, volume, { parallel: STAGE_FILES_PARALLEL, stage,
    windowBytes: stageWindowBytes(null), thaw: thawByReading,
    view: ({ path }) => readAsUser(path), fetchedBytes: () => doneBytes });
}

export const stageCommand = archiveCommand({
  name: 'stage',
  args: ['PATH...'],
  description: 'Bring released files back, in the order of their containers',
  options: [{ long: 'no-wait', description: 'Queue a request for the agents and exit' }],
  examples: [
    ['Bring a project back before a job reads it', 'scoutfs archive stage /mnt/archive/project'],
    ['Queue the request and return at once',
      'scoutfs archive stage --no-wait /mnt/archive/project'],
  ],
  run: (args, io) => {
    const named = new FileArguments(args, io, 'stage');
    if (!isRoot() && !args.flag('no-wait')) return stageAsUser(args, io, named);
    if (!isRoot()) return runInAgent(io, named, 'stage', 'requested');
    return withArchive(args, io, (ctx, volume) => {
      named.reader = batchReader(ctx, volume, (row) => stageViewOf(ctx, row));
      return stageAll(args, io, named, volume, stagingAsRoot(ctx, args.flag('no-wait')));
    }, { path: named.volumePath });
  },
});
