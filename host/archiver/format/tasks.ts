/**
 * Tasks of the pipeline that examine plain file data.
 */
import { hash } from 'node:crypto';
import type { Pipeline, Task } from '../../env/pipeline.js';
import { copyInto } from '../../env/pipeline/buffers.js';
import type { Range } from '../targets/target.js';

const ZERO_BLOCK_BYTES = 16 << 10;

/** Joins the input in the output, and returns the SHA-256 of each range of it. */
export const HASH_MEMBERS: Task<Range[], string[]> = {
  name: 'hash members',
  run(ranges, { input, output }) {
    const data = output[0] as Buffer;
    copyInto(data, input);
    return ranges.map(({ offset, length }) =>
      hash('sha256', data.subarray(offset, offset + length)));
  },
};

/** The ranges of one chunk that remain without its blocks of zeros. `at` is its file offset. */
export const FIND_DATA: Task<{ at: number; blockBytes: number }, Range[]> = {
  name: 'find data',
  run({ at, blockBytes }, { input }) {
    const bytes = input[0] as Buffer;
    const zeros = Buffer.alloc(blockBytes);
    const ranges: Range[] = [];
    for (let offset = 0, length; offset < bytes.length; offset += length) {
      length = Math.min(bytes.length - offset, blockBytes - (at + offset) % blockBytes);
      if (bytes.compare(zeros, 0, length, offset, offset + length) === 0) continue;
      const last = ranges.at(-1);
      if (last !== undefined && last.offset + last.length === offset) last.length += length;
      else ranges.push({ offset, length });
    }
    return ranges;
  },
};

export async function isZero(pipeline: Pipeline, chunk: Uint8Array): Promise<boolean> {
  const args = { at: 0, blockBytes: ZERO_BLOCK_BYTES };
  return (await pipeline.run(FIND_DATA, args, { input: [chunk] })).length === 0;
}
