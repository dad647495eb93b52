/**
 * Compression in independent frames. Together they are one gzip file, and a range of the contents
 * can be read without the frames before it.
 *
 *   frame   a gzip member with FRAME_BYTES of contents, or fewer if it is the last. As in a
 *           catalogue part, an extra field has the member's length.
 *
 * Invariants
 *   - a frame is never inflated beyond FRAME_BYTES, whatever it claims
 *   - a table has at most TABLE_ENTRIES_MAX entries, so that it fits into a ledger's xattr
 */
import { crc32, deflateRawSync, inflateRawSync } from 'node:zlib';
import { lengthOf } from '../../env/pipeline/buffers.js';
import { BLOCK_HEADER } from '../catalogue/part.js';
import type { Encoding } from '../state/ledger.js';
import { ByteQueue, joined } from '../targets/chunks.js';
import type { Range } from '../targets/target.js';
import { undecodable } from './undecodable.js';

export const FRAME_BYTES = 256 << 10;
const HEADER_BYTES = BLOCK_HEADER.length + 4;
const TRAILER_BYTES = 8;
/** An uncompressed block of RFC 1951. */
const BLOCK_BYTES_MAX = 65_535;
const BLOCK_HEADER_BYTES = 5;
export const FRAME_OVERHEAD_BYTES_MAX = 1024;
const FRAME_STORED_BYTES_MAX = FRAME_BYTES + FRAME_OVERHEAD_BYTES_MAX;
/** The chunk is larger than the output, so that zlib allocates one buffer. */
const ZLIB_OPTIONS = { level: 1, chunkSize: FRAME_STORED_BYTES_MAX, maxOutputLength: FRAME_BYTES };
/** A full container with its tar headers gets an entry for every two frames. */
const TABLE_ENTRIES_MAX = 2304;
/** A prime, so that the sample does not follow the records of a file. */
const SAMPLE_STEP = 61;
/** How much more often than in random data two sampled bytes may be equal. */
const COLLISIONS_MAX = 1.2;

let hole: { zeros: Buffer; frame: Buffer[] } | undefined;

function frameOf(plain: Buffer, deflated: readonly Buffer[]): Buffer[] {
  const [header, trailer] = [Buffer.alloc(HEADER_BYTES), Buffer.alloc(TRAILER_BYTES)];
  header.set(BLOCK_HEADER);
  header.writeUInt32LE(HEADER_BYTES + lengthOf(deflated) + TRAILER_BYTES, BLOCK_HEADER.length);
  trailer.writeUInt32LE(crc32(plain));
  trailer.writeUInt32LE(plain.length, 4);
  return [header, ...deflated, trailer];
}

function blockHeader(offset: number, size: number): Buffer {
  const length = Math.min(BLOCK_BYTES_MAX, size - offset);
  const header = Buffer.from([Number(offset + length === size), 0, 0, 0, 0]);
  header.writeUInt16LE(length, 1);
  header.writeUInt16LE(length ^ 0xffff, 3);
  return header;
}

function uncompressed(plain: Buffer): Buffer[] {
  const blocks: Buffer[] = [];
  for (let at = 0; at < plain.length; at += BLOCK_BYTES_MAX) {
    blocks.push(blockHeader(at, plain.length), plain.subarray(at, at + BLOCK_BYTES_MAX));
  }
  return blocks;
}

/** Compressed and encrypted data has evenly distributed bytes; deflate would only cost time. */
function looksRandom(plain: Buffer): boolean {
  const counts = new Uint32Array(256);
  let [samples, pairs] = [0, 0];
  for (let at = 0; at < plain.length; at += SAMPLE_STEP, samples++) {
    pairs += (counts[plain[at] as number] as number)++;
  }
  return samples > 256 && 512 * pairs / (samples * (samples - 1)) < COLLISIONS_MAX;
}

/** @param compress false compresses only frames of zeros */
export function encodeFrame(plain: Buffer, compress: boolean): Buffer[] {
  if (hole === undefined) {
    const zeros = Buffer.alloc(FRAME_BYTES);
    hole = { zeros, frame: frameOf(zeros, [deflateRawSync(zeros)]) };
  }
  if (plain.equals(hole.zeros)) return hole.frame;
  const deflated = compress && !looksRandom(plain)
    ? deflateRawSync(plain, { ...ZLIB_OPTIONS, maxOutputLength: 2 * FRAME_BYTES }) : plain;
  return frameOf(plain, deflated.length < plain.length ? [deflated] : uncompressed(plain));
}

/** The contents of blocks as `uncompressed` writes them; null for any other deflate stream. */
function uncompressedContents(body: readonly Buffer[], size: number): Buffer[] | null {
  const queue = new ByteQueue(body);
  if (queue.length !== size + BLOCK_HEADER_BYTES * Math.ceil(size / BLOCK_BYTES_MAX)) return null;
  const pieces: Buffer[] = [];
  for (let at = 0; at < size; at += BLOCK_BYTES_MAX) {
    if (!queue.take(BLOCK_HEADER_BYTES).equals(blockHeader(at, size))) return null;
    pieces.push(...queue.pieces(Math.min(BLOCK_BYTES_MAX, size - at)));
  }
  return pieces;
}

export interface Frame {
  /** With header and trailer. */
  stored: Buffer[];
  size: number;
  crc: number;
  body: Buffer[];
}

function inflated(body: readonly Buffer[]): Buffer {
  try {
    return inflateRawSync(joined(body), ZLIB_OPTIONS);
  } catch {
    throw undecodable('a gzip frame is invalid or too large');
  }
}

/** @throws BAD_ENCODING */
export function decodeFrame({ body, size, crc }: Frame): Buffer[] {
  const plain = uncompressedContents(body, size) ?? [inflated(body)];
  if (lengthOf(plain) !== size || plain.reduce((sum, piece) => crc32(piece, sum), 0) !== crc) {
    throw undecodable('a gzip frame has the wrong CRC');
  }
  return plain;
}

/** Cuts a stream into frames. Its methods throw BAD_ENCODING. */
export class FrameSplitter {
  private readonly queue = new ByteQueue();
  private hasEnded = false;

  update(pieces: readonly Uint8Array[]): Frame[] {
    const { queue } = this;
    const frames: Frame[] = [];
    for (const piece of pieces) queue.push(piece);
    while (queue.length >= HEADER_BYTES) {
      const header = queue.peek(HEADER_BYTES);
      const storedBytes = header.readUInt32LE(BLOCK_HEADER.length);
      if (this.hasEnded || !BLOCK_HEADER.equals(header.subarray(0, BLOCK_HEADER.length)) ||
        storedBytes <= HEADER_BYTES + TRAILER_BYTES || storedBytes > FRAME_STORED_BYTES_MAX) {
        throw undecodable('a gzip frame has an invalid header');
      }
      if (queue.length < storedBytes) break;
      queue.take(HEADER_BYTES);
      const body = queue.pieces(storedBytes - HEADER_BYTES - TRAILER_BYTES);
      const trailer = queue.take(TRAILER_BYTES);
      const size = trailer.readUInt32LE(4);
      if (size > FRAME_BYTES) throw undecodable('a gzip frame is invalid or too large');
      this.hasEnded = size < FRAME_BYTES;
      frames.push({ stored: [header, ...body, trailer], size, crc: trailer.readUInt32LE(0), body });
    }
    return frames;
  }

  final(): void {
    if (this.queue.length > 0) throw undecodable('it ends within a gzip frame');
  }
}

/** Where the frames of an object are. */
type FrameTable = Pick<Encoding, 'stride' | 'frames'>;

export class TableBuilder {
  private lengths: number[] = [];
  private stride = 1;
  private count = 0;

  add(storedBytes: number): void {
    if (this.count === this.stride * TABLE_ENTRIES_MAX) {
      this.lengths = this.lengths.flatMap((length, i, all) =>
        (i % 2 === 0 ? length + (all[i + 1] as number) : []));
      this.stride *= 2;
    }
    const entry = Math.floor(this.count++ / this.stride);
    this.lengths[entry] = (this.lengths[entry] ?? 0) + storedBytes;
  }

  finish(): FrameTable {
    const bytes: number[] = [];
    for (let length of this.lengths) {
      for (; length >= 128; length = Math.floor(length / 128)) bytes.push(128 + length % 128);
      bytes.push(length);
    }
    return { stride: this.stride, frames: Buffer.from(bytes).toString('base64') };
  }
}

/**
 * The frames that hold a range of the contents.
 * @returns their stored range, and the offset in the contents at which they begin
 * @throws BAD_ENCODING if the table ends before the range
 */
export function framesOf({ stride, frames }: FrameTable, { offset, length }: Range):
{ stored: Range; start: number } {
  const entryBytes = stride * FRAME_BYTES;
  const [first, end] = [Math.floor(offset / entryBytes), Math.ceil((offset + length) / entryBytes)];
  const stored = { offset: 0, length: 0 };
  let [entry, weight] = [0, 1];
  for (const byte of Buffer.from(frames, 'base64')) {
    stored[entry < first ? 'offset' : 'length'] += byte % 128 * weight;
    weight = byte < 128 ? 1 : 128 * weight;
    if (byte < 128 && ++entry === end) return { stored, start: first * entryBytes };
  }
  throw undecodable('it is shorter than the requested range');
}
