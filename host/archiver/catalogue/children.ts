/**
 * The children that the catalogue knows in each directory, kept in `.scoutfs-archive/children`.
 *
 * The meta index does not list deleted inodes. Comparing a changed directory with its known
 * children names the inodes that have left it, and each is then looked up: it is either deleted or
 * has another name. The catalogue therefore never has to guess whether a file was renamed.
 *
 *   arc.dir.INO            {"inos":TEXT,"more":[GENERATION,PAGES],"size":N,"next":"N"}
 *   arc.dir.INO.GEN.PAGE   the continuation of TEXT
 *   arc.since              {"part":N}: the sets cover the lines of the parts from this one on
 *
 * Invariants
 *   - a child is added before the part with its line is written, and removed only after the part
 *     with its deletion or its new name is confirmed
 *   - `tail` is present only if the set equals the directory's entries up to that position
 *   - losing a set can make a deleted file reappear until the next base; it never loses a file.
 *     Losing the whole file starts a base.
 */
import type { Random } from '../../env/random.js';
import { ARC, countOf, encodeJson, getJson } from '../stored.js';
import type { Inode } from '../volume.js';
import { InoSet } from './ino_set.js';

const PAGE_CHARS = 60_000;
const SINCE = `${ARC}since`;

/** Where a listing ended, and the sum of the lengths of its names. */
export interface Tail {
  size: number;
  next: bigint;
}

export interface Known {
  inos: InoSet;
  tail: Tail | null;
  /** The names of the continuation pages. */
  pages: string[];
}

interface Stored {
  inos?: string;
  more?: [generation: number, pages: number];
  size?: number;
  next?: string;
}

const headName = (dir: number): string => `${ARC}dir.${dir}`;
const pageNames = (dir: number, [generation, pages]: [number, number]): string[] =>
  Array.from({ length: pages }, (_, i) => `${headName(dir)}.${generation}.${i}`);

export class Children {
  constructor(private readonly file: Inode, private readonly random: Random) {}

  /** The first part whose lines the sets cover. @param next the number of the next part */
  async firstPart(next: number): Promise<number> {
    const stored = await getJson(this.file, SINCE);
    if (stored === null) await this.file.setXattr(SINCE, encodeJson({ part: next }), 'create');
    return Math.min(next, countOf(stored?.['part'] ?? next, SINCE));
  }

  async load(dir: number): Promise<Known> {
    const head = await this.file.getXattr(headName(dir));
    const { inos = '', more, size, next } = JSON.parse(head?.toString() ?? '{}') as Stored;
    const pages = more === undefined ? [] : pageNames(dir, more);
    let text = inos;
    for (const name of pages) text += (await this.file.getXattr(name))?.toString() ?? ',,';
    const set = InoSet.parse(text);
    return { inos: set ?? InoSet.EMPTY, pages,
      tail: set === null || size === undefined || next === undefined ? null
        : { size, next: BigInt(next) } };
  }

  /**
   * Changes a set. `listing` is what the directory held when it was last read; its tail is stored
   * if the new set equals it.
   */
  async update(dir: number, change: (inos: InoSet) => InoSet,
    listing: { inos: InoSet; tail: Tail | null } | null): Promise<void> {
    const old = await this.load(dir);
    const text = change(old.inos).toString();
    const isSame = text === old.inos.toString();
    const tail = text === listing?.inos.toString() ? listing.tail : null;
    const isSameTail = tail?.size === old.tail?.size && tail?.next === old.tail?.next;
    if (isSame && (tail === null || isSameTail)) return;
    if (text === '') {
      await this.file.removeXattr(headName(dir));
    } else {
      const count = Math.ceil(text.length / PAGE_CHARS) - 1;
      const more: Stored['more'] = count === 0 ? undefined : [this.random.below(2 ** 31), count];
      for (const [i, name] of (more === undefined ? [] : pageNames(dir, more)).entries()) {
        const page = text.slice((i + 1) * PAGE_CHARS, (i + 2) * PAGE_CHARS);
        await this.file.setXattr(name, Buffer.from(page));
      }
      await this.file.setXattr(headName(dir),
        encodeJson({ inos: text.slice(0, PAGE_CHARS), more, ...tail }));
    }
    for (const name of old.pages) await this.file.removeXattr(name);
  }
}
