/**
 * The children that the catalogue knows in each directory, kept in `.scoutfs-archive/children`.
 *
 * The meta index does not list deleted inodes. Comparing a changed directory with its known
 * children names the inodes that have left it, and each is then looked up: it is either deleted or
 * has another name. The catalogue therefore never has to guess whether a file was renamed.
 *
 *   arc.dir.INO            {"inos":TEXT,"more":[GENERATION,PAGES],"size":N,"next":"N"}
 *   arc.dir.INO.GEN.PAGE   the continuation of TEXT
 *   arc.dir.INO.index      {"generation":N,"revision":N,"ends":[N,...],"size":N,"next":"N"}
 *   arc.dir.INO.GEN.lock   empty; exists while an agent changes pages of this generation
 *   arc.dir.INO.linked     {"dirs":[INO,...]}: directories that share hard-linked files with it
 *   arc.since              {"part":N}: the sets cover the lines of the parts from this one on
 *
 * A set that exceeds one xattr is wholly in pages (`child_pages.ts`), followed by empty pages for
 * growth. Its head has `"indexed":true` and no tail; the index has the tail and the end of each
 * page. An addition changes pages in place, if it gets the lock. Every other change writes a new
 * generation and then the head. No agent waits for a lock: a new generation replaces a locked one.
 *
 * Invariants
 *   - a child is added before the part with its line is written, and removed only after the part
 *     with its deletion or its new name is confirmed
 *   - `tail` is present only if the set equals the directory's entries up to that position
 *   - an addition in place never writes the head, so it cannot bring back a removed generation
 *   - an index counts only for the generation in the head. It has no tail while pages change, and
 *     gets a new revision before and after that.
 *   - losing a set can make a deleted file reappear until the next base; it never loses a file.
 *     Losing the whole file starts a base.
 */
import type { Random } from '../../env/random.js';
import { countOf, encodeJson } from '../../observe/archive/stored.js';
import { ON_CHILDREN } from '../state/xattrs.js';
import type { Inode } from '../volume/volume.js';
import { getJson } from '../volume/volume.js';
import type { Page } from './child_pages.js';
import { cutPages, planAddition } from './child_pages.js';
import { InoSet } from './ino_set.js';

const PAGE_CHARS = 60_000;
/** The ends of so many pages fit into one xattr. A larger set has no index. */
const INDEXED_PAGES_MAX = 3500;
/** Bounds what one removal adds to a part. */
export const LINKED_MAX = 64;
const READ_ATTEMPTS = 3;
const SINCE = ON_CHILDREN.since.xattr;

/** Where a listing ended, and the sum of the lengths of its names. */
export interface Tail {
  size: number;
  next: bigint;
}

export interface Known {
  inos: InoSet;
  tail: Tail | null;
  /** The set was not read, and `inos` is empty. */
  isPartial: boolean;
}

/** What a directory held when it was last read. */
export interface Listed {
  inos: InoSet;
  /** If present, `inos` omits the entries up to this tail, which were all still there. */
  after?: Tail | undefined;
  tail: Tail | null;
}

interface StoredTail {
  size?: number;
  next?: string;
}

interface Head extends StoredTail {
  inos?: string;
  more?: [generation: number, pages: number];
  indexed?: true;
}

interface Index extends StoredTail {
  generation: number;
  revision: number;
  ends: number[];
}

interface Loaded extends Known {
  head: Head;
}

const headName = (dir: number): string => `${ON_CHILDREN.dir.xattr}${dir}`;
const indexName = (dir: number): string => `${headName(dir)}.index`;
const linkedName = (dir: number): string => `${headName(dir)}.linked`;
const nameIn = (dir: number, generation: number, page: number | 'lock'): string =>
  `${headName(dir)}.${generation}.${page}`;
const pageNames = (dir: number, { more: [generation, pages] = [0, 0] }: Head): string[] =>
  Array.from({ length: pages }, (_, i) => nameIn(dir, generation, i));

const tailOf = ({ size, next }: StoredTail): Tail | null =>
  (size === undefined || next === undefined ? null : { size, next: BigInt(next) });
const isSameTail = (a: Tail | null, b: Tail | null): boolean =>
  a?.size === b?.size && a?.next === b?.next;

/** All entries of a listing, or null if `old` does not have those that it omits. */
function entriesOf({ inos, after }: Listed, old: Known): InoSet | null {
  if (after === undefined) return inos;
  return isSameTail(after, old.tail) ? old.inos.union(inos) : null;
}

export class Children {
  constructor(private readonly file: Inode, private readonly random: Random,
    private readonly pageChars = PAGE_CHARS) {}

  /** The first part whose lines the sets cover. @param next the number of the next part */
  async firstPart(next: number): Promise<number> {
    const stored = await getJson(this.file, SINCE);
    if (stored === null) await this.file.setXattr(SINCE, encodeJson({ part: next }), 'create');
    return Math.min(next, countOf(stored?.['part'] ?? next, SINCE));
  }

  async load(dir: number): Promise<Known> {
    return this.read(dir, await this.head(dir));
  }

  /** As `load`, but reads only the tail of an indexed set. */
  async peek(dir: number): Promise<Known> {
    const head = await this.head(dir);
    if (head.indexed !== true) return this.read(dir, head);
    return { inos: InoSet.EMPTY, tail: tailOf(await this.index(dir, head) ?? {}), isPartial: true };
  }

  /** As `update` with a union, but in place if possible. `more` includes `listing.inos`. */
  async add(dir: number, more: InoSet, listing: Listed | null): Promise<void> {
    let head = await this.head(dir);
    // Only the whole set can be compared with a whole listing.
    if (head.indexed === true && (listing === null || listing.after !== undefined)) {
      if (await this.addInPlace(dir, head, more, listing)) return;
      head = await this.head(dir);
    }
    const old = await this.read(dir, head);
    await this.replace(dir, old, old.inos.union(more), listing);
  }

  /** Changes a set. The tail of `listing` is stored if the new set equals the listing. */
  async update(dir: number, change: (inos: InoSet) => InoSet, listing: Listed | null):
  Promise<void> {
    const old = await this.read(dir, await this.head(dir));
    await this.replace(dir, old, change(old.inos), listing);
  }

  /** The directories in which a file that leaves this one may have had another name. */
  async linkedWith(dir: number): Promise<number[]> {
    return (JSON.parse(await this.text(linkedName(dir)) ?? '{}') as { dirs?: number[] }).dirs ?? [];
  }

  /** The latest `LINKED_MAX` are kept. */
  async addLinked(dir: number, more: ReadonlySet<number>): Promise<void> {
    const old = await this.linkedWith(dir);
    const dirs = [...new Set([...old, ...more])];
    if (dirs.length === old.length) return;
    await this.file.setXattr(linkedName(dir), encodeJson({ dirs: dirs.slice(-LINKED_MAX) }));
  }

  async removeLinked(dir: number): Promise<void> {
    await this.file.removeXattr(linkedName(dir));
  }

  private async text(name: string): Promise<string | null> {
    return (await this.file.getXattr(name))?.toString() ?? null;
  }

  private async head(dir: number): Promise<Head> {
    return JSON.parse(await this.text(headName(dir)) ?? '{}') as Head;
  }

  private async index(dir: number, head: Head): Promise<Index | null> {
    if (head.indexed !== true) return null;
    const index = JSON.parse(await this.text(indexName(dir)) ?? 'null') as Index | null;
    return index?.generation === head.more?.[0] ? index : null;
  }

  private async read(dir: number, head: Head, attempts = READ_ATTEMPTS): Promise<Loaded> {
    const before = await this.index(dir, head);
    let text = head.inos ?? '';
    for (const name of pageNames(dir, head)) {
      const page = await this.text(name);
      if (page === null) {
        // Another agent can have replaced the generation meanwhile.
        const current = await this.head(dir);
        if (current.more?.[0] !== head.more?.[0]) return this.read(dir, current);
        return { inos: InoSet.EMPTY, tail: null, isPartial: false, head };
      }
      text += page;
    }
    const isStable = before !== null && before.revision === (await this.index(dir, head))?.revision;
    // Pages from before and after an addition can decode to numbers that were never added.
    if (before !== null && !isStable && attempts > 1) {
      return this.read(dir, await this.head(dir), attempts - 1);
    }
    const inos = InoSet.parse(text);
    return { inos: inos ?? InoSet.EMPTY, tail: inos && tailOf(isStable ? before : head),
      isPartial: false, head };
  }

  /** @returns false if the addition needs a new generation */
  private async addInPlace(dir: number, head: Head, more: InoSet, listing: Listed | null):
  Promise<boolean> {
    const index = await this.index(dir, head);
    if (index === null) return false;
    const { generation } = index;
    const plan = await planAddition(more, index.ends, this.pageChars,
      (page) => this.text(nameIn(dir, generation, page)));
    if (plan === null || plan.pages.some((page) => page.number >= (head.more?.[1] ?? 0))) {
      return false;
    }
    const isExact = listing?.after !== undefined && isSameTail(listing.after, tailOf(index)) &&
      plan.added.minus(listing.inos).isEmpty;
    const tail = isExact ? listing.tail : null;
    if (plan.added.isEmpty && (tail === null || isSameTail(tail, tailOf(index)))) return true;

    const lock = nameIn(dir, generation, 'lock');
    if (!await this.file.setXattr(lock, Buffer.alloc(0), 'create')) return false;
    const isDone = index.revision === (await this.index(dir, head))?.revision &&
      await this.writePages(dir, index, plan.pages, tail);
    // After an error the lock stays, because the index may not match the pages.
    await this.file.removeXattr(lock);
    return isDone;
  }

  /** Call with the lock. @returns false if the generation has been replaced */
  private async writePages(dir: number, old: Index, pages: Page[], tail: Tail | null):
  Promise<boolean> {
    const [{ generation }, ends] = [old, [...old.ends]];
    const setIndex = (revision: number, withTail: Tail | null): Promise<boolean> => this.file
      .setXattr(indexName(dir), encodeJson({ generation, revision, ends, ...withTail }), 'replace');
    if (!await setIndex(old.revision + 1, null)) return false;
    for (const { number, text, end } of pages) {
      const name = nameIn(dir, generation, number);
      if (!await this.file.setXattr(name, Buffer.from(text), 'replace')) return false;
      ends[number] = end;
    }
    return setIndex(old.revision + 2, tail);
  }

  private async replace(dir: number, old: Loaded, inos: InoSet, listing: Listed | null):
  Promise<void> {
    const text = inos.toString();
    const isExact = listing !== null && text === entriesOf(listing, old)?.toString();
    const tail = isExact ? listing.tail : null;
    if (text === old.inos.toString() && (tail === null || isSameTail(tail, old.tail))) return;
    let isIndexed = false;
    if (text === '') await this.file.removeXattr(headName(dir));
    else if (text.length > this.pageChars) isIndexed = await this.writeGeneration(dir, inos, tail);
    else await this.file.setXattr(headName(dir), encodeJson({ inos: text, ...tail }));

    for (const name of pageNames(dir, old.head)) await this.file.removeXattr(name);
    if (old.head.indexed !== true) return;
    // The lock goes after the pages, so that its next holder cannot change them.
    await this.file.removeXattr(nameIn(dir, old.head.more?.[0] ?? 0, 'lock'));
    if (!isIndexed) await this.file.removeXattr(indexName(dir));
  }

  /** @returns whether it has an index */
  private async writeGeneration(dir: number, inos: InoSet, tail: Tail | null): Promise<boolean> {
    const pages = cutPages(inos, this.pageChars);
    const generation = this.random.below(2 ** 31);
    // Room for growth in proportion to the size keeps the amortized cost of an addition constant.
    const roomy = Math.ceil(pages.length * 1.25);
    const isIndexed = roomy <= INDEXED_PAGES_MAX;
    const count = isIndexed ? roomy : pages.length;
    for (let i = 0; i < count; i++) {
      await this.file.setXattr(nameIn(dir, generation, i), Buffer.from(pages[i]?.text ?? ''));
    }
    if (isIndexed) {
      await this.file.setXattr(indexName(dir),
        encodeJson({ generation, revision: 0, ends: pages.map((page) => page.end), ...tail }));
    }
    await this.file.setXattr(headName(dir),
      encodeJson({ inos: '', more: [generation, count], ...isIndexed ? { indexed: true } : tail }));
    return isIndexed;
  }
}
