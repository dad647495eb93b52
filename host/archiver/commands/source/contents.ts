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

const versionOf = (finding?: Finding): string | null =>
  (finding !== undefined && 'version' in finding ? finding.version : null);

export class SourceContents {
  readBytes = 0;
  private readonly slots = new Gate(SOURCE_THREADS);
  private readonly threads: Pipeline;
  /** The last comparison of each large file with hard links. */
  private readonly linked = new BoundedCache<string, Promise<Finding>>(LINKED_FILES_MAX);

  constructor(private readonly ctx: Context) {
    const limits = { threadsMax: SOURCE_THREADS, jobBytesMin: 0, startBytes: 0 };
    const workers = ctx.pipeline.workers?.separate(limits);
    this.threads = new Pipeline(workers && { workers });
  }

  /** @returns a function whose concurrent calls for small entries share a job */
  startPage(): (expected: Expected, nlink: number) => Promise<Finding> {
    const small = new Coalescer(Infinity, (entries: Expected[]) => this.run(entries));
    return (expected, nlink) => {
      if (expected.ranges === null || expected.size < LARGE_BYTES_MIN) {
        return small.request(expected);
      }
      return nlink > 1 ? this.compareLinked(expected) : this.compareLarge(expected);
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

  private compareLinked(expected: Expected): Promise<Finding> {
    const key = hash('sha256', `${expected.ino} ${JSON.stringify(expected.ranges)}`, 'base64');
    const finding = this.compareUnlessKnown(expected, this.linked.get(key));
    this.linked.set(key, finding);
    return finding;
  }

  /** Names that are one file in the volume can be different files in the source. */
  private async compareUnlessKnown(expected: Expected, earlier?: Promise<Finding>):
  Promise<Finding> {
    const version = versionOf(await earlier?.catch(() => undefined));
    if (version !== null) {
      const [finding] = await this.run([{ ...expected, ranges: null }]);
      if (versionOf(finding) === version) return { version };
    }
    return this.compareLarge(expected);
  }

  /** Each range is a job, so that several threads read one file. */
  private async compareLarge(expected: Expected): Promise<Finding> {
    let result: Finding | undefined;
    const hasFailed = (): boolean => result !== undefined && versionOf(result) === null;

    await forEachLimit(expected.ranges ?? [], SOURCE_THREADS, async (range) => {
      if (hasFailed()) return;
      const [finding] = await this.run([{ ...expected, ranges: [range] }]);
      if (hasFailed()) return;

      const version = versionOf(finding);
      const isMixed = result !== undefined && version !== null && version !== versionOf(result);
      result = isMixed ? { difference: 'unstable' } : finding;
    });
    return result as Finding;
  }

  private run(entries: Expected[]): Promise<Finding[]> {
    return this.slots.run(() => {
      this.ctx.stop.check();
      return this.threads.run(COMPARE_ENTRIES, entries,
        { onProgress: (bytes) => { this.readBytes += bytes as number; } });
    });
  }
}
