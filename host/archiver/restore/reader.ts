/**
 * The contents of the regular files that `restore` creates. The small segments of a batch of files
 * are fetched ahead into memory, by container; large ones are streamed into their file.
 *
 * Invariants
 *   - `fill` succeeds only if the SHA-256 of every segment has matched; the file has no name yet
 *   - no copy is marked and no object is changed; a cold one is thawed
 *   - holes stay holes
 */
import type { Pipeline } from '../../env/pipeline.js';
import { recycle } from '../../env/pipeline.js';
import { asScoutfsError } from '../../observe/errors.js';
import type { InodeLine } from '../catalogue/line.js';
import { FIND_DATA } from '../format/tasks.js';
import type { FileRecord, Segment } from '../state/record.js';
import type { Sink, TapeCopies, Unfetched, Wanted } from '../store/fetch.js';
import { Fetcher } from '../store/fetch.js';
import { failureOf } from '../targets/target.js';
import { BLOCK_BYTES } from '../volume/volume.js';
import type { Holdings } from './holdings.js';
import type { Recovery } from './recovery.js';
import { Problem } from './report.js';
import type { TreeFile } from './tree.js';

/** The segments that were written into a file, or why not, by their offset. */
export type Fetched = Map<number, Unfetched | undefined>;

const keyOf = ({ container, at }: Segment): string => `${container} ${at}`;

/** Writes a sparse file without its blocks of zeros. */
async function writeSparse(pipeline: Pipeline, file: TreeFile, bytes: Uint8Array, at: number):
Promise<void> {
  const ranges = await pipeline.run(FIND_DATA, { at, blockBytes: BLOCK_BYTES },
    { input: [bytes], urgent: true });
  for (const { offset, length } of ranges) {
    await file.write(bytes.subarray(offset, offset + length), at + offset);
  }
}

export class Reader {
  private readonly fetcher: Fetcher;
  private readonly smallBytes: number;
  private readonly pipeline: Pipeline;
  private ahead = new Map<string, Uint8Array | Unfetched>();

  constructor(private readonly recovery: Recovery, holdings: Holdings,
    private readonly onWritten?: (file: TreeFile, bytes: number) => void) {
    const deps = recovery.fetchDeps();
    this.fetcher = new Fetcher(deps, holdings.copiesOf, holdings.findLaterCopies);
    this.pipeline = deps.targets.pipeline;
    this.smallBytes = deps.tuning.smallBytes;
  }

  tapeCopies(): TapeCopies {
    return this.fetcher.tapeCopies();
  }

  /** The segments of a record that `prefetch` keeps in memory. */
  smallSegments({ segments }: FileRecord): Segment[] {
    return segments.filter((segment) => segment.length <= this.smallBytes);
  }

  /** Replaces the previous batch, whose files must be complete. */
  async prefetch(segments: readonly Segment[]): Promise<void> {
    const ahead = this.ahead = new Map<string, Uint8Array | Unfetched>();
    const items = [...new Map(segments.map((segment) => [keyOf(segment), { segment }])).values()];
    const unfetched = await this.fetch(items, {
      write({ segment }, bytes) {
        // A view would keep the whole response in memory.
        ahead.set(keyOf(segment), Buffer.from(bytes));
        return Promise.resolve();
      },
      stream: () => Promise.resolve(),
    });
    for (const [{ segment }, why] of unfetched) ahead.set(keyOf(segment), why);
  }

  /** Writes the archived contents into a file that has only `fetched`. @throws Problem */
  async fill(file: TreeFile, inode: InodeLine, record: FileRecord | null, fetched?: Fetched):
  Promise<void> {
    let isCold = false;
    for (const segment of record?.segments ?? []) {
      const why = fetched?.has(segment.offset) ? fetched.get(segment.offset)
        : await this.fillSegment(file, inode, segment, fetched === undefined);
      if (why === undefined) continue;
      if (why.isThawing !== true) {
        const reason = this.recovery.redaction.reason(why.reason);
        throw new Problem('failed', `no readable copy: ${reason}`);
      }
      // The other segments are requested, too.
      isCold = true;
    }
    if (isCold) {
      throw new Problem('cold', 'requested from cold storage; run the same command again later');
    }
    if (inode.size > 0n) await file.truncate(inode.size);
  }

  async write(file: TreeFile, data: Uint8Array | AsyncIterable<Uint8Array>, { offset }: Segment,
    isSparse: boolean): Promise<void> {
    for await (const bytes of data instanceof Uint8Array ? [data] : data) {
      if (isSparse) await writeSparse(this.pipeline, file, bytes, offset);
      else await file.write(bytes, offset);
      offset += bytes.length;
      this.onWritten?.(file, bytes.length);
      if (bytes !== data) recycle(bytes);
    }
  }

  /** @param isAtEof the file has no later segment yet */
  private async fillSegment(file: TreeFile, inode: InodeLine, segment: Segment, isAtEof: boolean):
  Promise<Unfetched | undefined> {
    let [isSparse, isRetry] = [inode.holes.length > 0, false];
    const ahead = this.ahead.get(keyOf(segment));
    if (ahead !== undefined) {
      if (!(ahead instanceof Uint8Array)) return ahead;
      await this.write(file, ahead, segment, isSparse);
      return undefined;
    }
    const item = { segment };
    const unfetched = await this.fetch([item], {
      write: (_, bytes) => this.write(file, bytes, segment, isSparse),
      stream: async (_, read) => {
        // The bytes of a corrupt copy must not remain where this one has a hole.
        if (isRetry && isAtEof) await file.truncate(segment.offset);
        else if (isRetry) isSparse = false;
        isRetry = true;
        await this.write(file, read(), segment, isSparse);
      },
    });
    return unfetched.get(item);
  }

  async fetch<W extends Wanted>(items: readonly W[], sink: Sink<W>, position?: string):
  Promise<Map<W, Unfetched>> {
    const bad: [bigint, string][] = [];
    const unfetched = await this.fetcher.fetch(items, { ...sink,
      badCopy(id, { target, key }, e) {
        bad.push([id, failureOf(e) === null ? `target ${target}: ${key}: SHA-256 mismatch`
          : asScoutfsError(e).message]);
        return Promise.resolve();
      },
    }, { urgent: true, position });
    const failed = new Set([...unfetched.keys()].map(({ segment }) => segment.container));
    for (const [id, reason] of bad) {
      this.recovery.warn(failed.has(id) ? reason : `${reason}; used another copy`);
    }
    return unfetched;
  }
}
