/**
 * The steps of reading and writing an age file on the event loop.
 */
import { recycle } from '../../env/pipeline.js';
import { batchesOf } from '../targets/chunks.js';
import type { Chunks, Range } from '../targets/target.js';
import type { Header, Span } from './age.js';
import { CHUNK_BYTES, SEALED_BYTES, decryptRun, encryptRun, parseHeader, runOf } from './age.js';
import { undecodable } from './undecodable.js';

/** The chunks of the payload that one write to the target carries. */
const WRITE_CHUNKS = 16;

/** @returns the header, and the stream after it. The caller closes `chunks`. */
export async function readHeader(chunks: AsyncIterableIterator<Uint8Array>):
Promise<{ header: Header; rest: AsyncIterable<Uint8Array> }> {
  let bytes = Buffer.alloc(0);
  let header: Header | null;
  while ((header = parseHeader(bytes)) === null) {
    const next = await chunks.next();
    if (next.done === true) throw undecodable('it ends within its age header');
    bytes = Buffer.concat([bytes, next.value]);
  }
  const unread = bytes.subarray(header.bytes.length);
  async function* rest(): AsyncGenerator<Uint8Array> {
    yield unread;
    yield* chunks;
  }
  return { header, rest: rest() };
}

export async function* encrypted(plain: Chunks, key: Buffer): AsyncGenerator<Buffer> {
  for await (const batch of batchesOf(plain, WRITE_CHUNKS, CHUNK_BYTES)) {
    yield Buffer.concat([...encryptRun(runOf(key, batch), batch.input)]);
  }
}

/** @param span without it, `stored` is a whole payload @throws BAD_ENCODING */
export async function* decrypted(stored: Chunks, key: Buffer, span?: Span): AsyncGenerator<Buffer> {
  for await (const batch of batchesOf(stored, 1, SEALED_BYTES)) {
    yield* decryptRun(runOf(key, batch, span), batch.input);
  }
}

/**
 * A range of a stream.
 * @param stopsEarly otherwise the rest is read too, so that the target's request ends normally
 * @throws BAD_ENCODING if the stream is shorter
 */
export async function* sliced(data: AsyncIterable<Uint8Array>, { offset, length }: Range,
  stopsEarly = false): AsyncGenerator<Uint8Array> {
  let at = 0;
  for await (const chunk of data) {
    const [start, end] = [Math.max(0, offset - at), Math.max(0, offset + length - at)];
    const piece = chunk.subarray(start, end);
    recycle(chunk.subarray(0, start));
    recycle(chunk.subarray(end));
    at += chunk.length;
    if (piece.length > 0) yield piece;
    if (stopsEarly && at >= offset + length) return;
  }
  if (at < offset + length) throw undecodable('it is shorter than the requested range');
}
