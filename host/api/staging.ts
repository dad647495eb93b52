/**
 * Stages a stream of bytes without filling the file's holes.
 *
 * Release leaves holes alone, but STAGE allocates every block it is given, so a sparse file could
 * come back at its full size, or not fit at all. A block is therefore skipped if it is a hole in
 * the file and all zeros in the stream. The file reads the same as if every block had been staged.
 * Holes stay where they are for as long as the data version does. Spec: ioctl.md 3 (STAGE).
 */
import { asScoutfsError, errnoError } from '../observe/errors.js';
import { failure } from './descriptor.js';
import type { FileExtent } from './extents.js';

export const PIECE_BYTES = 1 << 20;
const BLOCK_BYTES = 4096;
const ZEROS = Buffer.alloc(BLOCK_BYTES);

/** A source of bytes: a buffer, an array of buffers, or a stream. */
export type Contents = Uint8Array | Iterable<Uint8Array> | AsyncIterable<Uint8Array>;

/** Splits contents into pieces of `PIECE_BYTES` and a shorter last one. */
export async function* piecesOf(contents: Contents): AsyncGenerator<Uint8Array, void, undefined> {
  let parts: Uint8Array[] = [];
  let filled = 0;
  for await (const chunk of contents instanceof Uint8Array ? [contents] : contents) {
    for (let at = 0; at < chunk.length;) {
      const part = chunk.subarray(at, at + PIECE_BYTES - filled);
      at += part.length;
      filled += part.length;
      // A part that waits for the next chunk is copied: the source may reuse its buffer.
      parts.push(filled < PIECE_BYTES ? Buffer.from(part) : part);
      if (filled < PIECE_BYTES) continue;
      yield parts.length === 1 ? part : Buffer.concat(parts);
      [parts, filled] = [[], 0];
    }
  }
  if (filled > 0) yield Buffer.concat(parts);
}

function isZero(piece: Uint8Array, at: number): boolean {
  const end = Math.min(piece.length, at + BLOCK_BYTES);
  return piece[at] === 0 && ZEROS.compare(piece, at, end, 0, end - at) === 0;
}

/** The calls of `ArchiveFile` that staging uses. */
interface StagedFile {
  stagePiece(piece: Uint8Array, r: { dataVersion: bigint; offset: bigint }): Promise<number>;
  stat(): Promise<{ dataVersion: bigint }>;
  inode(): Promise<{ size: bigint }>;
  extents(from: bigint): AsyncIterator<FileExtent, void>;
}

interface ReleasedFile {
  extents(from: number): AsyncIterable<FileExtent>;
  release(r: { dataVersion: bigint; offset: number; length: number }): Promise<void>;
}

/**
 * Frees the blocks that STAGE or fallocate(2) has reserved inside an offline range. FIEMAP does not
 * show them, and upstream's MOVE_BLOCKS leaks them when it replaces the extents.
 *
 * The caller must have the range's verified data, and move it in next. A writer changes the
 * version, which RELEASE checks. So all that can come online between FIEMAP and RELEASE is the same
 * data from another stager, and the move restores that.
 * @throws EINVAL, as MOVE_BLOCKS would, unless the whole range is offline; ESTALE
 */
export async function unmapOffline(file: ReleasedFile, range: { offset: number; length: number },
  dataVersion: bigint): Promise<void> {
  const { offset } = range;
  const length = Math.ceil(range.length / BLOCK_BYTES) * BLOCK_BYTES;
  let at = BigInt(offset);
  for await (const extent of file.extents(offset)) {
    if (!extent.unknown || extent.offset > at) break;
    at = extent.offset + extent.length;
    if (at >= offset + length) break;
  }
  if (at < offset + length) throw failure('MOVE_BLOCKS', errnoError('EINVAL'));
  await file.release({ offset, length, dataVersion });
}

/** Stages consecutive pieces of one file. */
export class Stager {
  /** Read at the first block of zeros, so data without one costs no extra call. */
  private layout: { size: bigint; extents: AsyncIterator<FileExtent, void> } | null = null;
  /** The first extent that ends after the last block checked; null past the last extent. */
  private extent: Pick<FileExtent, 'offset' | 'length'> | null = { offset: 0n, length: 0n };

  /** @param offset where the next piece goes */
  constructor(private readonly file: StagedFile, private readonly dataVersion: bigint,
    public offset: bigint) {}

  /** Stages the next piece. @throws what STAGE fails with */
  async stage(piece: Uint8Array): Promise<void> {
    const runs = await this.dataRuns(piece);
    for (const [from, to] of runs) {
      // After a partial result, the next call fails with the cause.
      for (let at = from; at < to;) {
        const staged = await this.file.stagePiece(piece.subarray(at, to),
          { dataVersion: this.dataVersion, offset: this.offset + BigInt(at) });
        if (staged === 0) throw failure('STAGE', errnoError('EIO'));
        at += staged;
      }
    }
    if (runs.length === 0 && (await this.file.stat()).dataVersion !== this.dataVersion) {
      throw failure('STAGE', errnoError('ESTALE'));
    }
    this.offset += BigInt(piece.length);
  }

  /** The byte ranges [from, to) of a piece that have to be staged. */
  private async dataRuns(piece: Uint8Array): Promise<[number, number][]> {
    const runs: [number, number][] = [];
    for (let at = 0; at < piece.length; at += BLOCK_BYTES) {
      if (isZero(piece, at)) {
        this.layout ??= {
          size: (await this.file.inode()).size, extents: this.file.extents(this.offset),
        };
        // An invalid range goes to STAGE whole, which refuses it.
        if (!this.isValid(piece, this.layout.size)) return [[0, piece.length]];
        if (await this.isHole(this.layout.extents, this.offset + BigInt(at))) continue;
      }
      const end = Math.min(piece.length, at + BLOCK_BYTES);
      const last = runs.at(-1);
      if (last?.[1] === at) last[1] = end;
      else runs.push([at, end]);
    }
    return runs;
  }

  private isValid(piece: Uint8Array, size: bigint): boolean {
    const end = this.offset + BigInt(piece.length);
    return this.offset % BigInt(BLOCK_BYTES) === 0n
      && (end === size || (end < size && piece.length % BLOCK_BYTES === 0));
  }

  private async isHole(extents: AsyncIterator<FileExtent, void>, pos: bigint): Promise<boolean> {
    while (this.extent !== null && this.extent.offset + this.extent.length <= pos) {
      try {
        this.extent = (await extents.next()).value ?? null;
      } catch (e) {
        if (!['ENOTTY', 'EOPNOTSUPP'].includes(asScoutfsError(e).errno)) throw e;
        // Without FIEMAP no hole is known.
        this.extent = { offset: 0n, length: 1n << 64n };
      }
    }
    return this.extent === null || pos < this.extent.offset;
  }
}
