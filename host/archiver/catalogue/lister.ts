/**
 * Lists the changed directories for a part, which is how deletions are found (`children.ts`).
 *
 * Releases wait for parts, so a part lists only a bounded amount beyond the new names. A directory
 * that needs more is *deferred*: the keeper lists it while it holds no lock (`prepareListing`), and
 * hands the result to a later part. Work is measured in bytes of names, the size of a directory.
 * A directory that has lost more descendants than a part takes is deferred too.
 *
 * Invariants
 *   - an outdated listing is harmless, because each child that it lacks is looked up
 *   - a new directory has no known children to lose, so it needs no listing (`isNew`)
 *   - a directory stays deferred until a part has used a listing that matches its present size
 */
import { isMountGone } from '../stop.js';
import type { DirEntry, Inode, InodeStat, Position, Volume } from '../volume/volume.js';
import { isBefore } from '../volume/volume.js';
import type { Children, Known, Listed, Tail } from './children.js';
import { InoSet, InoSetBuilder } from './ino_set.js';

/** The newest names of a directory that are searched for successors. */
export const SUCCESSORS_MAX = 50_000;
/** More would not fit into the state's xattr. */
const DEFERRED_MAX = 500;
const LIST_ATTEMPTS = 3;

export interface ListLimits {
  /** Directories with more bytes of names are listed only from where the last listing ended. */
  smallDirectoryBytes: number;
  /** Bytes of names to list that start a new part. A larger directory is deferred. */
  listedBytes: number;
}

export interface Listing extends Omit<Listed, 'tail'> {
  end: Tail;
  /** At least the last `SUCCESSORS_MAX` entries for which `mayBeSuccessor` holds. */
  newest: DirEntry[];
  /** False if a name of the listing that this one continues was removed. */
  isCurrent: boolean;
}

/** For each directory, the sequence number before which its changes were listed. */
export type Deferred = ReadonlyMap<number, bigint>;
/** Null for a directory that was deleted. */
export type Prepared = ReadonlyMap<number, Listing | null>;

export interface ListerOptions {
  volume: Volume;
  children: Children;
  limits: ListLimits;
  /** Earlier parts have the changes up to here, and have listed or deferred those directories. */
  cursor: Position;
  deferred: Deferred;
  prepared?: Prepared | undefined;
}

/** Only a regular file is asked whether it has changed. Others count if they are new. */
export function mayBeSuccessor(entry: DirEntry, known: Known): boolean {
  return entry.isFile || !known.inos.has(Number(entry.ino));
}

/**
 * `described`: an earlier part has the file's last change. `listed`: it has also listed the
 * directory since, so the search for successors ends at this file.
 */
export async function ageOf(o: ListerOptions, dir: number, ino: bigint):
Promise<'changed' | 'described' | 'listed'> {
  try {
    await using file = await o.volume.open(ino);
    const seq = (await file?.stat())?.metaSeq;
    if (seq === undefined || isBefore(o.cursor, { seq, ino })) return 'changed';
    return seq < (o.deferred.get(dir) ?? Infinity) ? 'listed' : 'described';
  } catch (e) {
    if (isMountGone(e)) throw e;
    return 'changed';
  }
}

/** Lists a whole directory, or continues a listing. The size shows whether a name was removed. */
async function listNames(dir: Inode, known: Known, from: Omit<Listing, 'isCurrent'> | null,
  checkStop?: () => void): Promise<Listing> {
  const end = { ...from?.end ?? { size: 0, next: 0n } };
  const inos = new InoSetBuilder(from?.inos ?? InoSet.EMPTY);
  const newest = [...from?.newest ?? []];
  let isCurrent = false;
  // A name that is added after the stat fails the comparison, or hides a removal until the next.
  for (let attempt = 0; attempt < LIST_ATTEMPTS && !isCurrent; attempt++) {
    const size = from === null ? null : (await dir.stat()).size;
    for await (const entry of dir.entries(end.next)) {
      checkStop?.();
      inos.add(Number(entry.ino));
      end.size += entry.name.length;
      end.next = entry.next;
      if (mayBeSuccessor(entry, known) && newest.push(entry) === 2 * SUCCESSORS_MAX) {
        newest.splice(0, SUCCESSORS_MAX);
      }
    }
    isCurrent = size === null || size === end.size;
  }
  return { inos: inos.finish(), after: from?.after, end, newest, isCurrent };
}

/** Lists a deferred directory, and changes nothing. @returns null if it was deleted */
export async function prepareListing(o: ListerOptions, dir: number, checkStop: () => void):
Promise<Listing | null> {
  await using open = await o.volume.open(BigInt(dir));
  if (open === null) return null;
  const listing = await listNames(open, await o.children.load(dir), null, checkStop);
  const changed: DirEntry[] = [];
  for (const entry of listing.newest.slice(-SUCCESSORS_MAX).reverse()) {
    checkStop();
    const age = entry.isFile ? await ageOf(o, dir, entry.ino) : 'changed';
    if (age === 'listed') break;
    if (age === 'changed') changed.push(entry);
  }
  return { ...listing, newest: changed.reverse() };
}

/** The listings of one part. */
export class Lister {
  /** After this part. */
  readonly deferred: Map<number, bigint>;
  private readonly stats = new Map<number, Pick<InodeStat, 'size' | 'dataSeq'>>();
  private plannedBytes = 0;
  private listedBytes = 0;

  constructor(private readonly o: ListerOptions) {
    this.deferred = new Map([...o.deferred].filter(([dir]) => o.prepared?.get(dir) !== null));
  }

  get isFull(): boolean {
    return this.plannedBytes >= this.o.limits.listedBytes;
  }

  /** Estimates the work for a directory that will be listed. */
  async plan(dir: number, { size: sizeBytes, dataSeq }: InodeStat): Promise<void> {
    const { children, limits } = this.o;
    this.stats.set(dir, { size: sizeBytes, dataSeq });
    if (this.deferred.has(dir)) return;
    const tail = sizeBytes > limits.smallDirectoryBytes ? (await children.peek(dir)).tail : null;
    if (tail !== null && tail.size <= sizeBytes) this.plannedBytes += sizeBytes - tail.size;
    else if (sizeBytes <= limits.listedBytes) this.plannedBytes += sizeBytes;
  }

  /**
   * Whether a small directory was created after the cursor, and has no known children. All its
   * children are then among the changes, and become known with their lines. An older directory is
   * listed even without known children, because the listing restores a set that was lost.
   */
  async isNew(dir: number): Promise<boolean> {
    const { children, cursor, deferred, limits } = this.o;
    const stat = this.stats.get(dir);
    // A directory keeps the data seq of its creation.
    if (stat === undefined || stat.dataSeq <= cursor.seq) return false;
    // A larger one needs the tail of a listing, from which the next one continues.
    if (stat.size > limits.smallDirectoryBytes || deferred.has(dir)) return false;

    const { inos, isPartial } = await children.peek(dir);
    return inos.isEmpty && !isPartial;
  }

  /** Defers a directory if a whole listing is too much. @returns whether it is deferred */
  defers(dir: number): boolean {
    const { limits, prepared } = this.o;
    const sizeBytes = this.stats.get(dir)?.size ?? 0;
    if (prepared?.has(dir) === true) return false;
    // `isFull` is an estimate, and ends a part only after a batch of inodes.
    const limitBytes = this.listedBytes > 2 * limits.listedBytes
      ? limits.smallDirectoryBytes : limits.listedBytes;
    return sizeBytes > limitBytes ? this.defer(dir) : this.deferred.has(dir);
  }

  /** @returns false if too many directories are deferred already */
  defer(dir: number): boolean {
    if (this.deferred.size < DEFERRED_MAX && !this.deferred.has(dir)) {
      this.deferred.set(dir, this.o.cursor.seq);
    }
    return this.deferred.has(dir);
  }

  /**
   * @param isRequired the part has a deletion whose successor can be in this directory
   * @returns null if it is deferred
   */
  async list(open: Inode, isRequired: boolean): Promise<{ known: Known; listing: Listing } | null> {
    const { children, cursor } = this.o;
    const dir = Number(open.ino);
    const prepared = this.o.prepared?.get(dir) ?? null;
    if (prepared === null && !isRequired && this.deferred.has(dir)) return null;
    // The search for successors needs the whole set.
    let known = await (isRequired || prepared !== null ? children.load(dir) : children.peek(dir));
    if (prepared !== null) {
      const listing = await listNames(open, known, prepared);
      if (listing.isCurrent) this.deferred.delete(dir);
      else this.deferred.set(dir, cursor.seq);
      return { known, listing };
    }
    const rest = known.tail && await listNames(open, known, { inos: known.inos, end: known.tail,
      newest: [], after: known.isPartial ? known.tail : undefined });
    if (rest?.isCurrent === true) return { known, listing: rest };
    if (!isRequired && this.defers(dir)) return null;
    // Load before listing: a child that another agent adds later would seem to have left.
    if (known.isPartial) known = await children.load(dir);
    const listing = await listNames(open, known, null);
    this.listedBytes += listing.end.size;
    return { known, listing };
  }
}
