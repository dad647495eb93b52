/**
 * Estimates a backlog that is too large to inspect, for `status`: the meta index gives the number
 * of changed inodes, and a sample of them shows how many need a copy.
 *
 * Each sampled inode costs a random read, so the sample grows only until the count is precise.
 */
import { mapAhead } from '../../util/async.js';
import { SeqTimes } from '../agent/seq_times.js';
import type { Context } from '../store/context.js';
import type { IndexSample, Position } from '../volume/volume.js';
import { ctimeMsOf, stateCreatedMs } from './status_catalogue.js';

const SAMPLES_MIN = 64;
const SAMPLES_MAX = 1024;
/** If so many inodes need no copy, more samples would not give a usable count either. */
const MISSES_MAX = 128;
/** The standard error of the count at which sampling stops. */
const ERROR_MAX = 0.03;

export interface Backlog<T> {
  /** The sampled files that need a copy. */
  files: T[];
  /** How many files each of them stands for. */
  weight: number;
}

/**
 * The time of the first change after a position. A sample can miss many files without a copy, and
 * this stands for their age.
 * @returns Infinity without such a change
 */
export async function nextChangeMs(ctx: Context, after: Position, lastSeq: bigint):
Promise<number> {
  for await (const { seq, ino } of ctx.volume.inodes(after, lastSeq)) {
    if (ctx.state.isOwnInode(ino)) continue;
    const seqTimes = new SeqTimes(ctx);
    await seqTimes.load();
    // Each can be too early: a read leaves the ctime as it is, and only agents add to `SeqTimes`.
    return Math.max(await ctimeMsOf(ctx.volume, ino) ?? 0, seqTimes.timeBeforeMs(seq),
      await stateCreatedMs(ctx.volume));
  }
  return Infinity;
}

/** In a sample that is in index order, the error comes from where neighbours differ. */
function isPrecise(hits: readonly boolean[]): boolean {
  const count = hits.filter(Boolean).length;
  const changes = hits.filter((hit, i) => i > 0 && hit !== hits[i - 1]).length;
  return count === 0 ? hits.length >= MISSES_MAX : Math.sqrt(changes / 2) <= ERROR_MAX * count;
}

/** @param inspect returns null unless the inode needs a copy */
export async function estimateBacklog<T>({ entries, positions }: IndexSample,
  isAhead: (at: Position) => boolean, parallel: number,
  inspect: (at: Position) => Promise<T | null>): Promise<Backlog<T>> {
  const ahead = positions.filter(isAhead);
  if (ahead.length === 0) return { files: [], weight: 0 };
  const results: Promise<T | null>[] = [];
  for (let wanted = SAMPLES_MIN; ; wanted *= 2) {
    // Each round includes the previous one.
    const length = Math.min(wanted, ahead.length);
    const ranks = Array.from({ length }, (_, i) => Math.floor(i * ahead.length / length));
    const visits = mapAhead(ranks, parallel, (i) => results[i] ??= inspect(ahead[i] as Position));
    const found = await Array.fromAsync(visits);
    if (wanted >= SAMPLES_MAX || isPrecise(found.map((file) => file !== null))) {
      return { files: found.filter((file) => file !== null),
        weight: entries * ahead.length / positions.length / length };
    }
  }
}
