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
 *   - a deletion in an abandoned history does not end an inode that existed at the fork
 *   - a missing part ends a chain, because it may have started the next one
 *   - memory is linear in the directories of one chain; files are in scratch space
 *   - a catalogue with one chain, which describes this volume, needs no table
 */
import type { Peer } from '../../../env/os/agent_socket.js';
import { BoundedCache } from '../../../util/bounded_cache.js';
import { decoded } from '../../catalogue/earlier.js';
import { contentsOf } from '../../catalogue/identity.js';
import type { Excerpt } from '../../catalogue/index/excerpt.js';
import { InoBitmap } from '../../catalogue/ino_set.js';
import type { InodeLine } from '../../catalogue/line.js';
import { ROOT_INO, inoOfLine } from '../../catalogue/line.js';
import { timelineOf } from '../../catalogue/part.js';
import type { ListedPart } from '../../catalogue/part_store.js';
import { timelinesOf } from '../../catalogue/positions.js';
import type { Tips } from '../../catalogue/tips.js';
import { SORTABLE_DIGITS, sortable } from '../../spill/sorter.js';
import type { SpillTable } from '../../spill/spill_table.js';
import { typeOf } from '../../volume/file_type.js';
import { STATE_DIR } from '../../volume/state_paths.js';
import { splitPath } from '../tree.js';
import type { CheckedHistory } from './checked_history.js';
import type { CurrentPermissions } from './current_permissions.js';
import type { LifeId, LinkedLife } from './life_links.js';
import { groupLine, linkLives } from './life_links.js';
import type { State } from './lives.js';
import { Directories, livesIn } from './lives.js';
import { ALL, rightsTo } from './rights.js';

const CACHED_LIVES = 50_000;

/** The parts of one chain, as indexes in `CheckedHistory.parts`. `end` is exclusive. */
interface PartRange {
  start: number;
  end: number;
}

const isFollowed = (inode: InodeLine): boolean =>
  typeOf(inode) === 'file' || typeOf(inode) === 'directory';

const lifePrefix = (ino: number): string => `i${sortable(ino)}`;

const keyOf = ({ chain, ino, first }: LifeId): string => `${chain}/${ino}/${first}`;

const namesOf = (path: string): Buffer[] => splitPath(Buffer.from(path, 'latin1'));

/** For each timeline, the positions of the earlier parts that it has left out. */
async function abandonedParts(parts: readonly ListedPart[], tips: Tips): Promise<Set<number>[]> {
  const timelines = timelinesOf(parts.filter(({ isRepeated }) => isRepeated !== true));
  const abandoned: Set<number>[] = [];

  for (const [i, [first]] of timelines.entries()) {
    if (i === 0 || first === undefined) continue;

    // The headers of an excerpt have no origin.
    const { from } = await tips.originOf(first.id);

    // It says nothing about the time before its oldest timeline, whose origin may be lost.
    const [oldest] = Object.keys(from).sort();
    if (oldest === undefined) continue;

    const leftOut = timelines.slice(0, i).flat().filter(({ id, number }) =>
      timelineOf(id) >= oldest && number > (from[timelineOf(id)] ?? 0));
    abandoned.push(new Set(leftOut.map(({ position }) => position)));
  }
  return abandoned;
}

export class Successors {
  /** Null if no inode can have a successor. */
  private table: SpillTable | null = null;
  /** The chain with the inode numbers of the volume, and its first part. */
  private own: { chain: number; from: number } | null = null;
  /** The inodes that exist at the end of that chain. */
  private readonly existing = new InoBitmap();
  private abandoned: readonly Set<number>[] = [];
  private readonly verdicts = new BoundedCache<string, Promise<number>>(CACHED_LIVES);
  private readonly continued = new BoundedCache<string, Promise<boolean>>(CACHED_LIVES);

  constructor(private readonly user: Peer,
    private readonly current: Pick<CurrentPermissions, 'ofInode' | 'ofSuccessor' | 'ownerOf'>) {}

  /** @param excerpt that of `history` @param newTable the caller disposes of the tables */
  async read(history: CheckedHistory, excerpt: Excerpt, tips: Tips, newTable: () => SpillTable):
  Promise<void> {
    const { chains, stateDir, hasRestarted } = await this.survey(history);
    // A rebuilt volume has a new state directory, also before its first part and in a drill.
    if (stateDir !== null && await this.current.ofInode(stateDir) !== null) {
      const first = history.parts[chains.at(-1)?.start ?? 0];
      this.own = { chain: chains.length - 1, from: first?.position ?? 0 };
      if (chains.length === 1 && !hasRestarted) return;
    }

    this.abandoned = await abandonedParts(history.parts, tips);

    // A successor can be at an earlier path, outside the excerpt, and may have been moved in turn.
    let paths = await this.link(history, chains, newTable);
    for (let round = 1, count = 0; round < chains.length && paths.count > count; round++) {
      count = paths.count;
      await using wider = await excerpt.widened(
        () => paths.scanAs('', (line) => namesOf(JSON.parse(line) as string)));
      if (wider === null) break;

      await paths[Symbol.asyncDispose]();
      paths = await this.link(history.readFrom(wider), chains, newTable);
    }
    await paths[Symbol.asyncDispose]();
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

    for (;;) {
      // A recovery gives no abandoned version back, and neither does a match at another path.
      const isOwn: boolean = last.uid === this.user.uid;
      if (!isOwn && this.isAbandoned(part)) break;

      const next: LifeId | null = last.namesakes.at(-1) ?? (isOwn ? last.same : null);
      if (next === null) break;
      last = await this.lifeOf(next);
    }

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
        await lives.add(groupLine(traced));

        const hasMoved = life.isDeleted && life.paths.length > 1 && chain < chains.length - 1;
        if (hasMoved) await paths.addAll(life.paths.map((path) => JSON.stringify(path)));
      }
    }

    await this.table?.[Symbol.asyncDispose]();
    this.table = newTable();
    for await (const life of linkLives(lives, newTable)) {
      if (!life.isDeleted && life.chain === this.own?.chain) this.existing.add(life.ino);
      await this.table.add(lifePrefix(life.ino) + sortable(life.first) + JSON.stringify(life));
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
      const life = JSON.parse(text.slice(SORTABLE_DIGITS)) as LinkedLife;
      const known = lives.find(({ chain, first, crtime }) =>
        chain === life.chain && first === life.first && crtime === life.crtime);

      if (known === undefined) lives.push(life);
      known?.paths.push(...life.paths);
      known?.namesakes.push(...life.namesakes);
    }
    return lives;
  }

  private async lifeOf({ ino, chain, first }: LifeId): Promise<LinkedLife> {
    const lives = await this.livesOf(ino);
    return lives.find((each) => each.chain === chain && each.first === first) as LinkedLife;
  }

  private isAbandoned(part: number): boolean {
    return this.abandoned.some((parts) => parts.has(part));
  }

  /** Whether a later chain that was not abandoned has a successor at one of its paths. */
  private async isContinued(life: LinkedLife): Promise<boolean> {
    for (const next of life.namesakes.filter(({ chain }) => chain > life.chain)) {
      if (!this.isAbandoned(next.first)) return true;

      const isContinued = await this.continued.getOrCompute(keyOf(next),
        async () => await this.isContinued(await this.lifeOf(next)));
      if (isContinued) return true;
    }
    return false;
  }

  /** From its last state, its successors and the volume. */
  private async rightsOf(life: LinkedLife): Promise<number> {
    let { rights } = life;
    for (const next of [life.same ?? [], life.namesakes].flat()) {
      rights &= await this.verdicts.getOrCompute(keyOf(next),
        async () => await this.rightsOf(await this.lifeOf(next)));
    }
    const isOwn = life.chain === this.own?.chain;
    if (await this.isContinued(life) || (isOwn && life.isDeleted)) return rights;

    const crtime = BigInt(life.crtime);
    if (isOwn) return rights & (await this.current.ofInode({ ino: life.ino, crtime }) ?? ALL);

    // The volume has no part yet, or the path is outside the excerpt.
    for (const path of life.paths) {
      const live = await this.current.ofSuccessor(crtime, namesOf(path));
      if (live !== null) return rights & live;
    }

    const { first, deletedIn } = life;
    if (deletedIn === null) return 0;
    return this.abandoned.some((parts) => parts.has(deletedIn) && !parts.has(first)) ? 0 : rights;
  }
}
