/**
 * Follows an archived file or directory across the events that give it another inode number, so
 * that its later permissions also protect its earlier versions.
 *
 * `rebuild` and `adopt` start a new chain, and keep the type, crtime and path of a file. Files that
 * were created together share a crtime, so a *successor* is a later inode with all three.
 *
 *   the lines of a chain --sort by inode--> one `Life` per inode, by number and by its paths
 *
 * Invariants
 *   - an inode that existed at the end of its chain and has no successor, in a later chain or in
 *     the volume, grants nothing: it may have been moved to a private directory
 *   - a missing part ends a chain, because it may have started the next one
 *   - memory is linear in the directories of one chain; files are in scratch space
 *   - a catalogue with one chain, which describes this volume, needs no table
 */
import { createHash } from 'node:crypto';
import type { Peer } from '../../../env/os/agent_socket.js';
import { BoundedCache } from '../../../util/bounded_cache.js';
import { lowerBound } from '../../../util/lower_bound.js';
import { decoded } from '../../catalogue/earlier.js';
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
}

/** One inode in one chain, in its last state. */
interface Life extends Omit<State, 'places'> {
  ino: number;
  chain: number;
  /** The parts with its first and its last line. */
  first: number;
  last: number;
  isDeleted: boolean;
  /** Where a successor can be. */
  paths: string[];
}

/** An inode whose lines are being read. */
interface Pending extends Pick<Life, 'ino' | 'chain' | 'first' | 'last'> {
  state: State;
  everPaths: Set<string>;
}

/** The parts of one chain, as indexes in `CheckedHistory.parts`. `end` is exclusive. */
interface PartRange {
  start: number;
  end: number;
}

interface DirectoryState {
  part: number;
  place: Place;
  isOpen: boolean;
}

const isFollowed = (inode: InodeLine): boolean =>
  typeOf(inode) === 'file' || typeOf(inode) === 'directory';

const lifePrefix = (ino: number): string => `i${sortable(ino)}`;

/** The crtime comes first, so that the lookups for the files of one directory share their reads. */
function pathPrefix({ crtime, isDirectory }: Omit<State, 'places'>, path: string): string {
  const hash = createHash('sha256').update(`${crtime} ${isDirectory} ${path}`).digest('base64');
  return `p${crtime.slice(0, 19)} ${hash.slice(0, 18)}`;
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
  resolve(places: readonly Place[], part: number): { path: string; isReachable: boolean }[] {
    return places.flatMap(([dir, name]) => {
      const [names, seen] = [[name], new Set<number>()];
      for (let [ino, isReachable] = [dir, true]; !seen.has(ino);) {
        seen.add(ino);
        const state = this.stateAt(ino, part);
        if (state === undefined) break;
        isReachable &&= state.isOpen;
        if (ino === ROOT_INO) return { path: names.reverse().join('/'), isReachable };
        ino = state.place[0];
        names.push(state.place[1]);
      }
      return [];
    });
  }

  private stateAt(ino: number, part: number): DirectoryState | undefined {
    const states = this.states.get(ino) ?? [];
    const later = lowerBound(states, (state) => state.part <= part);
    return states[Math.max(0, later - 1)];
  }
}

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

  /** @param newTable the caller disposes of the tables */
  async read(history: CheckedHistory, newTable: () => SpillTable): Promise<void> {
    const { chains, stateDir, hasRestarted } = await this.survey(history);
    // A rebuilt volume has a new state directory, also before its first part and in a drill.
    if (stateDir !== null && await this.current.ofInode(stateDir) !== null) {
      const first = history.parts[chains.at(-1)?.start ?? 0];
      this.own = { chain: chains.length - 1, from: first?.position ?? 0 };
      if (chains.length === 1 && !hasRestarted) return;
    }
    this.table = newTable();
    for (const [chain, parts] of chains.entries()) {
      await using lines = newTable();
      await this.addLives(chain, lines, await this.readChain(history, parts, lines));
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

    let life = (await this.livesOf(ino))
      .findLast((each) => each.crtime === String(crtime) && each.first <= part);
    let last: Life | undefined;
    while (life !== undefined) {
      last = life;
      life = (await this.successorsOf(life)).at(-1);
    }
    if (last === undefined) return null;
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
            places: inode.links.map(({ dir, name }) => [dir, name.toString('latin1')]) };
          if (state?.isDirectory === true) directories.add(ino, state, listed.position);
          await lines.add(
            sortable(ino) + sortable(lines.count) + JSON.stringify([ino, listed.position, state]));
        }
      }
    }
    return directories;
  }

  private async addLives(chain: number, lines: SpillTable, directories: Directories):
  Promise<void> {
    let pending = null as Pending | null;
    for await (const text of lines.drain()) {
      const [ino, part, state] =
        JSON.parse(text.slice(2 * SORTABLE_DIGITS)) as [number, number, State | null];
      if (pending !== null && (pending.ino !== ino || pending.state.crtime !== state?.crtime)) {
        await this.addLife(pending, pending.ino === ino ? part : Infinity, directories);
        pending = null;
      }
      if (state === null) continue;
      pending ??= { ino, chain, first: part, last: part, state, everPaths: new Set() };
      [pending.last, pending.state] = [part, state];
      for (const { path } of directories.resolve(state.places, part)) pending.everPaths.add(path);
    }
    if (pending !== null) await this.addLife(pending, Infinity, directories);
  }

  /** @param end the part with its deletion, or Infinity */
  private async addLife({ state: { places, ...state }, everPaths, ...rest }: Pending, end: number,
    directories: Directories): Promise<void> {
    const table = this.table as SpillTable;
    // The order of the changes within a part is unknown.
    const ends = [...new Set([end - 1, end])].map((part) => directories.resolve(places, part));
    const isHidden = places.length > 0 &&
      ends.some((names) => !names.some(({ isReachable }) => isReachable));

    // A recovery from an earlier part brings a deleted inode back, at the path that it had then.
    const isDeleted = end !== Infinity;
    const lastPaths = ends.flat().map(({ path }) => path);
    const paths = [...new Set(isDeleted ? [...everPaths, ...lastPaths] : lastPaths)];

    const life: Life = { ...rest, ...state, rights: isHidden ? 0 : state.rights, isDeleted, paths };
    const { ino, chain, first } = life;
    if (!life.isDeleted && chain === this.own?.chain) this.existing.add(ino);
    await table.add(lifePrefix(ino) + sortable(first) + JSON.stringify(life));
    for (const path of new Set([...everPaths, ...life.paths])) {
      await table.add([pathPrefix(life, path), sortable(chain), sortable(first), ino].join(' '));
    }
  }

  private async livesOf(ino: number): Promise<Life[]> {
    const lives: Life[] = [];
    for await (const text of this.table?.scan(lifePrefix(ino)) ?? []) {
      lives.push(JSON.parse(text.slice(SORTABLE_DIGITS)) as Life);
    }
    return lives;
  }

  /** From the first later chain with a match, and its own chain: a roll-forward replaces files. */
  private async successorsOf(life: Life): Promise<Life[]> {
    const found = new Map<string, Life>();
    for (const path of life.paths) {
      let lastChain = Infinity;
      for await (const text of this.table?.scan(pathPrefix(life, path)) ?? []) {
        const [, chainText = '', firstText = '', ino] = text.split(' ');
        const [chain, first] = [parseInt(chainText, 16), parseInt(firstText, 16)];
        if (chain > lastChain) break;
        if (chain < life.chain || (chain === life.chain && first <= life.last)) continue;
        if (chain > life.chain) lastChain = chain;
        if (found.has(text)) continue;
        const lives = await this.livesOf(Number(ino));
        found.set(text, lives.find((each) => each.chain === chain && each.first === first) as Life);
      }
    }
    return [...found.values()];
  }

  /** From its last state, its successors and the volume. */
  private async rightsOf(life: Life): Promise<number> {
    const successors = await this.successorsOf(life);
    let { rights } = life;
    for (const next of successors) {
      const key = `${next.chain}/${next.ino}/${next.first}`;
      rights &= await this.verdicts.getOrCompute(key, () => this.rightsOf(next));
    }
    if (life.isDeleted || successors.some(({ chain }) => chain > life.chain)) return rights;
    const crtime = BigInt(life.crtime);
    if (life.chain === this.own?.chain) {
      return rights & (await this.current.ofInode({ ino: life.ino, crtime }) ?? ALL);
    }
    // The volume has no part yet, or the path is outside the excerpt.
    for (const path of life.paths) {
      const live = await this.current.ofSuccessor(crtime, splitPath(Buffer.from(path, 'latin1')));
      if (live !== null) return rights & live;
    }
    return 0;
  }
}
