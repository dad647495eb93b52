/**
 * Decides what to read ahead. The agent sees only *misses*: the reads that block on offline data.
 *
 * A *track* is a row of bytes that programs tend to read in order: a file, whose units are pieces,
 * or a container, whose units are files. A miss in or right after a window shows that the reader
 * has consumed what lay before it. The window then covers as much again, so it doubles.
 *
 *       start              miss            end
 *   ------|=================|x|~~~~~~~~~~~~~|------      = consumed   ~ requested
 *
 * Any other miss begins an empty window. In a container it also earns a few neighbours, because a
 * walker can read a directory in any order, and small files cost less than their requests.
 *
 * Invariants
 *   - the functions are pure
 *   - nothing is read ahead for the first miss, and what is stays in proportion to what was read
 */
import type { Range } from '../targets/target.js';

/** The readers of one track that are told apart. */
const WINDOWS_MAX = 8;
/** A window is topped up when no more than this part of it is still ahead of the reader. */
const TOP_UP_SHARE = 3 / 4;

interface Window {
  readonly start: number;
  /** Of the last miss. */
  readonly at: number;
  readonly end: number;
}

export interface Track {
  /** The most recently used is last. */
  readonly windows: readonly Window[];
  /** Earned by misses outside the windows, and not spent yet. */
  readonly earnedBytes: number;
}

export const NEW_TRACK: Track = { windows: [], earnedBytes: 0 };

/** The unit that a reader waits for. */
export interface Miss extends Range {
  /** It is being fetched already. */
  isRequested: boolean;
}

export interface WindowSizes {
  minBytes: number;
  maxBytes: number;
  /** So much of a run proves nothing, because the kernel reads it ahead by itself. */
  unprovenBytes: number;
  /** What a request is worth: a reader may skip so much, and a miss earns so much. */
  requestBytes: number;
}

/** Fetch the offline units that begin at `floor` or later, and end after `from`, up to `to`. */
export interface Ahead {
  floor: number;
  from: number;
  to: number;
}

export interface Decision {
  track: Track;
  ahead: Ahead | null;
  /** Of the reader's window, including earlier requests. */
  end: number;
}

export function isIn({ floor, from, to }: Ahead, { offset, length }: Range): boolean {
  return offset >= floor && offset + length > from && offset + length <= to;
}

function decided(track: Track, window: Window, ahead: Ahead | null): Decision {
  const windows = [...track.windows, window].slice(-WINDOWS_MAX);
  return { track: { ...track, windows }, ahead, end: window.end };
}

function continued(track: Track, window: Window, miss: Miss, sizes: WindowSizes): Decision {
  const missEnd = miss.offset + miss.length;
  // What was requested and has not come, for lack of room or of a target, is requested again.
  const from = miss.isRequested ? Math.max(window.end, missEnd) : missEnd;

  const consumedBytes = miss.offset - window.start - sizes.unprovenBytes;
  const sizeBytes =
    consumedBytes > 0 ? Math.min(Math.max(consumedBytes, sizes.minBytes), sizes.maxBytes) : 0;

  // Topping the window up at every miss would make the requests small.
  const isDue = sizeBytes > 0 && from - missEnd <= sizeBytes * TOP_UP_SHARE;
  const end = isDue ? missEnd + sizeBytes : from;
  return decided(track, { start: window.start, at: miss.offset, end },
    isDue ? { floor: missEnd, from, to: end } : null);
}

function begun(track: Track, miss: Miss, sizes: WindowSizes): Decision {
  const { offset } = miss;
  const missEnd = offset + miss.length;
  const earnedBytes = track.earnedBytes + (miss.isRequested ? 0 : sizes.requestBytes);

  const isDue = track.windows.length > 0 && earnedBytes >= sizes.minBytes / 2;
  if (!isDue) {
    return decided({ ...track, earnedBytes }, { start: offset, at: offset, end: missEnd }, null);
  }

  const reachBytes = Math.min(earnedBytes, sizes.maxBytes) / 2;
  const ahead = { floor: offset - reachBytes, from: offset - reachBytes, to: missEnd + reachBytes };
  return decided({ ...track, earnedBytes: 0 }, { start: offset, at: offset, end: ahead.to }, ahead);
}

export function decide(track: Track, miss: Miss, sizes: WindowSizes): Decision {
  const [window] = track.windows
    .filter(({ at, end }) => at <= miss.offset && miss.offset <= end + sizes.requestBytes)
    .sort((a, b) => a.start - b.start);
  if (window === undefined) return begun(track, miss, sizes);

  const others = track.windows.filter((each) => each !== window);
  return continued({ ...track, windows: others }, window, miss, sizes);
}
