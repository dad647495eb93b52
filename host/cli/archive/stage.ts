/**
 * `scoutfs archive stage PATH...`: brings files back, in the order of their containers.
 *
 * Root fetches the data itself, so no agent is needed. Any other user reads one byte of each
 * offline extent, and the agent of this mount stages it. `--no-wait` leaves a request for the
 * agents, as the S3 gateway does.
 */
import { openFile } from '../../archive/open.js';
import { isBusy } from '../../archiver/busy.js';
import type { Context } from '../../archiver/context.js';
import { STAGE_FAILED, STAGE_REQUESTED, changeFlags } from '../../archiver/gateway.js';
import { InodeBatch } from '../../archiver/inode_batch.js';
import type { FileView } from '../../archiver/inspect.js';
import { openMountedVolume } from '../../archiver/mounted_volume.js';
import { readRecords, recordFor } from '../../archiver/record.js';
import { Stager } from '../../archiver/stage.js';
import { isFatal } from '../../archiver/stop.js';
import { BLOCK_BYTES } from '../../archiver/volume.js';
import { errnoError } from '../../observe/errors.js';
import { strerrorNr } from '../../observe/strerror.js';
import { forEachLimit, inBatches } from '../../util/async.js';
import type { Args, CommandIo } from '../command.js';
import type { NamedFile } from './files.js';
import { FileArguments } from './files.js';
import { readAsUser } from './ls.js';
import {
  amountText, archiveCommand, isRoot, messageOf, showBytes, warningLog, withArchive, withProgress,
} from './session.js';

const BATCH_FILES = 10_000;
const FILES_PARALLEL = 8;
/** Blocked reads occupy the thread pool. */
const READS_PARALLEL = 3;
const RETRY_MS = 1000;
const HINT_MS = 30_000;

interface Offline extends NamedFile {
  offlineBytes: number;
  /** sorts by container and offset */
  place: string;
}

type View = Pick<FileView, 'stat' | 'record'>;

/** How the command works with the rights of its user. */
interface Method {
  parallel: number;
  view(file: NamedFile): Promise<View>;
  stage(files: readonly Offline[]): Promise<Offline[]>;
  /** How far `stage` has come within its batch, if it knows. */
  fetchedBytes(): number;
}

async function viewAsRoot(inodes: InodeBatch, { ino }: NamedFile): Promise<View> {
  const view = await inodes.use(ino, async (file) => {
    const stat = await file.stat();
    return { stat, record: recordFor(await readRecords(file), stat) };
  });
  if (view === null) throw errnoError('ENOENT', strerrorNr('ENOENT'));
  return view;
}

async function offlineFiles(batch: readonly NamedFile[], named: FileArguments, method: Method):
Promise<Offline[]> {
  const found: Offline[] = [];
  await forEachLimit(batch, method.parallel, async (file) => {
    try {
      const { stat, record } = await method.view(file);
      const { container = 0n, at = 0 } = record?.segments[0] ?? {};
      if (stat.offlineBlocks === 0) return;
      found.push({
        ...file, offlineBytes: Math.min(stat.size, stat.offlineBlocks * BLOCK_BYTES),
        place: [container, at].map((n) => String(n).padStart(20, '0')).join(),
      });
    } catch (e) {
      // Staging waits for the lease to end, and does nothing if the file is online.
      if (isBusy(e)) found.push({ ...file, offlineBytes: 0, place: '' });
      else named.fail(file.path, messageOf(e));
    }
  });
  return [...new Map(found.map((file) => [file.ino, file])).values()]
    .sort((a, b) => (a.place < b.place ? -1 : 1));
}

async function stageByReading({ path }: NamedFile): Promise<void> {
  await using file = await openFile(path);
  const { size } = await file.inode();
  for (let from = 0n, isDone = false; !isDone;) {
    isDone = true;
    for await (const extent of file.extents(from)) {
      if (!extent.unknown || extent.offset >= size) continue;
      from = extent.offset > from ? extent.offset : from;
      await file.read(from, 1).next();
      from += BigInt(BLOCK_BYTES);
      isDone = false;
      break;
    }
  }
}

/** Retries while a target is down, an object is thawing or the disk is full. */
async function stageDirectly(ctx: Context, stager: Stager, files: readonly Offline[],
  named: FileArguments): Promise<Offline[]> {
  const staged: Offline[] = [];
  const reported = new Set<string>();
  for (let open = files; open.length > 0;) {
    const results = await stager.stageFiles(open.map((file) => file.ino));
    open = open.filter((file) => {
      const result = results.get(file.ino) ?? { outcome: 'done' };
      if (result.outcome === 'done') staged.push(file);
      else if (result.outcome !== 'retry') named.fail(file.path, result.reason);
      else if (!reported.has(result.reason)) {
        reported.add(result.reason);
        ctx.log.warn(`waiting (Ctrl-C is safe): ${result.reason}`);
      }
      return result.outcome === 'retry';
    });
    // Blocks that were freed become usable with a commit.
    await ctx.volume.sync();
    if (open.length > 0) await ctx.clock.sleep(RETRY_MS);
  }
  return staged;
}

async function request(ctx: Context, files: readonly Offline[], named: FileArguments):
Promise<Offline[]> {
  const requested: Offline[] = [];
  await forEachLimit(files, FILES_PARALLEL, async (offline) => {
    try {
      await using file = await ctx.volume.open(offline.ino);
      if (file !== null) await changeFlags(file, STAGE_REQUESTED, STAGE_FAILED);
      requested.push(offline);
    } catch (e) {
      if (isFatal(e)) throw e;
      named.fail(offline.path, messageOf(e));
    }
  });
  await ctx.volume.sync();
  return requested;
}

async function stageAll(args: Args, io: CommandIo, named: FileArguments, dev: bigint,
  method: Method): Promise<number> {
  const total = { files: 0, bytes: 0 };
  let plannedBytes = 0;
  await withProgress(io, (progress) => {
    showBytes(progress, 'staging', method.fetchedBytes(), plannedBytes);
  }, async () => {
    for await (const batch of inBatches(named.files(dev), BATCH_FILES)) {
      const files = await offlineFiles(batch, named, method);
      plannedBytes += files.reduce((sum, file) => sum + file.offlineBytes, 0);
      for (const { offlineBytes } of await method.stage(files)) {
        total.files++;
        total.bytes += offlineBytes;
      }
    }
  });
  io.out(`${args.flag('no-wait') ? 'requested' : 'staged'} ${amountText(total)}`);
  io.result({ ...total, ...named.result });
  return named.status;
}

async function stageAsUser(args: Args, io: CommandIo, named: FileArguments): Promise<number> {
  await using volume = await openMountedVolume(named.volumePath);
  let doneBytes = 0;
  const stage = async (files: readonly Offline[]): Promise<Offline[]> => {
    const staged: Offline[] = [];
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
  return await stageAll(args, io, named, volume.root.dev, { parallel: FILES_PARALLEL, stage,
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
    return withArchive(args, io, (ctx, volume) => {
      const [stager, inodes] = [new Stager(ctx), new InodeBatch(ctx)];
      return stageAll(args, io, named, volume.root.dev, {
        parallel: inodes.parallel, view: (file) => viewAsRoot(inodes, file),
        stage: (files) => (args.flag('no-wait')
          ? request(ctx, files, named) : stageDirectly(ctx, stager, files, named)),
        fetchedBytes: () => ctx.stats.fetchedBytes,
      });
    }, { path: named.volumePath });
  },
});
