/**
 * The namespace as of one part, read from the index on demand. It answers as `Snapshot` does, but
 * has no strays.
 *
 * Invariants
 *   - a name record is only a candidate. The inode's last line in the chain decides.
 *   - of two inodes that claim a name, the one with the later line gets it
 *   - every scan is bounded by the part numbers of the chain, and a directory is read in pages
 *   - the answers for a part never change, so all listings share the caches
 */
import { WeightedCache } from '../../../util/weighted_cache.js';
import { parseLineRecord, parseNameRecord, partOf } from '../index/records.js';
import type { KeyRange } from '../index/table.js';
import type { InodeLine, Tombstone } from '../line.js';
import { ROOT_INO, decodeLine, inoOfLine } from '../line.js';
import { numberOfId } from '../part.js';
import type { ListedPart } from '../part_store.js';
import { lineRange, linksOf, nameRange } from './tree_records.js';

const PAGE_NAMES = 1000;
const LINE_BYTES_MAX = 32 << 20;
/** The memory of a decoded line besides its text. */
const LINE_OVERHEAD_BYTES = 1000;
const NAMES_MAX = 50_000;
const PAGED_NAMES_MAX = 64 * PAGE_NAMES;
const CHAIN_PARTS_MAX = 1 << 20;
const NO_INO = 0;

export interface DirectoryEntry {
  name: Buffer;
  ino: number;
  /** With the type bits. */
  mode: number;
}

export interface Page {
  /** In the order of the names' bytes. Any page can be empty. */
  entries: readonly DirectoryEntry[];
  /** The `start` of the next page; null after the last. */
  next: string | null;
}

/** The keys begin with the id of the tree's part. */
export class TreeCaches {
  readonly chains = new WeightedCache<string, Promise<ReadonlySet<string>>>(CHAIN_PARTS_MAX);
  readonly lines = new WeightedCache<string, InodeLine | Tombstone>(LINE_BYTES_MAX);
  readonly names = new WeightedCache<string, number>(NAMES_MAX);
  readonly pages = new WeightedCache<string, Page>(PAGED_NAMES_MAX);
}

/** See `Scanner.scan`. */
interface Index {
  scan(ranges: readonly KeyRange[], first: number, last: number): AsyncIterable<string[]>;
}

interface LastLine {
  line: InodeLine | Tombstone;
  /** Greater for a later line. */
  order: string;
}

interface Candidates {
  /** The names in hexadecimal, ascending. */
  names: Set<string>;
  /** The number of a part in which each inode has one of the names. */
  inodes: Map<number, number>;
  next: string | null;
}

export class Tree {
  /**
   * @param base the number of the oldest part of the chain
   * @param ids of the parts of the chain
   */
  constructor(private readonly index: Index, readonly head: ListedPart, readonly base: number,
    readonly ids: ReadonlySet<string>, private readonly caches: TreeCaches) {}

  /** Null if the inode did not exist. The caller must not change the result. */
  async line(ino: number): Promise<InodeLine | null> {
    const since = async (first: number): Promise<LastLine | undefined> =>
      (await this.lastLines(new Map([[ino, first]]))).get(ino);

    // The upper directories have a line in almost every part.
    const line = this.caches.lines.get(this.keyOf(ino)) ??
      (await since(this.head.number) ?? await since(this.base))?.line;
    return line === undefined || 'deleted' in line ? null : line;
  }

  /** Null if the directory had no such name. */
  async lookup(dir: number, name: Buffer): Promise<InodeLine | null> {
    const key = this.keyOf(dir, name.toString('hex'));
    let ino = this.caches.names.get(key);
    if (ino === undefined) {
      const { entries: [entry] } = await this.entriesIn(dir, nameRange(dir, name));
      ino = this.caches.names.set(key, entry?.ino ?? NO_INO);
    }
    return ino === NO_INO ? null : this.line(ino);
  }

  /** @param start '' for the first page, then the `next` of the page before */
  async page(dir: number, start = ''): Promise<Page> {
    const key = this.keyOf(dir, start);
    const cached = this.caches.pages.get(key);
    if (cached !== undefined) return cached;

    const [low, high] = nameRange(dir);
    const page = await this.entriesIn(dir, [low + start, high]);
    return this.caches.pages.set(key, page, 1 + page.entries.length);
  }

  private keyOf(ino: number, name = ''): string {
    return `${this.head.id} ${ino} ${name}`;
  }

  private async entriesIn(dir: number, range: KeyRange): Promise<Page> {
    const { names, inodes, next } = await this.candidatesIn(range);

    const winners = new Map<string, DirectoryEntry & { order: string }>();
    for (const [ino, { line, order }] of await this.lastLines(inodes)) {
      if ('deleted' in line || ino === ROOT_INO) continue;

      for (const { name } of linksOf(line).filter((link) => link.dir === dir)) {
        const hex = name.toString('hex');
        if (!names.has(hex) || order < (winners.get(hex)?.order ?? '')) continue;
        winners.set(hex, { name, ino, mode: line.mode, order });
      }
    }

    const entries: DirectoryEntry[] = [];
    for (const hex of names) {
      const winner = winners.get(hex);
      if (winner === undefined) continue;

      entries.push({ name: winner.name, ino: winner.ino, mode: winner.mode });
      this.caches.names.set(this.keyOf(dir, hex), winner.ino);
    }
    return { entries, next };
  }

  /** The first names in a range that any line of the chain has. */
  private async candidatesIn(range: KeyRange): Promise<Candidates> {
    const names = new Set<string>();
    const inodes = new Map<number, number>();
    for await (const records of this.index.scan([range], this.base, this.head.number)) {
      for (const record of records) {
        const part = partOf(record);
        if (!this.ids.has(part)) continue;

        const { name, ino } = parseNameRecord(record);
        const hex = name.toString('hex');
        if (names.size === PAGE_NAMES && !names.has(hex)) return { names, inodes, next: hex };

        names.add(hex);
        inodes.set(ino, numberOfId(part));
      }
    }
    return { names, inodes, next: null };
  }

  /** @param wanted for each inode, the number of the part before which no line matters */
  private async lastLines(wanted: ReadonlyMap<number, number>): Promise<Map<number, LastLine>> {
    const sorted = [...wanted].sort(([a], [b]) => a - b);
    const ranges = sorted.map(([ino, first]) => lineRange(ino, first, this.head.number));
    const oldest = sorted.reduce((min, [, first]) => Math.min(min, first), Infinity);

    const last = new Map<number, ReturnType<typeof parseLineRecord>>();
    for await (const records of this.index.scan(ranges, oldest, this.head.number)) {
      for (const record of records.map(parseLineRecord)) {
        if (this.ids.has(record.part)) last.set(inoOfLine(record.line) ?? NO_INO, record);
      }
    }

    const lines = new Map<number, LastLine>();
    for (const [ino, { part, position, line: text }] of last) {
      const line = decodeLine(text);
      this.caches.lines.set(this.keyOf(ino), line, LINE_OVERHEAD_BYTES + 2 * text.length);
      lines.set(ino, { line, order: `${part} ${position}` });
    }
    return lines;
  }
}
