/**
 * Positions in the indexes that order inodes by the sequence number of their last change.
 */
import { U64_MAX } from '../util/bytes.js';
const U32_MAX = 0xffffffff;

/**
 * `data`: regular files by the last change of their contents or size.
 * `meta`: all inodes by their last change of any kind.
 */
export type SeqIndex = 'data' | 'meta';

/** A position in a sequence number index, ordered by `seq`, then `ino`. */
export interface SeqPosition {
  seq: bigint;
  ino: bigint;
  /** always 0 in what the file system returns */
  minor?: number;
}

/** The next position, or null after the last possible one. */
export function afterSeq(p: SeqPosition): SeqPosition | null {
  if (p.ino < U64_MAX) return { ...p, ino: p.ino + 1n };
  const minor = p.minor ?? 0;
  if (minor < U32_MAX) return { seq: p.seq, minor: minor + 1, ino: 0n };
  return p.seq < U64_MAX ? { seq: p.seq + 1n, minor: 0, ino: 0n } : null;
}
