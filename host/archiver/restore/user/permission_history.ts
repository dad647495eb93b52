/**
 * How the permissions of one user have changed in the retained catalogue parts. Memory is linear
 * in the directories and in the files that the user has lost access to, so give it an excerpt.
 *
 * Invariant: a rebuild reuses inode numbers. Where only the number is compared, that can deny
 * access, but never grants it.
 */
import type { Peer } from '../../../env/os/agent_socket.js';
import { decoded } from '../../catalogue/earlier.js';
import { InoBitmap } from '../../catalogue/ino_set.js';
import type { InodeLine } from '../../catalogue/line.js';
import { ROOT_INO, inoOfLine } from '../../catalogue/line.js';
import type { ListedPart } from '../../catalogue/part_store.js';
import { DAY_MS } from '../../tuning.js';
import { typeOf } from '../../volume/file_type.js';
import { looksUnfinished } from '../tree.js';
import type { CheckedHistory } from './checked_history.js';
import { NameFilter, Revocations, inodeKey as keyOf } from './revocations.js';
import { ALL, READ, rightsTo } from './rights.js';

/** A busy directory stays deferred although it is listed. Both must pass; agents can be down. */
const [SETTLE_MS, SETTLE_PARTS] = [DAY_MS, 100];

/** The parts in which a directory can still have entries that were deleted while it was hidden. */
interface Unsettled {
  dir: number;
  from: ListedPart;
  /** Exclusive. */
  to: number;
}

interface Last {
  rights: number;
  parent: number;
  /** The last part in which a directory was moved, or gave the user more rights. */
  openedIn: number;
  /** The first part in which a directory lacks the mode that `restore` creates it with. */
  finishedIn?: number | undefined;
}

/** Whether a part has the deletions that an earlier one has deferred, whatever its header says. */
export const hasSettled = (from: ListedPart, part: ListedPart): boolean =>
  part.timeMs > from.timeMs + SETTLE_MS && part.position > from.position + SETTLE_PARTS;

const placeKey = (dir: string, name: Buffer): string => `${dir}/${name.toString('latin1')}`;

export class PermissionHistory {
  private readonly last = new Map<string, Last>();
  /** The directories of `last`, by inode number. */
  private readonly directories = new Map<number, Last>();
  private readonly unsettled = new Map<number, Unsettled[]>();
  private readonly ongoing = new Set<Unsettled>();
  /** In the part that is being read. */
  private readonly opened = new Set<number>();
  private readonly readable = new InoBitmap();
  private readonly foreign = new InoBitmap();
  /** In the chain that is being read, and then in the last one. */
  private owned = new InoBitmap();
  /** The last owners of the inodes that were transferred from or to the user. */
  private readonly lastOwners = new Map<string, number>();
  /** The `placeKey` of those that were transferred from the user. */
  private readonly transferred = new Set<string>();
  /** By `placeKey`: the `directoryKey` of each directory that has been there. */
  private readonly directoriesAt = new Map<string, Set<string>>();
  private readonly ownNames = new NameFilter();
  /** The `placeKey` of unreadable files that may have replaced one of the user. */
  private readonly contested = new Set<string>();
  /** The position of the first part of the chain that is being read. */
  private chain = 0;
  private readonly revocations: Revocations;

  constructor(private readonly user: Peer) {
    this.revocations = new Revocations(user, (inode, part) =>
      looksUnfinished(inode) && part < (this.last.get(keyOf(inode))?.finishedIn ?? Infinity));
  }

  async read(history: CheckedHistory): Promise<void> {
    for await (const { listed, contents, startsChain } of history.replay()) {
      if (startsChain) {
        this.owned = new InoBitmap();
        this.chain = listed.position;
      }
      for (const lines of contents.batches()) {
        for (const inode of lines.map(decoded)) {
          if (inode !== null) this.add(inode, listed.position);
        }
      }
      this.noteDeferred(listed, contents.header.deferred ?? []);
      this.opened.clear();
    }
    if (this.contested.size > 0) await this.findReplacements(history);
    await this.revocations.read(history);
  }

  /** An upper bound, from the last line of the inode and the later inodes with its path. */
  lastRights(inode: InodeLine, path: readonly Buffer[], part: number): number {
    const rights = this.last.get(keyOf(inode))?.rights ?? ALL;
    return rights & this.revocations.rights(inode, path, part);
  }

  /** Whether a directory may have hidden its entries in that part or a later one. */
  wasOpenedAfter(directory: InodeLine, position: number): boolean {
    return (this.last.get(keyOf(directory))?.openedIn ?? Infinity) > position;
  }

  /** After `rm d/secret; chmod 755 d`, a part can have the new mode and still lack the deletion. */
  isUnsettled({ ino }: InodeLine, position: number): boolean {
    const periods = this.unsettled.get(ino) ?? [];
    return periods.some(({ from, to }) => from.position <= position && position < to);
  }

  /** Whether a directory has had another mode than that of an unfinished restore. */
  wasFinished(ino: number): boolean {
    return this.directories.get(ino)?.finishedIn !== undefined;
  }

  /** A chown between two other users is not followed. */
  lastOwner(inode: InodeLine): number {
    return this.lastOwners.get(keyOf(inode)) ?? inode.uid;
  }

  /** Whether an inode of the user has got another owner at a path. It follows moved parents. */
  wasTransferred(path: readonly Buffer[]): boolean {
    let dirs = new Set([this.directoryKey(ROOT_INO)]);
    let places: string[] = [];
    for (const name of path) {
      places = [...dirs].map((dir) => placeKey(dir, name));
      dirs = new Set(places.flatMap((place) => [...this.directoriesAt.get(place) ?? []]));
    }
    return places.some((place) => this.transferred.has(place));
  }

  wasEverOwn(ino: number): boolean {
    return this.owned.has(ino);
  }

  wasEverForeign(ino: number): boolean {
    return this.foreign.has(ino);
  }

  wasAlwaysOwn({ ino, uid }: InodeLine): boolean {
    return uid === this.user.uid && !this.foreign.has(ino);
  }

  /** @param deferred from the header, where the root stands for all directories */
  private noteDeferred(part: ListedPart, deferred: readonly number[]): void {
    const isAll = deferred.includes(ROOT_INO);
    const chains = deferred.map((dir) => this.withAncestors(dir));
    for (const each of this.ongoing) {
      const { dir, from } = each;
      (this.directories.get(dir) as Last).openedIn = part.position;
      const isDeferred = isAll || chains.some((chain) => chain.includes(dir));
      if (isDeferred && !hasSettled(from, part)) continue;
      each.to = part.position;
      this.ongoing.delete(each);
    }
    const exposed = isAll ? this.opened
      : deferred.filter((_, i) => chains[i]?.some((dir) => this.opened.has(dir)));
    for (const dir of exposed) {
      const each = { dir, from: part, to: Infinity };
      this.unsettled.set(dir, [...this.unsettled.get(dir) ?? [], each]);
      this.ongoing.add(each);
    }
  }

  private withAncestors(dir: number): number[] {
    // A set visits the members that are added during the loop, and ends a cycle.
    const inos = new Set([dir]);
    for (const ino of inos) inos.add(this.directories.get(ino)?.parent ?? ino);
    return [...inos];
  }

  /** After a save by rename and a chown, the new inode's first line can have the new owner. */
  private async findReplacements(history: CheckedHistory): Promise<void> {
    const ownPlaces = new Map<number, string[]>();
    this.chain = 0;
    for await (const { listed, contents, startsChain } of history.replay()) {
      if (startsChain) {
        ownPlaces.clear();
        this.chain = listed.position;
      }

      const held = new Set([...ownPlaces.values()].flat());
      for (const lines of contents.batches()) {
        for (const text of lines) {
          ownPlaces.delete(inoOfLine(text) ?? 0);
          const inode = decoded(text);
          if (inode === null || typeOf(inode) !== 'file') continue;

          const places = this.placesOf(inode).filter((place) => this.contested.has(place));
          if (places.length === 0) continue;
          if (inode.uid === this.user.uid) ownPlaces.set(inode.ino, places);
          else for (const place of places.filter((p) => held.has(p))) this.transferred.add(place);
        }
      }
    }
  }

  private directoryKey(ino: number): string {
    return ino === ROOT_INO ? '' : `${this.chain} ${ino}`;
  }

  private placesOf({ links }: InodeLine): string[] {
    return links.map(({ dir, name }) => placeKey(this.directoryKey(dir), name));
  }

  private noteOwner(inode: InodeLine, rights: number): void {
    const { ino, uid, links } = inode;
    const isOwn = uid === this.user.uid;
    (isOwn ? this.owned : this.foreign).add(ino);
    if (isOwn) {
      for (const { name } of links) this.ownNames.add(name);
    } else if ((rights & READ) === 0 && links.some(({ name }) => this.ownNames.mayHave(name))) {
      for (const place of this.placesOf(inode)) this.contested.add(place);
    }
    if (!this.owned.has(ino) || !this.foreign.has(ino)) return;

    this.lastOwners.set(keyOf(inode), uid);
    if (!isOwn) for (const place of this.placesOf(inode)) this.transferred.add(place);
  }

  private add(inode: InodeLine, position: number): void {
    const [key, rights] = [keyOf(inode), rightsTo(this.user, inode)];
    const [before, parent] = [this.last.get(key), inode.links[0]?.dir ?? 0];
    this.revocations.survey(inode, rights);
    this.noteOwner(inode, rights);
    if (typeOf(inode) === 'directory') {
      const isOpened = before && (before.parent !== parent || (rights & ~before.rights) !== 0);
      const last = { rights, parent, openedIn: isOpened ? position : before?.openedIn ?? 0,
        finishedIn: before?.finishedIn ?? (looksUnfinished(inode) ? undefined : position) };
      this.last.set(key, last);
      this.directories.set(inode.ino, last);
      for (const place of this.placesOf(inode)) {
        const dirs = this.directoriesAt.get(place) ?? new Set<string>();
        this.directoriesAt.set(place, dirs.add(this.directoryKey(inode.ino)));
      }
      if (isOpened) this.opened.add(inode.ino);
    } else if ((rights & READ) !== 0) {
      this.readable.add(inode.ino);
      this.last.delete(key);
    } else if (this.readable.has(inode.ino)) {
      this.last.set(key, { rights, parent, openedIn: 0 });
    }
  }
}
