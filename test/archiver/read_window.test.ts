/**
 * Replays the reads of real programs against the read-ahead window, with the real sizes.
 *
 * The model is a row of units: the pieces of a file, or the files of a container. A read of a unit
 * that has not arrived is a miss. Each trace runs at both extremes of timing: read-ahead arrives at
 * once, or only when the reader waits for it. The kernel's own read-ahead is not modelled;
 * `mounted/range_reads` has it.
 */
import t from 'tap';
import { containerWindowSizes, fileWindowSizes } from '../../host/archiver/agent/read_ahead.js';
import type { WindowSizes } from '../../host/archiver/stage/read_window.js';
import { NEW_TRACK, decide, isIn } from '../../host/archiver/stage/read_window.js';
import type { Range } from '../../host/archiver/targets/target.js';
import { DEFAULT_TUNING } from '../../host/archiver/tuning.js';
import type { FileTrace } from './read_traces.js';
import { FILE_TRACES, TREE_BLOCKS, WALKS } from './read_traces.js';

const MIB = 1 << 20;
const PIECE = DEFAULT_TUNING.pieceBytes;
const PLACE_BYTES_MAX = 16 * MIB;
const FILES_PER_REQUEST = 20;
const HEADER_BYTES = 1536;
const FILE = { sizes: fileWindowSizes(DEFAULT_TUNING), flightBytes: 8 * PIECE };
const CONTAINER = { sizes: containerWindowSizes(DEFAULT_TUNING), flightBytes: 2 * PIECE };

interface Replay {
  requests: number;
  fetchedBytes: number;
  /** Of the units that the program has read. */
  readBytes: number;
}

const bytesOf = (units: Iterable<Range>) => [...units].reduce((sum, u) => sum + u.length, 0);
const wordsOf = (text: string) => text.trim().split(/\s+/);
const between = (first: number, last: number) =>
  Array.from({ length: last - first + 1 }, (_, i) => first + i);

/** @param order indexes into `units` */
function replay(units: Range[], order: number[], isSlow: boolean,
  { sizes, flightBytes }: { sizes: WindowSizes; flightBytes: number }): Replay {
  const reads = order.map((nr) => units[nr] as Range);
  const arrived = new Set<Range>();
  const flightOf = new Map<Range, Range[]>();
  let track = NEW_TRACK;
  let requests = 0;

  function request(flight: Range[]): void {
    requests++;
    for (const unit of flight) flightOf.set(unit, flight);
    if (!isSlow) for (const unit of flight) arrived.add(unit);
  }

  for (const unit of reads) {
    if (arrived.has(unit)) continue;

    const isRequested = flightOf.has(unit);
    const { track: next, ahead } = decide(track, { ...unit, isRequested }, sizes);
    track = next;
    if (!isRequested) request([unit]);
    for (const each of flightOf.get(unit) ?? []) arrived.add(each);

    let wanted = units.filter((each) => ahead !== null && isIn(ahead, each) && !flightOf.has(each));
    while (wanted[0] !== undefined) {
      const end = wanted[0].offset + flightBytes;
      request(wanted.filter(({ offset }) => offset < end));
      wanted = wanted.filter(({ offset }) => offset >= end);
    }
  }
  return { requests, fetchedBytes: bytesOf(flightOf.keys()), readBytes: bytesOf(new Set(reads)) };
}

function piecesRead({ runs }: FileTrace): number[] {
  return wordsOf(runs).flatMap((run) => {
    const [at = 0, length = 0] = run.split(/[+-]/).map(Number);
    const offset = run.includes('-') ? at - length : at;
    const pieces = between(Math.floor(offset / PIECE), Math.floor((offset + length - 1) / PIECE));
    return run.includes('-') ? pieces.reverse() : pieces;
  });
}

function replayFile({ size }: FileTrace, order: number[], isSlow: boolean): Replay {
  const pieces = between(0, Math.ceil(size / PIECE) - 1)
    .map((nr) => ({ offset: nr * PIECE, length: Math.min(PIECE, size - nr * PIECE) }));
  return replay(pieces, order, isSlow, FILE);
}

function walkOf(text: string): number[] {
  return wordsOf(text).flatMap((word) => {
    const [first = 0, last = first] = word.split('-').map(Number);
    return between(first, last);
  });
}

const TREE = wordsOf(TREE_BLOCKS).map((blocks) => 512 * Number(blocks));
/** Far more than any window, so that excessive read-ahead has something to fetch. */
const NEIGHBOURS = Array<number>(512).fill(MIB);

/** @param order indexes into `TREE`, which lies in the middle of a container */
function replayWalk(order: number[], isSlow: boolean): Replay {
  let end = 0;
  const members = [...NEIGHBOURS, ...TREE, ...NEIGHBOURS].map((size) => {
    const member = { offset: end, length: HEADER_BYTES + size };
    end += member.length;
    return member;
  });
  return replay(members, order.map((nr) => NEIGHBOURS.length + nr), isSlow, CONTAINER);
}

const { cat, scan, tac, ...SLICES } = FILE_TRACES;

for (const isSlow of [false, true]) {
  const timing = isSlow ? 'slow target' : 'fast target';

  void t.test(`at most 16 MiB per place read: ${timing}`, async (t) => {
    for (const trace of Object.values(SLICES)) {
      const order = piecesRead(trace);
      const places = new Set(order.filter((nr) => !order.includes(nr - 1))).size;
      const { fetchedBytes } = replayFile(trace, order, isSlow);
      t.ok(fetchedBytes <= places * PLACE_BYTES_MAX,
        `${trace.command}: ${fetchedBytes / MIB} MiB for ${places} places`);
    }
  });

  void t.test(`a sequential reader needs few requests: ${timing}`, async (t) => {
    for (const trace of [cat, scan]) {
      const { requests } = replayFile(trace, piecesRead(trace), isSlow);
      t.ok(requests <= trace.size / PIECE / 3, `${trace.command}: ${requests} requests`);
    }
  });

  void t.test(`a backward reader needs at most a request per piece: ${timing}`, async (t) => {
    const order = piecesRead(tac);
    t.ok(replayFile(tac, order, isSlow).requests <= new Set(order).size);

    const { fetchedBytes, readBytes } = replayFile(tac, order.slice(0, 10), isSlow);
    t.ok(fetchedBytes <= 2 * readBytes, 'and little more than it reads');
  });

  void t.test(`read-ahead stops with a reader of a file: ${timing}`, async (t) => {
    const order = piecesRead(cat);
    const excessive = between(1, order.length).filter((count) => {
      const { fetchedBytes, readBytes } = replayFile(cat, order.slice(0, count), isSlow);
      return fetchedBytes - readBytes > Math.min(readBytes - PIECE, FILE.sizes.maxBytes);
    });
    t.strictSame(excessive, [], 'wherever it stops, less is wasted than it has read');
  });

  void t.test(`a reader that begins to skip gets no more read-ahead: ${timing}`, async (t) => {
    const start = piecesRead(cat).slice(0, 16);
    const skips = [60, 90, 120, 150, 180];
    t.equal(replayFile(cat, [...start, ...skips], isSlow).fetchedBytes,
      replayFile(cat, start, isSlow).fetchedBytes + skips.length * PIECE);
  });

  for (const [command, text] of Object.entries(WALKS)) {
    void t.test(`${command}: ${timing}`, async (t) => {
      const order = walkOf(text);
      t.strictSame(order.toSorted((a, b) => a - b), between(0, TREE.length - 1), 'every file');

      const { requests, fetchedBytes, readBytes } = replayWalk(order, isSlow);
      t.ok(requests <= order.length / FILES_PER_REQUEST, `${requests} requests`);
      t.ok(fetchedBytes <= 3 * readBytes, `${fetchedBytes} bytes for ${readBytes}`);

      t.equal(replayWalk(order.slice(0, 1), isSlow).requests, 1, 'no read-ahead for one file');
      const three = replayWalk(order.slice(0, 3), isSlow).fetchedBytes;
      t.ok(three <= 2 * MIB, `${three} bytes if it stops after three files`);
    });
  }
}
