/**
 * `scoutfs archive stage PATH...`: brings files back, in the order of their containers.
 *
 * Root fetches the data itself, so no agent is needed. Any other user reads one byte of each
 * segment, and the agent of this mount stages it. `--no-wait` leaves a request for the
 * agents, as the S3 gateway does.
 */
import {
  BLOCK_BYTES, STAGE_FILES_PARALLEL, StageJob, openMountedVolume, stageByReading, stagingAsRoot,
} from '../../archiver.js';
import type { MountedVolume, NamedFile, OfflineFile, StageMethod } from '../../archiver.js';
import { forEachLimit } from '../../util/async.js';
import type { Args, CommandIo } from '../command.js';
import { FileArguments } from './files.js';
import { readAsUser } from './ls.js';
import {
  amountText, archiveCommand, isRoot, messageOf, showBytes, warningLog, withArchive, withProgress,
} from './session.js';

/** Blocked reads occupy the thread pool. */
const READS_PARALLEL = 3;
const HINT_MS = 30_000;

async function stageAll(args: Args, io: CommandIo, named: FileArguments, volume: MountedVolume,
  method: StageMethod): Promise<number> {
  const isRequest = args.flag('no-wait');
  // The agents serve requests one after another, so the files need not fit together.
  const job = new StageJob(named, method,
    isRequest ? Infinity : Number((await volume.fs.stat()).totalDataBlocks) * BLOCK_BYTES);
  const walk = (): AsyncIterable<NamedFile> => named.files(volume.root.dev);
  await withProgress<unknown>(io, (progress) => {
    showBytes(progress, 'staging', method.fetchedBytes(), job.plannedBytes);
  }, () => (isRequest ? job.pass(walk()) : job.run(walk)));
  const { total } = job;
  io.out(`${isRequest ? 'requested' : 'staged'} ${amountText(total)}`);
  io.result({ ...total, ...named.result });
  return named.status;
}

async function stageAsUser(args: Args, io: CommandIo, named: FileArguments): Promise<number> {
  await using volume = await openMountedVolume(named.volumePath);
  let doneBytes = 0;
  const stage = async (files: readonly OfflineFile[]): Promise<OfflineFile[]> => {
    const staged: OfflineFile[] = [];
    const hint = io.env.clock.after(HINT_MS, () => {
      if (doneBytes > 0) return;
      warningLog(io).warn("still waiting; 'scoutfs archive run' must be running on this host");
    });
    await forEachLimit(files, READS_PARALLEL, async (file) => {
      await stageByReading(file).then(() => staged.push(file),
        (e: unknown) => { named.fail(file.path, messageOf(e)); });
      doneBytes += file.offlineBytes;
    });
    hint.cancel();
    return staged;
  };
  return await stageAll(args, io, named, volume, { parallel: STAGE_FILES_PARALLEL, stage,
    view: ({ path }) => readAsUser(path), fetchedBytes: () => doneBytes });
}

export const stageCommand = archiveCommand({
  name: 'stage',
  args: ['PATH...'],
  description: 'Bring released files back, in the order of their containers',
  options: [{ long: 'no-wait', description: 'Queue a request for the agents and exit (root)' }],
  run: (args, io) => {
    const named = new FileArguments(args, io, 'stage');
    if (!isRoot() && !args.flag('no-wait')) return stageAsUser(args, io, named);
    return withArchive(args, io, (ctx, volume) =>
      stageAll(args, io, named, volume, stagingAsRoot(ctx, args.flag('no-wait'))),
    { path: named.volumePath });
  },
});
