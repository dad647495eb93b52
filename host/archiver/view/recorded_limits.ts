/**
 * What the catalogue has recorded about an entry of a tree since that time: its own states, and
 * those of its *heirs*, the inodes that took one of its paths. It serves one branch of a listing.
 *
 * An heir has the entry's name in the same directory, or in an heir of that directory.
 *
 * Invariants
 *   - it includes every state that `restore/user/` takes into account, and may include more
 *   - no result depends on the volume, so results are cached for the life of the listing
 */
import { mapAhead } from '../../util/async.js';
import { WeightedCache } from '../../util/weighted_cache.js';
import type { InodeLine, Link } from '../catalogue/line.js';
import { ROOT_INO } from '../catalogue/line.js';
import { mayGrantMore } from '../restore/grants.js';
import type { Protection } from '../restore/user/rights.js';
import { protectionKey } from '../restore/user/rights.js';
import { typeOf } from '../volume/file_type.js';
import type { Path } from './paths.js';
import { ROOT_PATH, pathBelow } from './paths.js';
import type { RecordedState, RecordedStates, StateRun } from './recorded_states.js';
import { hasLink, runKey } from './recorded_states.js';
import type { Tree } from '../catalogue/history/tree.js';
import { linksOf } from '../catalogue/history/tree_records.js';
import type { Deferral, VerifiedParts } from './verified_parts.js';

/** Of each cache, in states, names and inode numbers. */
const CACHED_ITEMS_MAX = 100_000;
const PARALLEL_SCANS = 8;

/** One name of an entry, as a path of the tree. */
export interface Place {
  path: Path;
  /** The directory that has the name, and its own place. Null for the root. */
  above: { dir: number; place: Place } | null;
  /** The distinct protections of the heirs of any type. */
  heirs: readonly Protection[];
  /** The heirs that are directories. */
  heirDirectories: readonly number[];
}

/** A state, and the number of the first part that has it. */
export type DatedState = RecordedState & { since: number };

export interface Recorded {
  /** The names that can be reached from the root. */
  places: readonly Place[];
  /** From the line of the tree on. */
  states: readonly DatedState[];
  /** The directory may list entries that were deleted while it was hidden. */
  isUnsettled: boolean;
  /** The inode has been deleted, and existed before a recovery or a missing part. */
  isDeletedSurvivor: boolean;
}

const ROOT_PLACE: Place = { path: ROOT_PATH, above: null, heirs: [], heirDirectories: [] };

const datedStates = (runs: readonly StateRun[]): DatedState[] =>
  runs.flatMap(({ value, first }) => (value === null ? [] : [{ ...value, since: first }]));

const weightOfPlace = ({ heirs, heirDirectories }: Place): number =>
  1 + heirs.length + heirDirectories.length;

/** The directories on the path of a place. */
export function directoriesAbove(place: Place | undefined): number[] {
  const dirs: number[] = [];
  for (let above = place?.above; above != null; above = above.place.above) dirs.push(above.dir);
  return dirs;
}

const weightOfRecorded = ({ places, states }: Recorded): number =>
  places.reduce((sum, place) => sum + weightOfPlace(place), 1) +
  states.reduce((sum, { links }) => sum + 1 + links.length, 0);

export class RecordedLimits {
  /** The keys begin with the id of the tree's part. */
  private readonly entries = new WeightedCache<string, Promise<Recorded>>(CACHED_ITEMS_MAX);
  private readonly places = new WeightedCache<string, Promise<Place>>(CACHED_ITEMS_MAX);
  private readonly deferrals = new WeightedCache<string, Deferral | null>(CACHED_ITEMS_MAX);

  constructor(readonly parts: VerifiedParts, private readonly records: RecordedStates) {}

  of(tree: Tree, line: InodeLine): Promise<Recorded> {
    return this.entries.getOrCompute(`${tree.head.id} ${line.ino}`, () => this.read(tree, line),
      weightOfRecorded);
  }

  /** @param since the number of a part */
  async statesOf(ino: number, since: number): Promise<DatedState[]> {
    return datedStates(await this.records.ofInode(this.parts, ino, since));
  }

  private async read(tree: Tree, line: InodeLine): Promise<Recorded> {
    const places: Place[] = [];
    for (const link of line.ino === ROOT_INO ? [] : linksOf(line)) {
      const place = await this.placeOf(tree, link);
      if (place !== null) places.push(place);
    }

    const runs = await this.runsFrom(tree, line);
    const isDeleted = runs.some(({ value }) => value === null);
    return {
      places, states: datedStates(runs),
      isUnsettled: typeOf(line) === 'directory' &&
        await this.isUnsettled(tree, line.ino, places[0]),
      isDeletedSurvivor: isDeleted && await this.records.isInEarlierBranch(this.parts, line),
    };
  }

  /** They can begin before the tree's part, because its chain bypasses interim parts. */
  private async runsFrom({ head, base }: Tree, line: InodeLine): Promise<StateRun[]> {
    const shownKey = runKey(line);
    const isShown = ({ key, first }: StateRun): boolean => key === shownKey && first <= head.number;

    // The upper directories have a line in nearly every part.
    let runs = await this.records.ofInode(this.parts, line.ino, head.number);
    if (!runs.some(isShown)) runs = await this.records.ofInode(this.parts, line.ino, base);
    return runs.slice(Math.max(0, runs.findLastIndex(isShown)));
  }

  /** @returns null if the directory is missing, or in a cycle after concurrent renames */
  private async placeOf(tree: Tree, link: Link): Promise<Place | null> {
    const keyOf = ({ dir, name }: Link): string =>
      `${tree.head.id} ${dir} ${name.toString('latin1')}`;

    // Only the names below the deepest cached place are read.
    const links = [link];
    const seen = new Set<number>();
    let known: Promise<Place> | undefined;
    for (let { dir } = link; dir !== ROOT_INO && known === undefined;) {
      const [up] = (await tree.line(dir))?.links ?? [];
      if (up === undefined || seen.has(dir)) return null;

      seen.add(dir);
      known = this.places.get(keyOf(up));
      if (known === undefined) links.push(up);
      dir = up.dir;
    }

    let place = await known ?? ROOT_PLACE;
    for (const each of links.reverse()) {
      const parent = place;
      place = await this.places.getOrCompute(keyOf(each), () => this.readPlace(tree, parent, each),
        weightOfPlace);
    }
    return place;
  }

  private async readPlace(tree: Tree, parent: Place, { dir, name }: Link): Promise<Place> {
    const heirs = new Map<string, Protection>();
    const heirDirectories = new Set<number>();
    for (const holder of new Set([dir, ...parent.heirDirectories])) {
      for await (const [ino, states] of this.heirsIn(tree, { dir: holder, name }, holder !== dir)) {
        for (const { mode, uid, gid, acl, windowsAcl } of states) {
          const protection = { mode, uid, gid, acl, windowsAcl };
          heirs.set(protectionKey(protection), protection);
          if (typeOf(protection) === 'directory') heirDirectories.add(ino);
        }
      }
    }
    return { path: pathBelow(parent.path, name), above: { dir, place: parent },
      heirs: [...heirs.values()], heirDirectories: [...heirDirectories] };
  }

  /**
   * The inodes that have had a name after the tree's part, each with its states under that name.
   * @param isCarried the directory came to the path later, and its entries need no line for that
   */
  private async *heirsIn({ head, base }: Tree, link: Link, isCarried: boolean):
  AsyncGenerator<[number, RecordedState[]]> {
    const since = isCarried ? base : head.number + 1;
    const inos = await this.records.withName(this.parts, link, since);
    yield* mapAhead(inos, PARALLEL_SCANS, async (ino): Promise<[number, RecordedState[]]> => {
      const runs = await this.records.ofInode(this.parts, ino, since);
      const lasting = runs.filter((_, i) => (runs[i + 1]?.first ?? Infinity) > head.number);
      return [ino, datedStates(lasting).filter((state) => hasLink(state, link))];
    });
  }

  /** The rule of `PermissionHistory.isUnsettled`, for any user. */
  private async isUnsettled({ head }: Tree, dir: number, place: Place | undefined):
  Promise<boolean> {
    const deferral = this.deferrals.getOrCompute(head.id, () => this.parts.deferralAt(head.id),
      (value) => 1 + (value?.directories.size ?? 0));
    if (deferral === null) return false;

    const { from, directories } = deferral;
    const watched = directories.has(dir) ? [dir, ...directoriesAbove(place)]
      : directories.has(ROOT_INO) ? [dir] : [];
    for (const ino of watched) {
      const states = await this.statesOf(ino, this.parts.first);
      const wasOpened = states.some((after, i) => {
        const before = states[i - 1];
        if (before === undefined || after.since < from || after.since > head.number) return false;
        return before.links[0]?.dir !== after.links[0]?.dir || mayGrantMore(after, before);
      });
      if (wasOpened) return true;
    }
    return false;
  }
}
