/**
 * The effects that compressed and encrypted targets need. Compression runs in the thread pool,
 * which a simulated clock cannot wait for, so simulations supply synchronous versions.
 */
import { promisify } from 'node:util';
import * as zlib from 'node:zlib';
import { letSmallHeapGrow } from './heap.js';
import { readSecretFile } from './os/secret_file.js';

export interface CodecIo {
  /** @throws a one-line error with the path */
  readSecret(path: string): Promise<string>;
  deflateRaw(data: Uint8Array, options: zlib.ZlibOptions): Promise<Buffer>;
  inflateRaw(data: Uint8Array, options: zlib.ZlibOptions): Promise<Buffer>;
  /** Prepares the process for streams of short-lived buffers. */
  tuneHeap?(): void;
}

export const realCodecIo: CodecIo = {
  readSecret: readSecretFile,
  deflateRaw: promisify(zlib.deflateRaw),
  inflateRaw: promisify(zlib.inflateRaw),
  tuneHeap: letSmallHeapGrow,
};
