/**
 * Serves ascending ranges of one object from a single request. On tape, each request can read the
 * whole object.
 *
 * Invariant: the request starts with the first range that is read, so unread ones cost nothing.
 */
import { recycle } from '../../env/pipeline.js';
import { assert } from '../../observe/errors.js';
import type { Range } from '../targets/target.js';

export type RangeReader = (range: Range) => AsyncIterable<Uint8Array>;

export class SpanReader implements AsyncDisposable {
  private chunks: AsyncIterator<Uint8Array> | null = null;
  private chunk: Uint8Array | null = null;
  /** The offset of `chunk` in the object. */
  private start = 0;

  /** @param end of the last range */
  constructor(private readonly open: RangeReader, private readonly end: number) {}

  /** The caller owns the chunks. After an error of the request, only disposal is allowed. */
  async *read({ offset, length }: Range): AsyncGenerator<Uint8Array> {
    if (offset < this.start) await this[Symbol.asyncDispose]();
    if (this.chunks === null) this.start = offset;
    const chunks = this.chunks ??=
      this.open({ offset, length: this.end - offset })[Symbol.asyncIterator]();
    for (let at = offset; at < offset + length;) {
      const chunk = this.chunk ??= (await chunks.next()).value as Uint8Array | undefined ?? null;
      assert(chunk !== null, 'a request delivers its whole range or throws');
      const [from, to] = [at - this.start, Math.min(chunk.length, offset + length - this.start)];
      const part = from === 0 && to === chunk.length ? chunk
        : Buffer.from(chunk.subarray(from, to));
      at += part.length;
      if (to === chunk.length) {
        [this.chunk, this.start] = [null, this.start + to];
        if (part !== chunk) recycle(chunk);
      }
      if (part.length > 0) yield part;
    }
    // The program exits by itself, and reports its status.
    if (offset + length === this.end) await chunks.next();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    const { chunks } = this;
    [this.chunks, this.chunk] = [null, null];
    await chunks?.return?.();
  }
}
