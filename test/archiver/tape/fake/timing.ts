/**
 * The time that LTO-9 takes for each command, with the counters and the trace.
 *
 * The rate and the times to load, unload, rewind and locate are IBM's figures for the TS2290. The
 * times of a robot move and of a stop are assumed. The tape is written in wraps of alternating
 * direction, so a seek costs the distance along the tape, not the bytes in between.
 *
 * The buffer lets the host run ahead of a writing drive, and a reading drive ahead of the host.
 * A longer pause of the host than the buffer covers costs a stop.
 */
import type { FakeState, TraceEntry } from './state.js';
import { driveOf } from './state.js';
import { appendTrace } from './storage.js';

export const SECONDS = { robot: 10, load: 16, unload: 56, rewind: 62, locate: 65, stop: 3 } as const;
const BYTES_PER_SECOND = 400e6;
const WRAP_BYTES = 64e9;
const BUFFER_MS = 1000 * 1e9 / BYTES_PER_SECOND;
const COUNTER_OF = new Map<TraceEntry['kind'], keyof FakeState['counters']>([['load', 'loads'],
  ['flush', 'flushes'], ['reverse', 'reversals'], ['rewind', 'rewinds'], ['stop', 'stops']]);

/** `mark` is a buffered file mark, and `flush-mark` one that flushes. */
export type Operation = 'open' | 'close' | 'status' | 'health' | 'rewind' | 'space' | 'read' | 'write'
  | 'mark' | 'flush-mark' | 'flush' | 'eject' | 'inventory' | 'load' | 'unload' | 'transfer';

/** A position on the tape. `byte` is scaled. */
export interface Place {
  item: number;
  byte: number;
}

/** The distance from the beginning of the tape, from 0 to 1. */
const along = ({ byte }: Place): number => Math.abs((byte / WRAP_BYTES + 1) % 2 - 1);

export function costOf(op: Operation, from: Place, to: Place): Pick<TraceEntry, 'kind' | 'seconds'> | null {
  const stream = (to.byte - from.byte) / BYTES_PER_SECOND;
  const seek = SECONDS.stop + 2 * SECONDS.rewind * Math.abs(along(from) - along(to));
  if (op === 'rewind' || op === 'eject') return from.item > 1 ? { kind: 'rewind', seconds: SECONDS.rewind } : null;
  if (op === 'flush' || op === 'flush-mark') return { kind: 'flush', seconds: SECONDS.stop };
  if (op === 'read' || op === 'write') return stream > 0 ? { kind: op, seconds: stream } : null;
  if (to.item === from.item) return null;
  if (to.item < from.item) return { kind: 'reverse', seconds: seek };
  if (from.item <= 1) return { kind: 'locate', seconds: SECONDS.locate };
  return stream > 0 ? { kind: 'skip', seconds: Math.min(stream, seek) } : null;
}

export function record(dir: string, s: FakeState, entry: TraceEntry): void {
  const counter = COUNTER_OF.get(entry.kind);
  if (counter !== undefined) s.counters[counter]++;
  s.counters.seconds += entry.seconds;
  appendTrace(dir, entry);
}

/** Records a motion, and occupies its drive. @returns when the command returns to the host */
export function schedule(dir: string, s: FakeState, motion: Omit<TraceEntry, 'atMs'>,
  nowMs: number | undefined): number {
  if (nowMs === undefined) {
    record(dir, s, { ...motion, atMs: 0 });
    return 0;
  }
  const d = driveOf(s, motion.drive);
  const kind = motion.kind === 'skip' ? 'read' : motion.kind;
  let atMs = Math.max(nowMs, d.busyUntilMs);
  if (d.streaming?.kind === kind) {
    if (nowMs - d.streaming.lastMs > BUFFER_MS) {
      record(dir, s, { ...motion, kind: 'stop', seconds: SECONDS.stop, atMs });
      atMs += 1000 * SECONDS.stop;
    } else if (kind === 'read') {
      atMs = Math.max(nowMs - BUFFER_MS, d.busyUntilMs);
    }
  }
  record(dir, s, { ...motion, atMs });
  d.busyUntilMs = atMs + 1000 * motion.seconds;
  const lastMs = Math.max(nowMs, d.busyUntilMs - (kind === 'write' ? BUFFER_MS : 0));
  d.streaming = kind === 'read' || kind === 'write' ? { kind, lastMs } : null;
  return lastMs;
}
