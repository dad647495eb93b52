/**
 * Compares entries of a source with inodes of the volume, in threads of its own. A source that
 * hangs blocks neither the event loop nor the threads that serve the targets.
 *
 * Invariant: a file is `same` only if each byte of one version of it is covered by a checksum, or
 * is zero.
 */
import { hash } from 'node:crypto';
import type { Expected, ExpectedRange, Finding } from '../../../env/os/entry_comparison.js';
import { COMPARE_ENTRIES } from '../../../env/os/entry_comparison.js';
import { Pipeline, recycle } from '../../../env/pipeline.js';
import { errnoError } from '../../../observe/errors.js';
import { Gate, forEachLimit } from '../../../util/async.js';
import { BoundedCache } from '../../../util/bounded_cache.js';
import { Coalescer } from '../../../util/coalescer.js';
import { clip } from '../../stage/stage_plan.js';
import type { Context } from '../../store/context.js';
import { readRange } from '../../store/inspect.js';

/** Each needs about 12 MiB. They mostly wait for the source, so the cores do not matter. */
export const SOURCE_THREADS = 4;
/** Smaller files share a job, and are read again for each hard link. */
const LARGE_BYTES_MIN = 128 << 10;
const LINKED_FILES_MAX = 100_000;

/** Covers a file with its checksums, which are ascending, and with zeros between them. */
export function coverFile(size: number, checksums: readonly ExpectedRange[]): ExpectedRange[] {
  const ranges: ExpectedRange[] = [];
  let end = 0;
  for (const { offset, length, sha256 } of checksums) {
    if (end < offset) ranges.push({ offset: end, length: offset - end, sha256: null });
    ranges.push({ offset, length, sha256 });
    end = offset + length;
  }

  if (end < size) ranges.push({ offset: end, length: size - end, sha256: null });
  return ranges;
}

/** An entry of the source, and its path for messages. */
interface Request {
  path: Buffer;
  expected: Expected;
}

export type Compare = (request: Request, nlink: number) => Promise<Finding>;

function withRanges({ path, expected }: Request, ranges: ExpectedRange[] | null): Request {
  return { path, expected: { ...expected, inode: { ...expected.inode, ranges } } };
}

const versionOf = (finding?: Finding): string | null =>
  (finding !== undefined && 'version' in finding ? finding.version : null);

export class SourceContents {
  readBytes = 0;
  private readonly slots = new Gate(SOURCE_THREADS);
  private readonly threads: Pipeline;
  /** The last comparison of each large file with hard links. */
  private readonly linked = new BoundedCache<string, Promise<Finding>>(LINKED_FILES_MAX);
  /** The running jobs, oldest first. */
  private readonly jobs = new Set<{ requests: Request[]; position: Int32Array }>();

  constructor(private readonly ctx: Context) {
    const limits = { threadsMax: SOURCE_THREADS, jobBytesMin: 0, startBytes: 0 };
    const workers = ctx.pipeline.workers?.separate(limits);
    this.threads = new Pipeline(workers && { workers });
  }

  /** The entry that the oldest job has reached. */
  get currentPath(): Buffer | null {
    const [job] = this.jobs;
    return job?.requests[Atomics.load(job.position, 0)]?.path ?? null;
  }

  /** @returns a function whose concurrent calls for small entries share a job */
  startPage(): Compare {
    const small = new Coalescer(Infinity, (requests: Request[]) => this.run(requests));
    return (request, nlink) => {
      const { ranges, size } = request.expected.inode;
      if (ranges === null || size < LARGE_BYTES_MIN) return small.request(request);
      return nlink > 1 ? this.compareLinked(request) : this.compareLarge(request);
    };
  }

  /** For a file of the volume that has no record. It must be wholly online. */
  onlineChecksums(ino: bigint, size: number): Promise<ExpectedRange[]> {
    const { ctx } = this;
    return this.slots.run(async () => {
      await using file = await ctx.volume.open(ino);
      if (file === null) throw errnoError('ESTALE', 'it was deleted from the volume');

      const checksums: ExpectedRange[] = [];
      for (const range of clip(await file.extents(), 'online', { offset: 0, length: size })) {
        const stream = ctx.pipeline.hash(range.length);
        for await (const chunk of readRange(ctx, file, range.offset, range.length)) {
          stream.update(chunk);
          recycle(chunk);
          await stream.ready();
        }
        checksums.push({ sha256: await stream.digest(), ...range });
      }
      return checksums;
    });
  }

  private compareLinked(request: Request): Promise<Finding> {
    const { ino, ranges } = request.expected.inode;
    const key = hash('sha256', `${ino} ${JSON.stringify(ranges)}`, 'base64');
    const finding = this.compareUnlessKnown(request, this.linked.get(key));
    this.linked.set(key, finding);
    return finding;
  }

  /** Names that are one file in the volume can be different files in the source. */
  private async compareUnlessKnown(request: Request, earlier?: Promise<Finding>):
  Promise<Finding> {
    const version = versionOf(await earlier?.catch(() => undefined));
    if (version !== null) {
      const [finding] = await this.run([withRanges(request, null)]);
      if (versionOf(finding) === version) return finding as Finding;
    }
    return this.compareLarge(request);
  }

  /** Each range is a job, so that several threads read one file. */
  private async compareLarge(request: Request): Promise<Finding> {
    let result: Finding | undefined;
    const hasFailed = (): boolean => result !== undefined && versionOf(result) === null;

    await forEachLimit(request.expected.inode.ranges ?? [], SOURCE_THREADS, async (range) => {
      if (hasFailed()) return;
      const [finding] = await this.run([withRanges(request, [range])]);
      if (hasFailed()) return;

      const version = versionOf(finding);
      const isMixed = result !== undefined && version !== null && version !== versionOf(result);
      result = isMixed ? { difference: 'unstable' } : finding;
    });
    return result as Finding;
  }

  private run(requests: Request[]): Promise<Finding[]> {
    return this.slots.run(async () => {
      this.ctx.stop.check();
      const entries = requests.map(({ expected }) => expected);
      const position = new Int32Array(new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT));

      const job = { requests, position };
      this.jobs.add(job);
      try {
        return await this.threads.run(COMPARE_ENTRIES, { entries, position },
          { onProgress: (bytes) => { this.readBytes += bytes as number; } });
      } finally {
        this.jobs.delete(job);
      }
    });
  }
}
