/**
 * Tells whether a volume has been loaded from a dump. A load advances both the seq and the inode
 * numbers by `LOAD_GAP`. So does the server after a rollback of one device. A repair advances only
 * the seq, unless it finds such a rollback, or the super block is lost.
 */
import { LOAD_GAP } from '../../core/load_gap.js';
import type { Volume } from '../volume/volume.js';
import { STATE } from './keys.js';
import type { State } from './state.js';

export interface Counters {
  seq: bigint;
  /** Can be 0 in a volume whose seq has never jumped. */
  ino: bigint;
}

export const hasJumped = (from: bigint, to: bigint): boolean => to - from > LOAD_GAP / 2;

export async function readCounters(volume: Volume): Promise<Counters> {
  const { committedSeq: seq } = await volume.stat();
  // No ioctl returns the next inode number.
  await using file = hasJumped(0n, seq) ? await volume.tempFile() : null;
  // A rebuild can have skipped as many numbers as a load does.
  return { seq, ino: await file?.ino() ?? BigInt(await volume.nextIno?.() ?? 0) };
}

/** The seq with which the volume was created. A jump up to that is no load. */
export async function firstSeqOf(state: State): Promise<bigint> {
  return (await state.get(STATE.firstSeq))?.seq ?? 0n;
}
