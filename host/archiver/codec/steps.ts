/**
 * The layers of a container's encoding as steps of the pipeline. The event loop cuts a stream into
 * batches and reads the headers of frames; `tasks.ts` does the rest.
 *
 * Invariant: encoded bytes are passed on only after they were decoded again to their input.
 */
import type { AheadOptions, Pipeline, Task } from '../../env/pipeline.js';
import { lengthOf, recycle, truncated } from '../../env/pipeline.js';
import { batchesOf } from '../targets/chunks.js';
import type { Chunks } from '../targets/target.js';
import type { Run, Span } from './age.js';
import { CHUNK_BYTES, SEALED_BYTES, runOf } from './age.js';
import type { Frame, TableBuilder } from './frames.js';
import { FRAME_BYTES, FRAME_OVERHEAD_BYTES_MAX, FrameSplitter } from './frames.js';
import { DECODE_FRAMES, DECRYPT, ENCODE_FRAMES, ENCRYPT, SELF_CHECK } from './tasks.js';
import { undecodable } from './undecodable.js';

export class CodecSteps {
  private readonly options: AheadOptions;
  /** Per batch. */
  private readonly frames: number;
  private readonly chunks: number;

  constructor(private readonly pipeline: Pipeline, private readonly urgent = false) {
    const { chunkBytes, workers } = pipeline;
    this.options =
      { depth: 1 + (workers?.limits.threadsMax ?? 1), itemBytes: 2 * chunkBytes, urgent };
    this.frames = Math.ceil(chunkBytes / FRAME_BYTES);
    this.chunks = Math.ceil(chunkBytes / CHUNK_BYTES);
  }

  async *framed(data: Chunks, compress: boolean, table: TableBuilder): AsyncGenerator<Buffer> {
    const { pipeline, frames, options } = this;
    const all = pipeline.ahead(batchesOf(data, frames, FRAME_BYTES), options, async ({ input }) => {
      const buffer = pipeline.buffers.take(lengthOf(input) + frames * FRAME_OVERHEAD_BYTES_MAX);
      const lengths = await pipeline.run(ENCODE_FRAMES, { compress }, { input, output: [buffer] });
      let stored = truncated(buffer, lengths.reduce((sum, length) => sum + length, 0));
      // Later steps count bytes, so a small result must not keep a whole buffer in use.
      if (stored.length < buffer.length / 2) {
        const copy = Buffer.from(stored);
        recycle(stored);
        stored = copy;
      }
      return { lengths, stored: await this.checked(null, input, stored) };
    });
    for await (const { lengths, stored } of all) {
      for (const length of lengths) table.add(length);
      if (stored.length > 0) yield stored;
    }
  }

  /** @param checkKey the payload key as this node's identity unwraps it */
  encrypted(data: Chunks, key: Buffer, checkKey: Buffer): AsyncGenerator<Buffer> {
    const { pipeline, chunks, options } = this;
    return pipeline.ahead(batchesOf(data, chunks, CHUNK_BYTES), options, async (batch) => {
      const { input } = batch;
      const stored = await this.produce(ENCRYPT, runOf(key, batch), input,
        lengthOf(input) + chunks * (SEALED_BYTES - CHUNK_BYTES));
      return this.checked(runOf(checkKey, batch), input, stored);
    });
  }

  /** @param span without it, `stored` is a whole payload */
  decrypted(stored: Chunks, key: Buffer, span?: Span): AsyncGenerator<Buffer> {
    const { pipeline, chunks, options } = this;
    return pipeline.ahead(batchesOf(stored, chunks, SEALED_BYTES), options, async (batch) => {
      const { input } = batch;
      const plain = await this.produce(DECRYPT, runOf(key, batch, span), input, lengthOf(input));
      input.forEach(recycle);
      return plain;
    });
  }

  /** @param isWanted called for each frame, in order */
  unframed(stored: Chunks, isWanted: (frame: Frame) => boolean): AsyncGenerator<Buffer> {
    return this.pipeline.ahead(this.split(stored, isWanted), this.options, async (frames) => {
      const input = frames.flatMap((frame) => frame.stored);
      const plain = await this.produce(DECODE_FRAMES, null, input,
        frames.reduce((sum, { size }) => sum + size, 0));
      input.forEach(recycle);
      return plain;
    });
  }

  private async *split(stored: Chunks, isWanted: (frame: Frame) => boolean):
  AsyncGenerator<Frame[]> {
    const [splitter, batch] = [new FrameSplitter(), [] as Frame[]];
    try {
      for await (const chunk of stored) {
        for (const frame of splitter.update([chunk])) {
          if (!isWanted(frame)) frame.stored.forEach(recycle);
          else if (batch.push(frame) === this.frames) yield batch.splice(0);
        }
      }
      splitter.final();
    } catch (e) {
      // The reader may need only what precedes the corruption.
      if (batch.length > 0) yield batch;
      throw e;
    }
    if (batch.length > 0) yield batch;
  }

  private async produce<A>(task: Task<A, number>, args: A, input: Buffer[], bytesMax: number):
  Promise<Buffer> {
    const { pipeline, urgent } = this;
    const buffer = pipeline.buffers.take(bytesMax);
    return truncated(buffer, await pipeline.run(task, args, { input, output: [buffer], urgent }));
  }

  private async checked(run: Run | null, input: Buffer[], stored: Buffer): Promise<Buffer> {
    if (!await this.pipeline.run(SELF_CHECK, run, { input, output: [stored] })) {
      throw undecodable('an upload does not decode again');
    }
    input.forEach(recycle);
    return stored;
  }
}
