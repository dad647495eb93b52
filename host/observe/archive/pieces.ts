/**
 * Decodes the hashes of a large segment's pieces, which both the archive manager and the daemon
 * read. `archiver/state/piece_hashes.ts` has their format and their invariants.
 */
import { hash as hashOnce } from 'node:crypto';
import type { Segment } from './record.js';
import { ARC, decodeJson } from './stored.js';

export const PIECES = `${ARC}pieces.`;
const HASH_BYTES = 32;

export interface PieceHashes {
  /** The last piece can be shorter. */
  readonly pieceBytes: number;
  readonly hashes: Buffer;
}

export function pieceOf({ container, at, offset, length }: Segment,
  { pieceBytes, hashes }: PieceHashes, nr: number): Segment {
  return {
    container, at: at + nr * pieceBytes, offset: offset + nr * pieceBytes,
    length: Math.min(pieceBytes, length - nr * pieceBytes),
    sha256: hashes.toString('hex', nr * HASH_BYTES, (nr + 1) * HASH_BYTES),
  };
}

export function checkOf({ sha256, length }: Segment, bytes: number, hashes: string): string {
  return hashOnce('sha256', `${sha256} ${length} ${bytes} ${hashes}`);
}

/** The xattr of the container's ledger that has the hashes of a segment. */
export function piecesName({ at }: Segment): string {
  return `${PIECES}${at}`;
}

/** @returns null unless the value of that xattr has valid hashes for this segment */
export function decodePieces(segment: Segment, value: Uint8Array | null | undefined):
PieceHashes | null {
  try {
    const { bytes, hashes, check } = value ? decodeJson(value, piecesName(segment)) : {};
    const isValid = typeof bytes === 'number' && typeof hashes === 'string' &&
      check === checkOf(segment, bytes, hashes);
    return isValid ? { pieceBytes: bytes, hashes: Buffer.from(hashes, 'base64') } : null;
  } catch {
    return null;
  }
}
