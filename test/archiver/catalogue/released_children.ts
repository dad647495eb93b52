/**
 * The reader and writer of the known children as released in 348689a, with the page size as a
 * parameter. Agents of that release can share a cluster with current ones, so this must not change.
 */
import type { Tail } from '../../../host/archiver/catalogue/children.js';
import { InoSet } from '../../../host/archiver/catalogue/ino_set.js';
import { ARC, encodeJson } from '../../../host/observe/archive/stored.js';
import type { Inode } from '../../../host/archiver/volume/volume.js';
import type { Random } from '../../../host/env/random.js';

interface Known {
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

export class ReleasedChildren {
  constructor(private readonly file: Inode, private readonly random: Random,
    private readonly pageChars: number) {}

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
      const count = Math.ceil(text.length / this.pageChars) - 1;
      const more: Stored['more'] = count === 0 ? undefined : [this.random.below(2 ** 31), count];
      for (const [i, name] of (more === undefined ? [] : pageNames(dir, more)).entries()) {
        const page = text.slice((i + 1) * this.pageChars, (i + 2) * this.pageChars);
        await this.file.setXattr(name, Buffer.from(page));
      }
      await this.file.setXattr(headName(dir),
        encodeJson({ inos: text.slice(0, this.pageChars), more, ...tail }));
    }
    for (const name of old.pages) await this.file.removeXattr(name);
  }
}
