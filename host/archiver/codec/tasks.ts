/**
 * The codec's work on bytes, as tasks of the pipeline. Each takes whole frames or whole encrypted
 * chunks and keeps no state, so one stream can use several threads.
 */
import type { Task } from '../../env/pipeline.js';
import { copyInto, lengthOf } from '../../env/pipeline/buffers.js';
import { ByteQueue } from '../targets/chunks.js';
import type { Run } from './age.js';
import { decryptRun, encryptRun } from './age.js';
import { FRAME_BYTES, FrameSplitter, decodeFrame, encodeFrame } from './frames.js';

function* decodeFrames(stored: readonly Buffer[]): Generator<Buffer> {
  const splitter = new FrameSplitter();
  for (const frame of splitter.update(stored)) yield* decodeFrame(frame);
  splitter.final();
}

/** @returns false also if decoding fails */
function isSame(decoded: Iterable<Buffer>, expected: readonly Buffer[]): boolean {
  const queue = new ByteQueue(expected);
  try {
    for (const bytes of decoded) if (!queue.take(bytes.length).equals(bytes)) return false;
  } catch {
    return false;
  }
  return queue.length === 0;
}

/** Returns the stored length of each frame. */
export const ENCODE_FRAMES: Task<{ compress: boolean }, number[]> = {
  name: 'encode frames',
  run({ compress }, { input, output }) {
    const frames: Buffer[][] = [];
    for (const queue = new ByteQueue(input); queue.length > 0;) {
      frames.push(encodeFrame(queue.take(Math.min(FRAME_BYTES, queue.length)), compress));
    }
    copyInto(output[0] as Buffer, frames.flat());
    return frames.map(lengthOf);
  },
};

/** Like the next two, it returns the length of its output. */
export const DECODE_FRAMES: Task<null, number> = {
  name: 'decode frames',
  run: (_, { input, output }) => copyInto(output[0] as Buffer, decodeFrames(input)),
};

export const ENCRYPT: Task<Run, number> = {
  name: 'encrypt',
  run: (run, { input, output }) => copyInto(output[0] as Buffer, encryptRun(run, input)),
};

export const DECRYPT: Task<Run, number> = {
  name: 'decrypt',
  run: (run, { input, output }) => copyInto(output[0] as Buffer, decryptRun(run, input)),
};

/** Whether the output of ENCRYPT, or without a run that of ENCODE_FRAMES, decodes to its input. */
export const SELF_CHECK: Task<Run | null, boolean> = {
  name: 'self-check',
  run: (run, { input, output }) =>
    isSame(run === null ? decodeFrames(output) : decryptRun(run, output), input),
};

export const CODEC_TASKS = [ENCODE_FRAMES, DECODE_FRAMES, ENCRYPT, DECRYPT, SELF_CHECK];
