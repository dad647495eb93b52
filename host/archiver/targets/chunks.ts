/**
 * Reads a stream of chunks at other boundaries than its own.
 */
import { assert } from '../../observe/errors.js';
import type { Chunks } from './target.js';

export function joined(pieces: readonly Buffer[]): Buffer {
  return pieces.length === 1 ? pieces[0] as Buffer : Buffer.concat(pieces);
}

/** It keeps references to the chunks, and copies nothing unless a result must be contiguous. */
export class ByteQueue {
  length = 0;
  private readonly chunks: Buffer[] = [];

  constructor(chunks: readonly Uint8Array[] = []) {
    for (const chunk of chunks) this.push(chunk);
  }

  push(chunk: Uint8Array): void {
    if (chunk.length === 0) return;
    this.chunks.push(Buffer.from(chunk.buffer, chunk.byteOffset, chunk.length));
    this.length += chunk.length;
  }

  pieces(length: number): Buffer[] {
    assert(length <= this.length, 'only queued bytes are taken');
    this.length -= length;
    let [whole, left] = [0, length];
    for (let next; (next = this.chunks[whole]) !== undefined && next.length <= left; whole++) {
      left -= next.length;
    }
    const pieces = this.chunks.splice(0, whole);
    if (left > 0) {
      const first = this.chunks[0] as Buffer;
      pieces.push(first.subarray(0, left));
      this.chunks[0] = first.subarray(left);
    }
    return pieces;
  }

  take(length: number): Buffer {
    return joined(this.pieces(length));
  }

  peek(length: number): Buffer {
    const bytes = this.take(length);
    if (length > 0) this.chunks.unshift(bytes);
    this.length += length;
    return bytes;
  }
}

export interface Batch {
  input: Buffer[];
  /** The number of its first unit. */
  first: number;
  isLast: boolean;
}

/** Cuts a stream without copying. Only an empty stream has an empty batch. */
export async function* batchesOf(data: Chunks, units: number, unitBytes: number):
AsyncGenerator<Batch> {
  const queue = new ByteQueue();
  let first = 0;
  for await (const chunk of data) {
    queue.push(chunk);
    for (; queue.length > units * unitBytes; first += units) {
      yield { input: queue.pieces(units * unitBytes), first, isLast: false };
    }
  }
  yield { input: queue.pieces(queue.length), first, isLast: true };
}

/** An iterator that closes the stream when it is disposed of, and not when a loop ends early. */
export function iteratorOf<T>(items: AsyncIterable<T>): AsyncIterableIterator<T> & AsyncDisposable {
  const iterator = items[Symbol.asyncIterator]();
  return {
    next: () => iterator.next(),
    [Symbol.asyncIterator]() { return this; },
    async [Symbol.asyncDispose]() { await iterator.return?.(); },
  };
}
