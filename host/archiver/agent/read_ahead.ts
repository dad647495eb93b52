/**
 * Fetches what `stage/read_window.ts` decides: the next pieces of a file, or the next files of a
 * container. Each part of a window is a *flight*, which takes about one request.
 *
 * Invariants
 *   - a reader waits for a flight only if that is transferring, or is about to
 *   - read-ahead takes at most half of the free space, and never overrides `stay`
 */
import { withTimeout } from '../../util/async.js';
import { BoundedCache } from '../../util/bounded_cache.js';
import { Semaphore } from '../../util/semaphore.js';
import type { Ahead, Decision, Track, WindowSizes } from '../stage/read_window.js';
import { NEW_TRACK, decide, isIn } from '../stage/read_window.js';
import type { StageService } from '../stage/stage.js';
import type { Need } from '../stage/stage_plan.js';
import { joinNeeds } from '../stage/stage_plan.js';
import { membersOf } from '../state/members.js';
import { groupAdjacent, needsPieces } from '../state/piece_hashes.js';
import type { Context } from '../store/context.js';
import type { Range } from '../targets/target.js';
import type { Tuning } from '../tuning.js';
import { MINUTE_MS } from '../tuning.js';

const TRACKS_MAX = 10_000;
/** Their members are remembered, which are up to `tuning.batchFiles` each. */
const CONTAINERS_MAX = 32;
const FLIGHTS_MAX = 256;
const PLANS_PARALLEL = 2;
const TRACK_IDLE_MS = 10 * MINUTE_MS;
/** In units of `tuning.pollMs`: how long a reader waits for a flight to get a transfer slot. */
const START_POLLS = 1 / 2;
/** In units of `tuning.pieceBytes`. A run is checked, and can be read, only when it is complete. */
const PIECES = { window: 64, run: 8, filesFlight: 2 };
/** A window of a file has at least so many flights, so that the reader need not wait for all. */
const RUNS_PER_WINDOW = 4;
/** The tar headers before the data of a member have at least this size. */
const HEADER_BYTES = 1536;

interface Flight extends Ahead {
  track: string;
  started: Promise<unknown>;
  /** The files for which it has succeeded. It never rejects. */
  staged: Promise<Set<bigint>>;
}

interface Member extends Range {
  ino: bigint;
}

/** What a miss has caused. */
export interface Missed {
  /** Of the reader's window. */
  end: number;
  /** Waits for the flight that has the missed unit. @returns false if the caller has to fetch it */
  arrival(): Promise<boolean>;
  /** Starts the flights. */
  start(): void;
}

export function fileWindowSizes({ pieceBytes }: Pick<Tuning, 'pieceBytes'>): WindowSizes {
  return { minBytes: pieceBytes, maxBytes: PIECES.window * pieceBytes, unprovenBytes: pieceBytes,
    requestBytes: 0 };
}

export function containerWindowSizes({ pieceBytes }: Pick<Tuning, 'pieceBytes'>): WindowSizes {
  return { minBytes: pieceBytes / 4, maxBytes: PIECES.window * pieceBytes, unprovenBytes: 0,
    requestBytes: pieceBytes / 16 };
}

export class ReadAhead {
  private readonly tracks = new BoundedCache<string, { track: Track; atMs: number }>(TRACKS_MAX);
  private readonly members =
    new BoundedCache<bigint, { list: Promise<Member[]>; atMs: number }>(CONTAINERS_MAX);

  private readonly flights = new Set<Flight>();
  private readonly plans = new Semaphore(PLANS_PARALLEL);

  /** @param run runs a task in the background, and logs its failure */
  constructor(private readonly ctx: Context, private readonly stager: StageService,
    private readonly run: (work: Promise<unknown>) => void) {}

  /** @param needs the plan around the piece `own`, in pieces */
  async inFile(own: Need, needs: readonly Need[], user: number): Promise<Missed> {
    const { tuning } = this.ctx;
    const track = `file ${own.ino} ${own.version}`;
    const { ahead, end } = await this.decide(track, own.segment, fileWindowSizes(tuning));

    return this.missed(this.flightOf(track, own.segment), own.ino, end, () => {
      const wanted = needs.filter(({ segment }) =>
        ahead !== null && isIn(ahead, segment) && this.flightOf(track, segment) === undefined);
      const runBytes = Math.min(PIECES.run * tuning.pieceBytes,
        (end - own.segment.offset) / RUNS_PER_WINDOW);

      for (const pieces of groupAdjacent(wanted, ({ segment }) => segment, runBytes)) {
        const need = joinNeeds(pieces);
        const { offset, length } = need.segment;
        this.fly(track, { floor: offset, from: offset, to: offset + length }, user,
          () => Promise.resolve([need]));
      }
    });
  }

  /** @param own a whole file */
  async inContainer(own: Need, user: number): Promise<Missed> {
    const { tuning } = this.ctx;
    const { container } = own.segment;
    const track = `container ${container}`;
    const place = placeOf(own.segment);
    const { ahead, end } = await this.decide(track, place, containerWindowSizes(tuning));

    return this.missed(this.flightOf(track, place), own.ino, end, () => {
      if (ahead === null) return;

      const stepBytes = PIECES.filesFlight * tuning.pieceBytes;
      for (let { from } = ahead; from < ahead.to; from += stepBytes) {
        const part = { ...ahead, from, to: Math.min(from + stepBytes, ahead.to) };
        this.fly(track, part, user, () => this.needsIn(container, part, own.ino));
      }
    });
  }

  private async decide(key: string, unit: Range, sizes: WindowSizes): Promise<Decision> {
    const { clock, volume } = this.ctx;
    const isKnown = clock.monotonicMs() - (this.tracks.get(key)?.atMs ?? -Infinity) < TRACK_IDLE_MS;
    const roomBytes = isKnown ? (await volume.space()).freeBytes / 2 : 0;

    const { offset, length } = unit;
    const decision = decide((isKnown ? this.tracks.get(key)?.track : null) ?? NEW_TRACK,
      { offset, length, isRequested: this.flightOf(key, unit) !== undefined },
      { ...sizes, maxBytes: Math.min(sizes.maxBytes, Math.floor(roomBytes)) });
    this.tracks.set(key, { track: decision.track, atMs: clock.monotonicMs() });
    return decision;
  }

  private missed(flight: Flight | undefined, ino: bigint, end: number, start: () => void): Missed {
    const { clock, tuning } = this.ctx;

    async function arrival(): Promise<boolean> {
      if (flight === undefined) return false;
      const started = Promise.race([flight.started, flight.staged]).then(() => true);
      if (await withTimeout(clock, START_POLLS * tuning.pollMs, started) === null) return false;

      return (await flight.staged).has(ino);
    }
    return { end, arrival, start };
  }

  private flightOf(track: string, unit: Range): Flight | undefined {
    for (const flight of this.flights) {
      if (flight.track === track && isIn(flight, unit)) return flight;
    }
    return undefined;
  }

  private fly(track: string, part: Ahead, user: number, plan: () => Promise<Need[]>): void {
    if (this.flights.size >= FLIGHTS_MAX) return;

    const admitted: PromiseWithResolvers<void> = Promise.withResolvers();
    const options = { purpose: 'readAhead', user, onAdmitted: admitted.resolve } as const;
    const work = plan().then(async (needs) => {
      const results = needs.length === 0 ? [] : [...await this.stager.stage(needs, options)];
      return new Set(results.flatMap(([{ ino }, { outcome }]) => (outcome === 'done' ? ino : [])));
    }).finally(() => this.flights.delete(flight));

    const flight: Flight = { ...part, track, started: admitted.promise,
      staged: work.catch(() => new Set()) };
    this.flights.add(flight);
    this.run(work);
  }

  /** @param ownIno is being fetched for its reader */
  private async needsIn(container: bigint, part: Ahead, ownIno: bigint): Promise<Need[]> {
    const { policy, tuning } = this.ctx;
    const members = (await this.membersOf(container))
      .filter((member) => member.ino !== ownIno && isIn(part, member));
    const needs = await this.plans.run(() =>
      this.stager.needsIn(container, members.map(({ ino }) => ino)));

    // Their readers may want only a header.
    const isRanged = ({ fileSize }: Need): boolean =>
      policy.recall === 'range' && needsPieces(fileSize, tuning);
    return needs.filter((need) => !isRanged(need));
  }

  private membersOf(container: bigint): Promise<Member[]> {
    const { clock, volume } = this.ctx;
    const known = this.members.get(container);
    if (known !== undefined && clock.monotonicMs() - known.atMs < MINUTE_MS) return known.list;

    // The readers of these files meet the same error, and report it.
    const list = this.plans.run(() => membersOf(volume, container)).then(
      ({ files }) => files.map(({ ino, segment }) => ({ ino, ...placeOf(segment) })), () => []);
    this.members.set(container, { list, atMs: clock.monotonicMs() });
    return list;
  }
}

/** A member with its headers, so that a tiny file has the weight that it has in a request. */
function placeOf({ at, length }: Need['segment']): Range {
  return { offset: at - HEADER_BYTES, length: HEADER_BYTES + length };
}
