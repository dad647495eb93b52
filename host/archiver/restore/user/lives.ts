/**
 * Condenses the lines of one chain into a `Life` for each inode, for `successors.ts`.
 *
 * Invariant: memory is linear in the directories of the chain; its lines are in scratch space.
 */
import { lowerBound } from '../../../util/lower_bound.js';
import type { Contents } from '../../catalogue/identity.js';
import { ROOT_INO } from '../../catalogue/line.js';
import { SORTABLE_DIGITS } from '../../spill/sorter.js';
import type { SpillTable } from '../../spill/spill_table.js';
import { SEARCH } from './rights.js';

/** Names and paths have one character per byte. */
type Place = [dir: number, name: string];

/** What matters of a line. */
export interface State {
  crtime: string;
  isDirectory: boolean;
  uid: number;
  rights: number;
  places: Place[];
  contents: Contents;
}

/** One inode in one chain, in its last state. */
export interface Life extends Omit<State, 'places' | 'contents'> {
  ino: number;
  chain: number;
  /** The parts with its first and its last line. */
  first: number;
  last: number;
  isDeleted: boolean;
  /** The part with its deletion. */
  deletedIn: number | null;
  /** Where a successor can be. */
  paths: string[];
}

/** A line of an inode under one of its paths. */
type Trace = Contents & { path: string };

export interface TracedLife {
  life: Life;
  traces: Trace[];
}

/** An inode whose lines are being read. */
interface Pending extends Pick<Life, 'ino' | 'chain' | 'first' | 'last'> {
  state: State;
  /** By their JSON, because most lines repeat one. */
  traces: Map<string, Trace>;
}

interface Resolved {
  path: string;
  isReachable: boolean;
  /** The next part that changes a directory above it. */
  until: number;
}

interface DirectoryState {
  part: number;
  place: Place;
  isOpen: boolean;
}

export const pathsOf = (names: readonly { path: string }[]): string[] =>
  [...new Set(names.map(({ path }) => path))];

/** The changes of the directories in one chain. */
export class Directories {
  private readonly states = new Map<number, DirectoryState[]>();

  add(ino: number, { places: [place = [0, '']], rights }: State, part: number): void {
    const states = this.states.get(ino) ?? [];
    const isOpen = (rights & SEARCH) !== 0;
    const last = states.at(-1);
    if (last?.isOpen === isOpen && last.place[0] === place[0] && last.place[1] === place[1]) return;
    states.push({ part, place, isOpen });
    this.states.set(ino, states);
  }

  /** Leaves out the places below an unknown directory or a cycle. */
  resolve(places: readonly Place[], part: number): Resolved[] {
    return places.flatMap(([dir, name]) => {
      const names = [name];
      const seen = new Set<number>();
      let isReachable = true;
      let until = Infinity;

      for (let ino = dir; !seen.has(ino);) {
        seen.add(ino);
        const states = this.states.get(ino) ?? [];
        const later = Math.max(1, lowerBound(states, (state) => state.part <= part));
        const state = states[later - 1];
        if (state === undefined) break;

        isReachable &&= state.isOpen;
        until = Math.min(until, states[later]?.part ?? Infinity);
        if (ino === ROOT_INO) return { path: names.reverse().join('/'), isReachable, until };
        ino = state.place[0];
        names.push(state.place[1]);
      }
      return [];
    });
  }
}

/** Adds the paths that the last line has had before part `end`: a moved directory carries it. */
function addTraces({ traces, state, last }: Pending, end: number, directories: Directories): void {
  let part = last;
  do {
    const names = directories.resolve(state.places, part);
    part = Infinity;
    for (const { path, until } of names) {
      const trace = { path, ...state.contents };
      traces.set(JSON.stringify(trace), trace);
      part = Math.min(part, until);
    }
  } while (part < end);
}

/** @param end the part with its deletion, or Infinity */
function finish(pending: Pending, end: number, directories: Directories): TracedLife {
  const { ino, chain, first, last, state: { crtime, isDirectory, uid, rights, places } } = pending;
  // The order of the changes within a part is unknown.
  const ends = [...new Set([end - 1, end])].map((part) => directories.resolve(places, part));
  const isHidden = places.length > 0 &&
    ends.some((names) => !names.some(({ isReachable }) => isReachable));
  addTraces(pending, end + 1, directories);

  // A recovery from an earlier part brings a deleted inode back, at the path that it had then.
  const isDeleted = end !== Infinity;
  const traces = [...pending.traces.values()];
  const paths = pathsOf(isDeleted ? [...traces, ...ends.flat()] : ends.flat());
  return { traces, life: { ino, chain, first, last, crtime, isDirectory, uid, isDeleted, paths,
    deletedIn: isDeleted ? end : null, rights: isHidden ? 0 : rights } };
}

export async function* livesIn(chain: number, lines: SpillTable, directories: Directories):
AsyncGenerator<TracedLife> {
  let pending = null as Pending | null;
  for await (const text of lines.drain()) {
    const [ino, part, state] =
      JSON.parse(text.slice(2 * SORTABLE_DIGITS)) as [number, number, State | null];
    if (pending !== null && (pending.ino !== ino || pending.state.crtime !== state?.crtime)) {
      yield finish(pending, pending.ino === ino ? part : Infinity, directories);
      pending = null;
    }
    if (state === null) continue;

    if (pending !== null) addTraces(pending, part, directories);
    pending ??= { ino, chain, first: part, last: part, state, traces: new Map() };
    pending.last = part;
    pending.state = state;
  }
  if (pending !== null) yield finish(pending, Infinity, directories);
}
