/**
 * What the catalogue has recorded about an entry across recoveries and missing parts, which end a
 * branch of the history and can change inode numbers. It serves one listing.
 *
 * A *life* is an inode in one branch. The lives of an entry are those with its crtime that have its
 * inode number or one of its paths, and in turn those of these lives.
 *
 * Invariants
 *   - they include the successors that `restore` finds for a path (`restore/user/successors.ts`)
 *   - no result depends on the volume
 */
import { WeightedCache } from '../../util/weighted_cache.js';
import type { InodeLine } from '../catalogue/line.js';
import { ROOT_INO } from '../catalogue/line.js';
import { typeOf } from '../volume/file_type.js';
import { NAMES_MAX } from './live_volume.js';
import type { Path } from './paths.js';
import { ROOT_PATH, distinctPaths, pathBelow, pathsAbove } from './paths.js';
import type { Recorded } from './recorded_limits.js';
import type { RecordedState, RecordedStates } from './recorded_states.js';
import { hasLink } from './recorded_states.js';
import type { VerifiedParts } from './verified_parts.js';

/** Of each cache, in states and paths. */
const CACHED_ITEMS_MAX = 100_000;

/** Positions of parts (`catalogue/positions.ts`). `until` is exclusive. */
interface Period {
  from: number;
  until: number;
}

type LifeState = RecordedState & Period & { ino: number };

interface Life extends Period {
  branch: VerifiedParts;
  ino: number;
  states: readonly LifeState[];
}

/** The inodes that have ever had a path, and their states under it. */
interface Holders {
  lives: readonly Life[];
  states: readonly LifeState[];
}

export interface Succession {
  /** The inode numbers and all paths of the entry's lives. */
  inos: ReadonlySet<number>;
  paths: readonly Path[];
  /** The paths at which those lives have ended. */
  lastPaths: readonly Path[];
  /** The later states of those lives, and of the inodes that took the entry's paths. */
  states: readonly RecordedState[];
  /** The directories above `lastPaths` that the kernel does not check, and their later states. */
  gatePaths: readonly Path[];
  gates: readonly RecordedState[];
  /** Each recovery has brought it back. Otherwise `restore` may deny it to all but its owner. */
  isContinued: boolean;
  /** Since its owner has first had the entry or one of its paths, nobody else has. */
  hasKeptOwner: boolean;
}

/** An inode has had too many paths, or directories have been moved into each other. */
class Untraceable extends Error {}

type Identity = Pick<InodeLine, 'ino' | 'crtime'>;

/** A rebuild keeps the crtime of every inode but the root. */
export function mayBeSame(a: Identity, b: Identity): boolean {
  return a.ino === ROOT_INO || b.ino === ROOT_INO ? a.ino === b.ino : a.crtime === b.crtime;
}

const mayBeLifeOf = ({ states }: Life, inode: Identity): boolean =>
  states.some((state) => mayBeSame(state, inode));

/** The directories above `lastPaths`, except those that the kernel checks for each of `shown`. */
function gatePathsOf(lastPaths: readonly Path[], shown: readonly Path[]): Path[] {
  if (distinctPaths([...lastPaths, ...shown]).length === 1) return [];

  const checked = shown.map((path) => new Set(pathsAbove(path).map(({ key }) => key)));
  return distinctPaths(lastPaths.flatMap((path) => pathsAbove(path)))
    .filter(({ key }) => !checked.every((keys) => keys.has(key)));
}

function hasKeptOwner(uid: number, lives: readonly Life[], states: readonly LifeState[]): boolean {
  const ownedFrom = lives.flatMap((life) => life.states)
    .reduce((first, state) => (state.uid === uid ? Math.min(first, state.from) : first), Infinity);
  return states.every((state) => state.uid === uid || state.until <= ownedFrom);
}

export class RecordedLives {
  private readonly lives = new WeightedCache<number, Promise<Life[]>>(CACHED_ITEMS_MAX);
  private readonly holders = new WeightedCache<string, Promise<Holders>>(CACHED_ITEMS_MAX);
  private readonly paths = new WeightedCache<string, Path[]>(CACHED_ITEMS_MAX);

  /** @param branches oldest first */
  constructor(private readonly branches: readonly VerifiedParts[],
    private readonly records: RecordedStates) {}

  /**
   * @param position of the entry's tree
   * @returns null if the entry cannot be followed
   */
  of(line: InodeLine, position: number, recorded: Recorded): Promise<Succession | null> {
    return this.follow(line, position, recorded).catch((e: unknown) => {
      if (e instanceof Untraceable) return null;
      throw e;
    });
  }

  private async follow(line: InodeLine, position: number, { places, isDeletedSurvivor }: Recorded):
  Promise<Succession> {
    const { lives, paths } = await this.livesOfEntry(line);
    const shown = places.map(({ path }) => path);
    const heirs = await Promise.all(shown.map((path) => this.holdersOf(path)));
    const states = [...lives, ...heirs].flatMap((each) => each.states);
    const holders = [...lives, ...heirs.flatMap((each) => each.lives)];

    // The order of the changes within the part of a deletion is unknown.
    const ends =
      await Promise.all(lives.map((life) => this.pathsOf(life, life.until - 1, life.until)));
    const lastPaths = distinctPaths(ends.flat());

    // A deleted survivor can be an outdated inode of a dump, so its earlier states count too, and
    // those of all directories above it.
    const counts = ({ until }: Period): boolean => isDeletedSurvivor || until > position;
    const gatePaths = gatePathsOf(lastPaths, isDeletedSurvivor ? [ROOT_PATH] : shown);
    const gates = await Promise.all(gatePaths.map((path) => this.holdersOf(path)));

    return {
      inos: new Set(lives.map(({ ino }) => ino)), paths, lastPaths, gatePaths,
      states: states.filter(counts),
      gates: gates.flatMap((each) => each.states).filter(counts),
      isContinued: ends.every(({ length }) => length > 0) && await this.isContinued(line, lives),
      hasKeptOwner: hasKeptOwner(line.uid, holders, states),
    };
  }

  private async livesOfEntry(line: InodeLine): Promise<{ lives: Life[]; paths: Path[] }> {
    const isOfEntry = (life: Life): boolean => mayBeLifeOf(life, line);
    const lives: Life[] = [];
    const paths: Path[] = [];

    // A set visits the members that are added during the loop.
    const inos = new Set([line.ino]);
    for (const ino of inos) {
      for (const life of (await this.livesOf(ino)).filter(isOfEntry)) {
        lives.push(life);
        for (const path of await this.pathsOf(life, 0, Infinity)) {
          paths.push(path);
          for (const other of (await this.holdersOf(path)).lives) {
            if (isOfEntry(other)) inos.add(other.ino);
          }
        }
      }
      if (inos.size > NAMES_MAX) throw new Untraceable();
    }
    return { lives, paths: distinctPaths(paths) };
  }

  /** Whether each life before the last branch has ended at a path that a later one has had. */
  private async isContinued(line: InodeLine, lives: readonly Life[]): Promise<boolean> {
    const isSame = (state: LifeState): boolean =>
      mayBeSame(state, line) && typeOf(state) === typeOf(line);
    if (!lives.every(({ states }) => states.every(isSame))) return false;

    for (const life of lives.filter(({ branch }) => branch !== this.branches.at(-1))) {
      const later = lives.filter(({ from }) => from >= life.branch.endPosition);
      if (!await this.isContinuedBy(life, later)) return false;
    }
    return true;
  }

  private async isContinuedBy(life: Life, later: readonly Life[]): Promise<boolean> {
    const ends = await this.pathsOf(life, life.until - 1);
    for (const next of later) {
      for (const position of [next.until - 1, next.from]) {
        const paths = await this.pathsOf(next, position);
        if (paths.some(({ key }) => ends.some((end) => end.key === key))) return true;
      }
    }
    return false;
  }

  private livesOf(ino: number): Promise<Life[]> {
    const read = async (): Promise<Life[]> => {
      const lives: Life[] = [];
      for (const branch of this.branches) {
        const runs = await this.records.ofInode(branch, ino, branch.first);
        const starts = [...runs.map(({ first }) => branch.positionOf(first)), branch.endPosition];
        const states = runs.flatMap(({ value }, i) => (value === null ? []
          : { ino, from: starts[i] as number, until: starts[i + 1] as number, ...value }));

        const [first, last] = [states[0], states.at(-1)];
        if (first && last) lives.push({ branch, ino, states, from: first.from, until: last.until });
      }
      return lives;
    };
    return this.lives.getOrCompute(ino, read,
      (lives) => lives.reduce((sum, { states }) => sum + states.length, 1));
  }

  private holdersOf(path: Path): Promise<Holders> {
    return this.holders.getOrCompute(path.key, () => this.readHolders(path),
      ({ states }) => 1 + states.length);
  }

  private async readHolders({ parent, name }: Path): Promise<Holders> {
    // This comes first, so that the recursion through a deep path leaves the stack.
    const roots = await this.livesOf(ROOT_INO);
    if (parent === null) return { lives: roots, states: roots.flatMap(({ states }) => states) };

    const lives = new Set<Life>();
    const held: LifeState[][] = [];
    for (const { branch, ino: dir } of (await this.holdersOf(parent)).lives) {
      for (const ino of await this.records.withName(branch, { dir, name }, branch.first)) {
        const all = await this.livesOf(ino);
        const states = all.find((life) => life.branch === branch)?.states ?? [];
        held.push(states.filter((state) => hasLink(state, { dir, name })));

        // After a gap or a dump, the same inode can have another name.
        for (const life of all) {
          if (states.some((state) => mayBeLifeOf(life, state))) lives.add(life);
        }
      }
    }
    return { lives: [...lives], states: held.flat() };
  }

  /**
   * Exact for one position. For a period, it combines all names of the life and of its ancestors.
   * @param last inclusive
   * @param below the inodes whose paths are being resolved
   */
  private async pathsOf({ branch, ino, states }: Life, first: number, last = first,
    below = new Set<number>()): Promise<Path[]> {
    if (ino === ROOT_INO) return [ROOT_PATH];

    const key = `${branch.endPosition} ${ino} ${first} ${last}`;
    const cached = this.paths.get(key);
    if (cached !== undefined) return cached;
    if (below.has(ino)) throw new Untraceable();

    // A deleted directory keeps its last name, because its entries' deletions can come later.
    const current = states.filter(({ from }, i) =>
      (i === 0 || from <= last) && (states[i + 1]?.from ?? Infinity) > first);
    const found: Path[] = [];
    below.add(ino);
    for (const { dir, name } of current.flatMap(({ links }) => links)) {
      const parent = (await this.livesOf(dir)).find((life) => life.branch === branch);
      const above = parent === undefined ? [] : await this.pathsOf(parent, first, last, below);
      found.push(...above.map((path) => pathBelow(path, name)));
    }
    below.delete(ino);

    const paths = distinctPaths(found);
    if (paths.length > NAMES_MAX) throw new Untraceable();
    return this.paths.set(key, paths, 1 + paths.length);
  }
}
