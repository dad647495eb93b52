/**
 * The write buffer of a fake drive.
 *
 * Invariant: only a flush or a tape motion makes writes durable. Neither time nor the amount
 * written does, so a power cut can lose more here than on a real drive.
 */
import { MARK, Medium } from './medium.js';
import type { DriveState, FakeState } from './state.js';
import { drivesOf } from './state.js';

export interface PowerCut {
  /** How many of the last unflushed blocks and marks each drive loses; default all. */
  lostItems?: number;
  /** A cartridge with unflushed writes is left without an end-of-data mark. */
  isTorn?: boolean;
}

/** Adds the file mark that the driver owes after a write, and flushes. */
export function drain(dir: string, d: DriveState): void {
  if (d.isWriting && d.loaded !== null) new Medium(dir, d.loaded.name).write(d.position++, MARK);
  d.isWriting = false;
  d.unflushedItems = 0;
}

/** close(2), also by a process that dies. After a buffered file mark, st does not flush. */
export function release(dir: string, d: DriveState): void {
  if (d.isReset) d.isWriting = false;
  if (d.isWriting) drain(dir, d);
  d.openedBy = null;
}

export function loseWrites(dir: string, d: DriveState, lostItems: number): void {
  if (d.loaded !== null) {
    const medium = new Medium(dir, d.loaded.name);
    medium.truncate(medium.length - Math.min(lostItems, d.unflushedItems));
    d.position = Math.min(d.position, medium.length);
  }
  d.isWriting = false;
  d.unflushedItems = 0;
}

export function cutPower(dir: string, s: FakeState, { lostItems = Infinity, isTorn = false }: PowerCut): void {
  for (const d of drivesOf(s)) {
    if (isTorn && d.loaded !== null && d.unflushedItems > 0) s.torn.push(d.loaded.name);
    loseWrites(dir, d, lostItems);
    Object.assign(d, { position: 0, isReset: true, streaming: null, busyUntilMs: 0 });
  }
}
