/**
 * The effects that compressed and encrypted targets need. Compression runs in the thread pool,
 * which a simulated clock cannot wait for, so simulations supply synchronous versions.
 */
import { promisify } from 'node:util';
import { setFlagsFromString } from 'node:v8';
import * as zlib from 'node:zlib';
import { readSecretFile } from './os/secret_file.js';

export interface CodecIo {
  /** @throws a one-line error with the path */
  readSecret(path: string): Promise<string>;
  deflateRaw(data: Uint8Array, options: zlib.ZlibOptions): Promise<Buffer>;
  inflateRaw(data: Uint8Array, options: zlib.ZlibOptions): Promise<Buffer>;
  /** Prepares the process for streams of short-lived buffers. */
  tuneHeap?(): void;
}

/**
 * V8 counts buffers against the limit of its heap, which it keeps close to the few MiB of live
 * objects. Every few MiB of a stream then start a full collection. This is the largest growth that
 * V8 would choose by itself.
 */
const HEAP_GROWTH = '--heap-growing-percent=300';

export const realCodecIo: CodecIo = {
  readSecret: readSecretFile,
  deflateRaw: promisify(zlib.deflateRaw),
  inflateRaw: promisify(zlib.inflateRaw),
  tuneHeap: () => { setFlagsFromString(HEAP_GROWTH); },
};
