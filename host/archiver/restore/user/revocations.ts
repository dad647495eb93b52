/**
 * What an inode denied a user when it was deleted, or denies at the end of the catalogue: through
 * the directories above it, and to the earlier files of its path. `current_permissions.ts` finds
 * the same in the volume, but only until the deletion.
 *
 * Invariants
 *   - a directory that the catalogue lacks counts as closed
 *   - the private mode of an unfinished restore denies nothing to earlier directories
 *   - memory is linear in the directories and in the inodes that may have revoked access. A first
 *     pass, `survey`, tells them from those that were always visible or always hidden.
 */
import { fnv1a32 } from '../../../core/hash.js';
import type { Peer } from '../../../env/os/agent_socket.js';
import { decoded } from '../../catalogue/earlier.js';
import { InoBitmap } from '../../catalogue/ino_set.js';
import type { InodeLine } from '../../catalogue/line.js';
import { ROOT_INO, inoOfLine } from '../../catalogue/line.js';
import { offsetOf } from '../../catalogue/positions.js';
import { typeOf } from '../../volume/file_type.js';
import type { CheckedHistory } from './checked_history.js';
import { ALL, READ, SEARCH, rightsTo } from './rights.js';

const NAME_HASH_BITS = 27;

interface Place {
  dir: number;
  /** With one character per byte, which takes less memory than a buffer. */
  name: string;
}

interface Directory extends Place {
  isOpen: boolean;
  /** The parts in which it got this place, and this state. */
  movedIn: number;
  part: number;
  /** Its state before `part`. */
  earlier: Directory | undefined;
}

/** The last line of an inode. */
interface Watched extends Pick<InodeLine, 'ino' | 'crtime' | 'mode'> {
  places: Place[];
  part: number;
  /** The rights that it denies to the earlier inodes of its paths. */
  denied: number;
  mayBeHidden: boolean;
}

export const inodeKey = ({ ino, crtime }: Pick<InodeLine, 'ino' | 'crtime'>): string =>
  `${ino} ${crtime}`;

const pathKey = (inode: Pick<InodeLine, 'mode'>, right: number, names: readonly string[]): string =>
  [typeOf(inode), right, ...names].join('/');

const placesOf = ({ links }: InodeLine): Place[] =>
  links.map(({ dir, name }) => ({ dir, name: name.toString('latin1') }));

const isSamePlace = (a: Place, b: Place): boolean => a.dir === b.dir && a.name === b.name;

const neededFor = (inode: InodeLine): number => (typeOf(inode) === 'directory' ? ALL : READ);

/** A Bloom filter with one hash function. */
export class NameFilter {
  private readonly bits = new Uint8Array(2 ** NAME_HASH_BITS / 8);

  add(name: Buffer): void {
    const bit = fnv1a32(name) % 2 ** NAME_HASH_BITS;
    this.bits[bit >> 3] = (this.bits[bit >> 3] ?? 0) | (1 << (bit & 7));
  }

  mayHave(name: Buffer): boolean {
    const bit = fnv1a32(name) % 2 ** NAME_HASH_BITS;
    return ((this.bits[bit >> 3] ?? 0) & (1 << (bit & 7))) !== 0;
  }
}

export class Revocations {
  /** Inodes that had no name which the user could reach. */
  private readonly hidden = new Set<string>();
  /** By a first position and `pathKey`: that right is denied from there until before this part. */
  private readonly deniedBefore = new Map<number, Map<string, number>>();
  /** The first position that a denial now applies to. */
  private from = 0;

  /** The directories that were ever in a directory. */
  private readonly children = new Map<number, Set<number>>();
  /** By their own permissions after `survey`; `read` includes those of their ancestors. */
  private everOpen = new InoBitmap();
  private everClosed = new InoBitmap();
  /** Those that a line has given a right to. */
  private readonly exposedNames = new NameFilter();

  private readonly directories = new Map<number, Directory>();
  private readonly watched = new Map<number, Watched>();
  /** The inodes that the user may have had access to in the lines so far. */
  private readonly exposed = new InoBitmap();
  /** The inodes and names that the part being read has removed. */
  private ended: Watched[] = [];
  /** The directories that it has moved. */
  private moved: number[] = [];
  /** The inodes that ever denied a right in a directory. */
  private readonly denying = new Map<number, Set<number>>();

  /** @param isUnfinished whether a line of a part is that of an unfinished restore */
  constructor(private readonly user: Peer,
    private readonly isUnfinished: (inode: InodeLine, part: number) => boolean) {}

  /** Call it for every line, before `read`. */
  survey(inode: InodeLine, rights: number): void {
    const { ino, links, links: [link] } = inode;
    if ((rights & neededFor(inode)) !== 0) {
      for (const { name } of links) this.exposedNames.add(name);
    }
    if (typeOf(inode) !== 'directory') return;
    ((rights & SEARCH) === 0 ? this.everClosed : this.everOpen).add(ino);
    if (link === undefined) return;
    this.children.set(link.dir, (this.children.get(link.dir) ?? new Set<number>()).add(ino));
  }

  async read(history: CheckedHistory): Promise<void> {
    const { everOpen, everClosed } = this;
    const unknown = [...this.children.keys()].filter((ino) => !everOpen.has(ino));
    this.everClosed = this.withDescendants([...everClosed, ...unknown], () => true);
    this.everOpen = this.withDescendants([ROOT_INO], (ino) => everOpen.has(ino));

    for await (const { listed, contents, startsChain } of history.replay()) {
      // A rebuild reuses inode numbers.
      if (startsChain) this.endChain();
      for (const lines of contents.batches()) {
        for (const text of lines) this.add(inoOfLine(text) ?? 0, decoded(text), listed.position);
      }

      // A repeated part has protected these paths at its first position. From here it must not
      // reach the earlier timeline, in which other files took them afterwards.
      this.from = listed.isRepeated === true ? offsetOf(listed) : 0;

      // The order of the changes within a part is unknown.
      for (const inode of this.ended) {
        this.settle(inode, listed.position);
        this.settle(inode);
      }
      this.ended = [];
      this.settleCarried(listed.position);
      this.from = 0;
    }
    this.endChain();
  }

  /** An upper bound for an inode that had this path in that part. */
  rights(inode: InodeLine, path: readonly Buffer[], part: number): number {
    if (this.hidden.has(inodeKey(inode))) return 0;
    if (this.deniedBefore.size === 0) return ALL;
    const names = path.map((name) => name.toString('latin1'));
    const ifGranted = (right: number): number => {
      const key = pathKey(inode, right, names);
      const isDenied = [...this.deniedBefore]
        .some(([from, before]) => from <= part && part < (before.get(key) ?? 0));
      return isDenied ? 0 : right;
    };
    return ifGranted(READ) | ifGranted(SEARCH);
  }

  private withDescendants(tops: readonly number[], counts: (ino: number) => boolean): InoBitmap {
    const [found, pending] = [new InoBitmap(), [...tops]];
    for (let ino; (ino = pending.pop()) !== undefined;) {
      if (found.has(ino) || !counts(ino)) continue;
      found.add(ino);
      for (const child of this.children.get(ino) ?? []) pending.push(child);
    }
    return found;
  }

  /** @param inode null if it was deleted */
  private add(ino: number, inode: InodeLine | null, part: number): void {
    const before = this.watched.get(ino);
    this.watched.delete(ino);
    if (before !== undefined && before.crtime !== inode?.crtime) {
      this.ended.push(before);
    } else if (inode !== null && before !== undefined && before.denied !== 0) {
      const kept = placesOf(inode);
      const places = before.places.filter((a) => !kept.some((b) => isSamePlace(a, b)));
      if (places.length > 0) this.ended.push({ ...before, places, mayBeHidden: false });
    }
    if (inode === null || typeOf(inode) === 'symlink') return;
    const { crtime, links, mode } = inode;
    const rights = rightsTo(this.user, inode);
    if (typeOf(inode) === 'directory') this.addDirectory(inode, (rights & SEARCH) !== 0, part);
    if (this.hidden.size > 0) this.hidden.delete(inodeKey(inode));
    const isExposed = links.some(({ dir }) => this.everOpen.has(dir));
    if (isExposed && rights !== 0) this.exposed.add(ino);
    const lacking = this.isUnfinished(inode, part) ? 0 : neededFor(inode) & ~rights;
    const denied =
      lacking !== 0 && links.some(({ name }) => this.exposedNames.mayHave(name)) ? lacking : 0;
    const mayBeHidden = this.exposed.has(ino) && links.length > 0 &&
      links.every(({ dir }) => this.everClosed.has(dir) || !this.everOpen.has(dir));
    if (denied === 0 && !mayBeHidden) return;
    for (const { dir } of denied === 0 ? [] : links) {
      this.denying.set(dir, (this.denying.get(dir) ?? new Set<number>()).add(ino));
    }
    this.watched.set(ino, { ino, crtime, mode, places: placesOf(inode), part, denied,
      mayBeHidden });
  }

  private addDirectory(inode: InodeLine, isOpen: boolean, part: number): void {
    const [place = { dir: 0, name: '' }] = placesOf(inode);
    const last = this.directories.get(inode.ino);
    const hasStayed = last !== undefined && isSamePlace(last, place);
    if (hasStayed && last.isOpen === isOpen) return;
    if (last !== undefined && !hasStayed) this.moved.push(inode.ino);
    this.directories.set(inode.ino, { ...place, isOpen, part,
      movedIn: hasStayed ? last.movedIn : part,
      earlier: last?.part === part ? last.earlier : last && { ...last, earlier: undefined } });
  }

  private endChain(): void {
    for (const inode of this.watched.values()) this.settle(inode);
    this.watched.clear();
    this.directories.clear();
    this.denying.clear();
  }

  /** The inodes below a moved directory have left their paths without a line of their own. */
  private settleCarried(part: number): void {
    for (const dir of this.withDescendants(this.moved, () => true)) {
      const inos = this.denying.get(dir);
      const above = inos && this.directoriesTo(dir, undefined);
      if (above?.some(({ movedIn }) => movedIn === part) !== true) continue;
      for (const ino of inos ?? []) {
        const inode = this.watched.get(ino);
        const places = inode?.places.filter((place) => place.dir === dir) ?? [];
        if (inode !== undefined) this.settle({ ...inode, places, mayBeHidden: false }, part);
      }
    }
    this.moved = [];
  }

  /** @param before the position of a part whose changes to directories do not count */
  private settle(inode: Watched, before?: number): void {
    let isHidden = inode.mayBeHidden;
    for (const { dir, name } of inode.places) {
      const above = this.directoriesTo(dir, before);
      if (above === null) continue;
      isHidden &&= above.some(({ isOpen }) => !isOpen);
      if (inode.denied === 0) continue;
      const names = [...above.slice(1).map((each) => each.name), name];
      // The part of the deletion would also cover a successor, because deletions can come late.
      const part = above.reduce((last, { movedIn }) => Math.max(last, movedIn), inode.part);
      for (const right of [READ, SEARCH].filter((each) => (inode.denied & each) !== 0)) {
        const key = pathKey(inode, right, names);
        const denied = this.deniedBefore.get(this.from) ?? new Map<string, number>();
        this.deniedBefore.set(this.from, denied.set(key, Math.max(part, denied.get(key) ?? 0)));
      }
    }
    if (isHidden) this.hidden.add(inodeKey(inode));
  }

  /** From the root on. Null if one is unknown, or if they form a cycle. */
  private directoriesTo(dir: number, before: number | undefined): Directory[] | null {
    const above = new Set<Directory>();
    for (let ino = dir; ;) {
      const last = this.directories.get(ino);
      const directory = last?.part === before ? last?.earlier ?? last : last;
      if (directory === undefined || above.has(directory)) return null;
      above.add(directory);
      if (ino === ROOT_INO) return [...above].reverse();
      ino = directory.dir;
    }
  }
}
