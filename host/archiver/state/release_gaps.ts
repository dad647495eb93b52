/**
 * The ranges of the meta index that have no file to release: only directories, and files that are
 * empty, released or without a copy. `agent/release_search.ts` finds them ahead of the release
 * cursor, which then skips them.
 *
 *   arc.gaps   {"end":[SEQ,INO],"gaps":[[[SEQ,INO],[SEQ,INO],INODES],...]}
 *
 * Invariant: a gap stays one, because a file that gets a record or online data moves to the end of
 * the index. Forgetting a gap only costs time.
 */
import type { Position, Volume } from '../volume/volume.js';
import { isBefore } from '../volume/volume.js';
import { START, later } from './cursor.js';
import { STATE } from './keys.js';
import type { State } from './state.js';

/** More would not fit into an xattr value. The largest are kept. */
const GAPS_MAX = 500;

interface Gap {
  after: Position;
  last: Position;
  inodes: number;
}

type Pair = readonly [seq: bigint, ino: bigint];

const positionOf = ([seq, ino]: Pair): Position => ({ seq, ino });

export class ReleaseGaps {
  /** @param end how far the index has been searched */
  private constructor(private readonly volume: Volume, public end: Position,
    private gaps: Gap[]) {}

  static async read({ state, volume }: { state: State; volume: Volume }): Promise<ReleaseGaps> {
    const stored = await state.get(STATE.gaps);
    const gaps = (stored?.gaps ?? []).map(([after, last, inodes]) =>
      ({ after: positionOf(after), last: positionOf(last), inodes }));
    return new ReleaseGaps(volume, stored === null ? START : positionOf(stored.end), gaps);
  }

  async save(state: State): Promise<void> {
    const pair = ({ seq, ino }: Position): Pair => [seq, ino];
    const gaps = this.gaps.map(({ after, last, inodes }) =>
      [pair(after), pair(last), inodes] as const);
    await state.set(STATE.gaps, { end: pair(this.end), gaps });
  }

  /** Forgets what the release cursor has passed. */
  dropUpTo(at: Position): void {
    this.gaps = this.gaps.filter(({ last }) => isBefore(at, last));
    this.end = later(this.end, at);
  }

  /** Enters the range from `end` to `last` as a gap. */
  add(last: Position, inodes: number): void {
    const { gaps, end: after } = this;
    const open = gaps.at(-1);
    this.end = last;
    if (open !== undefined && !isBefore(open.last, after)) {
      Object.assign(open, { last, inodes: open.inodes + inodes });
      return;
    }
    if (gaps.length === GAPS_MAX) {
      gaps.splice(gaps.indexOf(gaps.reduce((a, b) => (a.inodes < b.inodes ? a : b))), 1);
    }
    gaps.push({ after, last, inodes });
  }

  /** `Volume.inodes` without the gaps. */
  async *inodes(from: Position, lastSeq: bigint): AsyncGenerator<Position> {
    const { volume } = this;
    let start = from;
    for (const { after, last } of this.gaps.filter((gap) => isBefore(from, gap.last))) {
      for await (const at of isBefore(start, after) ? volume.inodes(start, lastSeq) : []) {
        if (isBefore(after, at)) break;
        yield at;
      }
      if (last.seq > lastSeq) return;
      start = last;
    }
    yield* volume.inodes(start, lastSeq);
  }
}
