/**
 * Stages files that a user has named, in the order of their containers: directly, by reading them,
 * or through a request for the agents. A file that fails does not stop the others.
 */
import { openFile } from '../archive/open.js';
import { asScoutfsError, errnoError } from '../observe/errors.js';
import { strerrorNr } from '../observe/strerror.js';
import { forEachLimit } from '../util/async.js';
import { isBusy } from './busy.js';
import type { Context } from './context.js';
import { STAGE_FAILED, STAGE_REQUESTED, changeFlags } from './gateway.js';
import type { InodeBatch } from './inode_batch.js';
import type { FileView } from './inspect.js';
import { readRecords, recordFor } from './record.js';
import type { Stager } from './stage.js';
import { isFatal } from './stop.js';
import { BLOCK_BYTES } from './volume.js';

export interface NamedFile {
  /** as given, or below what was given */
  path: Buffer;
  ino: bigint;
  size: number;
  nlink: number;
  /** the position of the argument that it was found under */
  argument: number;
}

export const STAGE_FILES_PARALLEL = 8;
const RETRY_MS = 1000;

interface Failures {
  fail(path: Buffer, reason: string): void;
}

export interface OfflineFile extends NamedFile {
  offlineBytes: number;
  /** sorts by container and offset */
  place: string;
}

type View = Pick<FileView, 'stat' | 'record'>;

/** How the command works with the rights of its user. */
export interface StageMethod {
  parallel: number;
  view(file: NamedFile): Promise<View>;
  stage(files: readonly OfflineFile[]): Promise<OfflineFile[]>;
  /** How far `stage` has come within its batch, if it knows. */
  fetchedBytes(): number;
}

export async function viewAsRoot(inodes: InodeBatch, { ino }: NamedFile): Promise<View> {
  const view = await inodes.use(ino, async (file) => {
    const stat = await file.stat();
    return { stat, record: recordFor(await readRecords(file), stat) };
  });
  if (view === null) throw errnoError('ENOENT', strerrorNr('ENOENT'));
  return view;
}

export async function offlineFiles(batch: readonly NamedFile[], named: Failures,
  method: StageMethod): Promise<OfflineFile[]> {
  const found: OfflineFile[] = [];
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
      else named.fail(file.path, asScoutfsError(e).message);
    }
  });
  return [...new Map(found.map((file) => [file.ino, file])).values()]
    .sort((a, b) => (a.place < b.place ? -1 : 1));
}

export async function stageByReading({ path }: NamedFile): Promise<void> {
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
export async function stageDirectly(ctx: Context, stager: Stager, files: readonly OfflineFile[],
  named: Failures): Promise<OfflineFile[]> {
  const staged: OfflineFile[] = [];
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

export async function requestStage(ctx: Context, files: readonly OfflineFile[], named: Failures):
Promise<OfflineFile[]> {
  const requested: OfflineFile[] = [];
  await forEachLimit(files, STAGE_FILES_PARALLEL, async (offline) => {
    try {
      await using file = await ctx.volume.open(offline.ino);
      if (file !== null) await changeFlags(file, STAGE_REQUESTED, STAGE_FAILED);
      requested.push(offline);
    } catch (e) {
      if (isFatal(e)) throw e;
      named.fail(offline.path, asScoutfsError(e).message);
    }
  });
  await ctx.volume.sync();
  return requested;
}
