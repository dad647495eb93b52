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
import { groupAdjacent, needsPieces } from '../state/piece_hashes.js';
import type { Context } from '../store/context.js';
import type { Range } from '../targets/target.js';
import type { Tuning } from '../tuning.js';
import { MINUTE_MS } from '../tuning.js';
import { MemberLists, placeOf } from './member_lists.js';

const TRACKS_MAX = 10_000;
const FLIGHTS_MAX = 256;
const PLANS_PARALLEL = 2;
const TRACK_IDLE_MS = 10 * MINUTE_MS;
/** In units of `tuning.pollMs`: how long a reader waits for a flight to get a transfer slot. */
const START_POLLS = 1 / 2;
/** In units of `tuning.pieceBytes`. A run is checked, and can be read, only when it is complete. */
const PIECES = { window: 64, run: 8, filesFlight: 2 };
/** A window of a file has at least so many flights, so that the reader need not wait for all. */
const RUNS_PER_WINDOW = 4;

interface Flight extends Ahead {
  track: string;
  started: Promise<unknown>;
  /** The files for which it has succeeded. It never rejects. */
  staged: Promise<Set<bigint>>;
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
  private readonly flights = new Set<Flight>();
  private readonly plans = new Semaphore(PLANS_PARALLEL);
  private readonly members: MemberLists;

  /** @param run runs a task in the background, and logs its failure */
  constructor(private readonly ctx: Context, private readonly stager: StageService,
    private readonly run: (work: Promise<unknown>) => void) {
    this.members = new MemberLists(ctx, this.plans);
  }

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
    this.members.noteMiss(container);

    return this.missed(this.flightOf(track, place), own.ino, end, () => {
      if (ahead === null || !this.members.isAffordable(container)) return;

      const stepBytes = PIECES.filesFlight * tuning.pieceBytes;
      for (let { from } = ahead; from < ahead.to; from += stepBytes) {
        const part = { ...ahead, from, to: Math.min(from + stepBytes, ahead.to) };
        this.fly(track, part, user, () => this.needsIn(container, part, own.ino));
      }
    });
  }

  private async decide(key: string, unit: Range, sizes: WindowSizes): Promise<Decision> {
    const { clock, volume } = this.ctx;
    const { offset, length } = unit;
    const within = (maxBytes: number): Decision => decide(this.trackOf(key),
      { offset, length, isRequested: this.flightOf(key, unit) !== undefined },
      { ...sizes, maxBytes: Math.min(sizes.maxBytes, maxBytes) });

    // Counting the free space takes longer than staging a small file.
    let decision = within(Infinity);
    if (decision.ahead !== null) {
      const { freeBytes } = await volume.space();
      decision = within(Math.floor(freeBytes / 2));
    }
    this.tracks.set(key, { track: decision.track, atMs: clock.monotonicMs() });
    return decision;
  }

  private trackOf(key: string): Track {
    const known = this.tracks.get(key);
    const isRecent = known && this.ctx.clock.monotonicMs() - known.atMs < TRACK_IDLE_MS;
    return isRecent ? known.track : NEW_TRACK;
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
    const members = (await this.members.of(container))
      .filter((member) => member.ino !== ownIno && isIn(part, member));
    const needs = await this.plans.run(() =>
      this.stager.needsIn(container, members.map(({ ino }) => ino)));

    // Their readers may want only a header.
    const isRanged = ({ fileSize }: Need): boolean =>
      policy.recall === 'range' && needsPieces(fileSize, tuning);
    return needs.filter((need) => !isRanged(need));
  }
}
