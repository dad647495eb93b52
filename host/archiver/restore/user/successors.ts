/**
 * Follows an archived file or directory across the events that give it another inode number, so
 * that its later permissions also protect its earlier versions.
 *
 * The *successors* of an inode are the next one that is the same file (`catalogue/identity.ts`),
 * and in doubt also the later ones that have its type, crtime and path.
 *
 *   the lines of a chain --sort by inode--> one `Life` per inode --sort by crtime--> successors
 *
 * Invariants
 *   - an inode that existed at the end of its chain grants nothing, unless a later chain or the
 *     volume has a successor at its path: it may have been moved to a private directory. A match
 *     elsewhere only restricts, because an excerpt can lack the inodes that would contradict it.
 *   - a missing part ends a chain, because it may have started the next one
 *   - memory is linear in the directories of one chain; files are in scratch space
 *   - a catalogue with one chain, which describes this volume, needs no table
 */
import type { Peer } from '../../../env/os/agent_socket.js';
import { groupBy } from '../../../util/async.js';
import { BoundedCache } from '../../../util/bounded_cache.js';
import { lowerBound } from '../../../util/lower_bound.js';
import { decoded } from '../../catalogue/earlier.js';
import type { Contents, Sighting } from '../../catalogue/identity.js';
import { byCrtime, contentsOf, identify } from '../../catalogue/identity.js';
import type { Excerpt } from '../../catalogue/index/excerpt.js';
import { InoBitmap } from '../../catalogue/ino_set.js';
import type { InodeLine } from '../../catalogue/line.js';
import { ROOT_INO, inoOfLine } from '../../catalogue/line.js';
import { SORTABLE_DIGITS, sortable } from '../../spill/sorter.js';
import type { SpillTable } from '../../spill/spill_table.js';
import { typeOf } from '../../volume/file_type.js';
import { STATE_DIR } from '../../volume/state_paths.js';
import { splitPath } from '../tree.js';
import type { CheckedHistory } from './checked_history.js';
import type { CurrentPermissions } from './current_permissions.js';
import { ALL, SEARCH, rightsTo } from './rights.js';

const CACHED_LIVES = 50_000;

/** Names and paths have one character per byte. */
type Place = [dir: number, name: string];

/** What matters of a line. */
interface State {
  crtime: string;
  isDirectory: boolean;
  uid: number;
  rights: number;
  places: Place[];
  contents: Contents;
}

/** One inode in one chain, in its last state. */
interface Life extends Omit<State, 'places' | 'contents'> {
  ino: number;
  chain: number;
  /** The parts with its first and its last line. */
  first: number;
  last: number;
  isDeleted: boolean;
  /** Where a successor can be. */
  paths: string[];
}

/** A line of an inode under one of its paths. */
type Trace = Contents & { path: string };
type LifeId = Pick<Life, 'ino' | 'chain' | 'first'>;

interface TracedLife {
  life: Life;
  traces: Trace[];
}

interface LinkedLife extends Life {
  successors: LifeId[];
  /** A later chain has a successor at one of its `paths`. */
  isContinued: boolean;
}

/** An inode whose lines are being read. */
interface Pending extends Pick<Life, 'ino' | 'chain' | 'first' | 'last'> {
  state: State;
  /** By their JSON, because most lines repeat one. */
  traces: Map<string, Trace>;
}

/** The parts of one chain, as indexes in `CheckedHistory.parts`. `end` is exclusive. */
interface PartRange {
  start: number;
  end: number;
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

const isFollowed = (inode: InodeLine): boolean =>
  typeOf(inode) === 'file' || typeOf(inode) === 'directory';

const lifePrefix = (ino: number): string => `i${sortable(ino)}`;

const pathsOf = (names: readonly { path: string }[]): string[] =>
  [...new Set(names.map(({ path }) => path))];

/** By `CHAIN INO`: the inode of the same file in the next chain that has one. */
function nextOfSameFile(lives: readonly TracedLife[]): Map<string, LifeId> {
  const sightings = lives.flatMap(({ life: { chain, ino, first, last, isDeleted }, traces }) =>
    traces.map((trace): Sighting => ({ ino, chain, branch: chain, from: first, end: last + 1,
      isOpenEnded: !isDeleted, ...trace })));

  const next = new Map<string, LifeId>();
  for (const file of identify(sightings).files) {
    for (const [i, { chain, ino, from }] of file.entries()) {
      const before = file[i - 1];
      if (before === undefined || before.chain === chain) continue;
      next.set(`${before.chain} ${before.ino}`, { ino, chain, first: from });
    }
  }
  return next;
}

/** @param lives all with one crtime and type */
function* withSuccessors(lives: TracedLife[]): Generator<LinkedLife> {
  lives.sort(({ life: a }, { life: b }) => a.chain - b.chain || a.first - b.first);
  const same = nextOfSameFile(lives);
  const named = lives.flatMap(({ life: { ino, chain, first }, traces }) =>
    pathsOf(traces).map((path) => ({ path, id: { ino, chain, first } })));
  const byPath = groupBy(named, ({ path }) => path);

  for (const { life } of lives) {
    // From the first later chain with a match, and its own chain: a roll-forward replaces files.
    const namesakes = life.paths.flatMap((path) => {
      const ids = byPath.get(path)?.map(({ id }) => id) ?? [];
      const next = ids.find(({ chain }) => chain > life.chain)?.chain;
      return ids.filter(({ chain, first }) =>
        (chain === life.chain ? first > life.last : chain === next));
    });
    const successors = [same.get(`${life.chain} ${life.ino}`) ?? [], namesakes].flat();
    yield { successors, isContinued: namesakes.some(({ chain }) => chain > life.chain), ...life };
  }
}

/** The changes of the directories in one chain. */
class Directories {
  private readonly states = new Map<number, DirectoryState[]>();

  add(ino: number, { places: [place = [0, '']], rights }: State, part: number): void {
    const [states, isOpen] = [this.states.get(ino) ?? [], (rights & SEARCH) !== 0];
    const last = states.at(-1);
    if (last?.isOpen === isOpen && last.place[0] === place[0] && last.place[1] === place[1]) return;
    states.push({ part, place, isOpen });
    this.states.set(ino, states);
  }

  /** Leaves out the places below an unknown directory or a cycle. */
  resolve(places: readonly Place[], part: number): Resolved[] {
    return places.flatMap(([dir, name]) => {
      const [names, seen] = [[name], new Set<number>()];
      let until = Infinity;
      for (let [ino, isReachable] = [dir, true]; !seen.has(ino);) {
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
    rights: isHidden ? 0 : rights } };
}

async function* livesIn(chain: number, lines: SpillTable, directories: Directories):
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

const namesOf = (path: string): Buffer[] => splitPath(Buffer.from(path, 'latin1'));

export class Successors {
  /** Null if no inode can have a successor. */
  private table: SpillTable | null = null;
  /** The chain with the inode numbers of the volume, and its first part. */
  private own: { chain: number; from: number } | null = null;
  /** The inodes that exist at the end of that chain. */
  private readonly existing = new InoBitmap();
  private readonly verdicts = new BoundedCache<string, Promise<number>>(CACHED_LIVES);

  constructor(private readonly user: Peer,
    private readonly current: Pick<CurrentPermissions, 'ofInode' | 'ofSuccessor' | 'ownerOf'>) {}

  /** @param excerpt that of `history` @param newTable the caller disposes of the tables */
  async read(history: CheckedHistory, excerpt: Excerpt, newTable: () => SpillTable): Promise<void> {
    const { chains, stateDir, hasRestarted } = await this.survey(history);
    // A rebuilt volume has a new state directory, also before its first part and in a drill.
    if (stateDir !== null && await this.current.ofInode(stateDir) !== null) {
      const first = history.parts[chains.at(-1)?.start ?? 0];
      this.own = { chain: chains.length - 1, from: first?.position ?? 0 };
      if (chains.length === 1 && !hasRestarted) return;
    }

    // A successor can be at an earlier path, outside the excerpt, and may have been moved in turn.
    let paths = await this.link(history, chains, newTable);
    for (let round = 1, count = 0; round < chains.length && paths.count > count; round++) {
      count = paths.count;
      await using wider = await excerpt.widened(
        () => paths.scanAs('', (line) => namesOf(JSON.parse(line) as string)));
      paths = await this.link(history.readFrom(wider), chains, newTable);
    }
  }

  /** An upper bound for an inode of that part. */
  async rights(inode: InodeLine, part: number): Promise<number> {
    const { ino, crtime } = inode;
    if (this.table === null || ino === ROOT_INO || !isFollowed(inode)) return ALL;
    if (part >= (this.own?.from ?? Infinity) && this.existing.has(ino)) return ALL;
    return await this.verdicts.getOrCompute(`${ino} ${crtime} ${part}`, async () => {
      const lives = (await this.livesOf(ino))
        .filter((each) => each.crtime === String(crtime) && each.first <= part);
      // `adopt` catalogues a dump before the roll-forward deletes or replaces its outdated inodes.
      // The same inode in the earlier chain has the later name and permissions.
      const deciding = lives.at(-1)?.isDeleted === true ? lives : lives.slice(-1);
      let rights = lives.length === 0 ? 0 : ALL;
      for (const life of deciding) rights &= await this.rightsOf(life);
      return rights;
    });
  }

  /** Of an inode of that part, or of its last successor. Null if no rebuild has followed it. */
  async lastOwner({ ino, crtime }: InodeLine, part: number): Promise<number | null> {
    if (this.table === null) return null;
    if (part >= (this.own?.from ?? Infinity) && this.existing.has(ino)) return null;

    let last = (await this.livesOf(ino))
      .findLast((each) => each.crtime === String(crtime) && each.first <= part);
    if (last === undefined) return null;

    while (last.successors.length > 0) last = await this.lifeOf(last.successors.at(-1) as LifeId);
    if (last.chain !== this.own?.chain) return last.uid;
    return await this.current.ownerOf({ ino: last.ino, crtime }) ?? last.uid;
  }

  /** `stateDir` is that of the last chain. `hasRestarted`: a chain may have a roll-forward. */
  private async survey(history: CheckedHistory):
  Promise<{ chains: PartRange[]; stateDir: InodeLine | null; hasRestarted: boolean }> {
    const chains: PartRange[] = [];
    let stateDir: InodeLine | null = null;
    let hasRestarted = false;
    for await (const { listed, contents, branch, startsChain } of history.replay()) {
      if (branch === chains.length) {
        const start = chains.at(-1)?.end ?? 0;
        chains.push({ start, end: start });
        stateDir = null;
      }
      (chains[branch] as PartRange).end++;
      hasRestarted ||= startsChain && listed.number > 1;

      for (const lines of contents.batches()) {
        for (const inode of lines.filter((text) => text.includes(STATE_DIR)).map(decoded)) {
          const link = inode?.links[0];
          if (link?.dir === ROOT_INO && link.name.toString() === STATE_DIR) stateDir = inode;
        }
      }
    }
    return { chains, stateDir, hasRestarted };
  }

  /** Fills the table. @returns the paths of the moved and deleted inodes of earlier chains */
  private async link(history: CheckedHistory, chains: readonly PartRange[],
    newTable: () => SpillTable): Promise<SpillTable> {
    const paths = newTable();
    await using lives = newTable();
    for (const [chain, parts] of chains.entries()) {
      await using lines = newTable();
      const directories = await this.readChain(history, parts, lines);
      for await (const traced of livesIn(chain, lines, directories)) {
        const { life } = traced;
        await lives.add(`${life.crtime} ${life.isDirectory} ${JSON.stringify(traced)}`);

        const hasMoved = life.isDeleted && life.paths.length > 1 && chain < chains.length - 1;
        if (hasMoved) await paths.addAll(life.paths.map((path) => JSON.stringify(path)));
      }
    }

    await this.table?.[Symbol.asyncDispose]();
    this.table = newTable();
    for await (const [group] of byCrtime<TracedLife>(lives)) {
      for (const life of withSuccessors(group)) {
        if (!life.isDeleted && life.chain === this.own?.chain) this.existing.add(life.ino);
        await this.table.add(lifePrefix(life.ino) + sortable(life.first) + JSON.stringify(life));
      }
    }
    return paths;
  }

  private async readChain(history: CheckedHistory, parts: PartRange, lines: SpillTable):
  Promise<Directories> {
    const directories = new Directories();
    for await (const { listed, contents } of history.replay(parts.start, parts.end)) {
      for (const batch of contents.batches()) {
        for (const text of batch) {
          const [ino, inode] = [inoOfLine(text) ?? 0, decoded(text)];
          if (inode !== null && !isFollowed(inode)) continue;
          const state: State | null = inode && { crtime: String(inode.crtime), uid: inode.uid,
            isDirectory: typeOf(inode) === 'directory', rights: rightsTo(this.user, inode),
            places: inode.links.map(({ dir, name }) => [dir, name.toString('latin1')]),
            contents: contentsOf(inode) };
          if (state?.isDirectory === true) directories.add(ino, state, listed.position);
          await lines.add(
            sortable(ino) + sortable(lines.count) + JSON.stringify([ino, listed.position, state]));
        }
      }
    }
    return directories;
  }

  private async livesOf(ino: number): Promise<LinkedLife[]> {
    const lives: LinkedLife[] = [];
    for await (const text of this.table?.scan(lifePrefix(ino)) ?? []) {
      lives.push(JSON.parse(text.slice(SORTABLE_DIGITS)) as LinkedLife);
    }
    return lives;
  }

  private async lifeOf({ ino, chain, first }: LifeId): Promise<LinkedLife> {
    const lives = await this.livesOf(ino);
    return lives.find((each) => each.chain === chain && each.first === first) as LinkedLife;
  }

  /** From its last state, its successors and the volume. */
  private async rightsOf(life: LinkedLife): Promise<number> {
    let { rights } = life;
    for (const next of life.successors) {
      rights &= await this.verdicts.getOrCompute(`${next.chain}/${next.ino}/${next.first}`,
        async () => await this.rightsOf(await this.lifeOf(next)));
    }
    const isOwn = life.chain === this.own?.chain;
    if (life.isContinued || (isOwn && life.isDeleted)) return rights;

    const crtime = BigInt(life.crtime);
    if (isOwn) return rights & (await this.current.ofInode({ ino: life.ino, crtime }) ?? ALL);

    // The volume has no part yet, or the path is outside the excerpt.
    for (const path of life.paths) {
      const live = await this.current.ofSuccessor(crtime, namesOf(path));
      if (live !== null) return rights & live;
    }
    return life.isDeleted ? rights : 0;
  }
}
