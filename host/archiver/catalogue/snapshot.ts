/**
 * The namespace at one point in time, merged from catalogue parts in scratch files.
 *
 *   parts --sort by inode, keep the latest line--> inodes --sort by directory and name--> entries
 *
 * Memory holds two bits per directory and the top level of `spill/sparse_index.ts`.
 *
 * Parts are not atomic snapshots and may be corrupt, so links need not form a tree. Invariants:
 *   - every name that is returned is one safe path component and is unique in its directory
 *   - links can form a cycle, so a walk (`restore/steps.ts`) visits each directory only once
 *   - no inode is dropped: one with an unsafe name, a name that a later line claims, or no path
 *     to the root is returned by `strays`
 *   - an invalid line affects only its own inode, which gets its last valid line. A directory
 *     without any still holds its entries.
 */
import type { Scratch } from '../../env/scratch.js';
import { asScoutfsError } from '../../observe/errors.js';
import {
  LineFile, SORTABLE_DIGITS as HEX_DIGITS, Sorter, sortable as hex,
} from '../spill/sorter.js';
import { SpillTable } from '../spill/spill_table.js';
import { typeOf } from '../volume/file_type.js';
import type { Chain, ChainOptions } from './chain.js';
import { readChain } from './chain.js';
import { InoBitmap } from './ino_set.js';
import { InvalidInodes, remainsOf } from './invalid_inodes.js';
import type { InodeLine } from './line.js';
import { ROOT_INO, decodeLine, encodeLine, inoOfLine, isSafeName } from './line.js';
import type { PartStore } from './part_store.js';
import { recordedRules } from './quota_record.js';
import { validLines } from './replay.js';
import { SharedLines, isReference } from './shared_lines.js';

const STRAY_NAME_BYTES = 200;
/** Of the sort key that precedes a line. */
const KEY_CHARS = 3 * HEX_DIGITS;

/** One name of an inode. `inode.links` is empty. */
export interface Entry {
  name: Buffer;
  inode: InodeLine;
  /** How many names the inode has. */
  nlink: number;
  /** The name was deleted before the part that it is listed with (`removal.ts`). */
  isDeleted?: boolean | undefined;
}

/** What a walk needs. */
export type Namespace = Pick<Snapshot, 'chain' | 'children'>;

/** A snapshot, or the same state from a `History`. */
export interface SnapshotView extends Namespace, Pick<Snapshot, 'root'> {
  lookup(path: readonly [Buffer], dir: number): Promise<Entry | null>;
}

export interface SnapshotOptions extends ChainOptions {
  scratch: Scratch;
  /** Leaves out the lines of all other inodes. */
  only?: Pick<InoBitmap, 'has'> | undefined;
  progress?: (what: string, done: number, total: number, unit: string) => void;
}

const inodeIn = (json: string): InodeLine => decodeLine(json) as InodeLine;

/**
 * An entry line is `DIR NAME AGE NLINK JSON`. The first three are hexadecimal, and the last can be
 * a reference (`shared_lines.ts`).
 */
function entryOf(fields: string, inode: InodeLine): Entry {
  const [, name = '', , nlink] = fields.split(' ');
  inode.links = [];
  return { name: Buffer.from(name, 'hex'), nlink: Number(nlink), inode };
}

const dirOf = (line: string): number => parseInt(line.slice(0, HEX_DIGITS), 16);

/** `DIR NAME `, with the space that ends the name. */
const placeOf = (line: string): string => line.slice(0, line.indexOf(' ', HEX_DIGITS + 1) + 1);

/** `INO` or `INO-NAME`, for an entry that cannot have its own name. */
function asStray(entry: Entry): Entry {
  const suffix = isSafeName(entry.name) && entry.name.length <= STRAY_NAME_BYTES
    ? [Buffer.from('-'), entry.name] : [];
  return { ...entry, name: Buffer.concat([Buffer.from(String(entry.inode.ino)), ...suffix]) };
}

export class Snapshot {
  chain!: Chain;
  root: InodeLine | null = null;
  /** The number of names. */
  size = 0;
  /** Of any line, including those of deleted inodes. */
  highestIno = 0;
  /** Lines and blocks of verified parts that are unreadable, and can belong to any inode. */
  invalidLines = 0;
  readonly invalidInodes = new InvalidInodes();
  /** As of the head (`quota_record.ts`); null if they are not recorded, or their part is lost. */
  quotaRules: readonly string[] | null = null;
  private readonly entries: SpillTable;
  private readonly unplaced: LineFile;
  private readonly shared: SharedLines<InodeLine>;
  private readonly directories = new InoBitmap();

  private constructor(private readonly o: SnapshotOptions) {
    this.entries = SpillTable.onDisk(o.scratch, placeOf);
    this.unplaced = new LineFile(o.scratch);
    this.shared = new SharedLines(o.scratch, inodeIn);
  }

  /** Whether it has every inode that the volume had, so that an absence is evidence. */
  get isWhole(): boolean {
    return this.chain.complete && this.chain.gaps.length === 0 && this.isValid;
  }

  /** Whether every line that counts was readable. */
  get isValid(): boolean {
    return this.invalidLines === 0 && this.invalidInodes.isEmpty;
  }

  /** The caller must check `chain.gaps` and `isValid`. @throws as `readChain` does */
  static async load(store: PartStore, o: SnapshotOptions): Promise<Snapshot> {
    const snapshot = new Snapshot(o);
    await using byInode = new Sorter(o.scratch);
    try {
      await snapshot.readParts(store, byInode);
      await snapshot.keepLatest(byInode);
      await byInode.close();
      await snapshot.placeEntries();
      return snapshot;
    } catch (e) {
      await snapshot.close();
      throw e;
    }
  }

  /** In the order of the names' bytes. */
  children(dir: number): AsyncGenerator<Entry, void, undefined> {
    this.invalidInodes.noteDirectory(dir);
    return this.entries.scanAs(hex(dir), this.parseEntry);
  }

  /** Every name that is in a known directory, with the inode number of that directory. */
  placed(): AsyncGenerator<Entry & { dir: number }, void, undefined> {
    return this.entries.scanAs('',
      async (line) => ({ dir: dirOf(line), ...await this.parseEntry(line) }));
  }

  /** The entry at a path below a directory; null if there is none. Symlinks are not followed. */
  async lookup(path: readonly Buffer[], dir = ROOT_INO): Promise<Entry | null> {
    const [name, ...rest] = path;
    if (name === undefined) return null;
    const prefix = `${hex(dir)} ${name.toString('hex')} `;
    const { value: entry } = await this.entries.scanAs(prefix, this.parseEntry).next();
    if (entry === undefined) {
      this.invalidInodes.noteDirectory(dir);
      return null;
    }
    return rest.length === 0 ? entry : this.lookup(rest, entry.inode.ino);
  }

  /** Adds an entry and the directories below it to `visited`, as a walk would. */
  async skip({ inode }: Entry, visited: InoBitmap): Promise<void> {
    if (typeOf(inode) !== 'directory') return;
    visited.add(inode.ino);
    for await (const child of this.children(inode.ino)) {
      if (!visited.has(child.inode.ino)) await this.skip(child, visited);
    }
  }

  /**
   * The entries that a walk from the root does not reach, named after their inode numbers.
   * The caller walks each of them with the same `visited` before it requests the next.
   */
  async *strays(visited: InoBitmap): AsyncGenerator<Entry, void, undefined> {
    for await (const lines of this.unplaced.read()) {
      for (const line of lines) yield asStray(await this.parseEntry(line));
    }
    if (visited.size >= this.directories.size) return;
    for await (const entry of this.entries.scanAs('', this.parseEntry)) {
      if (typeOf(entry.inode) === 'directory' && !visited.has(entry.inode.ino)) {
        yield asStray(entry);
      }
    }
  }

  async close(): Promise<void> {
    await this.entries[Symbol.asyncDispose]();
    await this.unplaced.close();
    await this.shared.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  private readonly parseEntry = (line: string): Entry | Promise<Entry> => {
    const at = line.indexOf('{');
    const json = line.slice(at);
    const withInode = (inode: InodeLine): Entry => {
      this.invalidInodes.noteEntry(inode.ino);
      return entryOf(line.slice(0, at), inode);
    };
    return isReference(json) ? this.shared.get(json).then((inode) => withInode({ ...inode }))
      : withInode(inodeIn(json));
  };

  private invalid(where: string, why: string): void {
    this.invalidLines++;
    this.o.warn(`catalogue: ${where}: ${why}`);
  }

  /** Sort key: inode number, then age, which is lower for a later line. */
  private async readParts(store: PartStore, byInode: Sorter): Promise<void> {
    const { only } = this.o;
    let partAge = 0;
    let quotaPart: string | undefined;
    this.chain = await readChain(store, this.o, async (part, done, total) => {
      if (partAge++ === 0) quotaPart = part.header.quota;
      if (part.header.id === quotaPart) this.quotaRules = recordedRules(part);

      let lineAge = 2 ** 40;
      const onInvalid = (why: string): void => { this.invalid(`part ${part.header.id}`, why); };
      for (const line of validLines(part, onInvalid)) {
        const ino = inoOfLine(line);
        if (ino === null) {
          onInvalid('line without an inode number');
          continue;
        }
        if (only?.has(ino) === false) continue;

        // A line keeps its whole block in memory.
        const text = only === undefined ? line : Buffer.from(line).toString();
        if (byInode.add(hex(ino) + hex(partAge) + hex(lineAge--) + text)) await byInode.spill();
      }
      this.o.progress?.('reading the catalogue', done, total, 'parts');
    });
  }

  private async keepLatest(byInode: Sorter): Promise<void> {
    let done = 0;
    /** The last inode that has got its line. */
    let previous = '';
    /** The last inode whose latest line is invalid. */
    let invalid = '';
    /** The line for an invalid directory, unless an earlier one follows. */
    let standIn: string | null = null;

    for await (const lines of byInode.sorted()) {
      for (const line of lines) {
        const ino = line.slice(0, HEX_DIGITS);
        if (ino === previous) continue;
        if (standIn !== null && ino !== invalid) {
          await this.addStandIn(standIn);
          standIn = null;
        }

        this.highestIno = parseInt(ino, 16);
        let inode;
        try {
          inode = decodeLine(line.slice(KEY_CHARS));
        } catch (e) {
          if (ino !== invalid) standIn = this.noteInvalid(line, asScoutfsError(e).message);
          invalid = ino;
          continue;
        }

        previous = ino;
        standIn = null;
        if (!('deleted' in inode)) await this.addEntries(inode, line);
      }
      this.o.progress?.('merging', done += lines.length, byInode.count, 'lines');
    }
    if (standIn !== null) await this.addStandIn(standIn);
  }

  /** @returns a valid line with the same sort key, if it is that of a directory */
  private noteInvalid(line: string, why: string): string | null {
    const remains = remainsOf(line.slice(KEY_CHARS));
    this.invalidInodes.add(parseInt(line.slice(0, HEX_DIGITS), 16), why, remains);
    if (remains === null || typeOf(remains) !== 'directory') return null;
    return line.slice(0, KEY_CHARS) + encodeLine(remains);
  }

  private addStandIn(line: string): Promise<void> {
    return this.addEntries(inodeIn(line.slice(KEY_CHARS)), line);
  }

  /** @param line the inode's sort key and text */
  private async addEntries(inode: InodeLine, line: string): Promise<void> {
    const isDirectory = typeOf(inode) === 'directory';
    if (isDirectory) this.directories.add(inode.ino);
    if (inode.ino === ROOT_INO) {
      if (isDirectory) this.root = inode;
      return;
    }
    const links = inode.links.length === 0 ? [{ dir: 0, name: Buffer.alloc(0) }]
      : inode.links.slice(0, isDirectory ? 1 : undefined);
    const age = line.slice(HEX_DIGITS, KEY_CHARS);
    // With all links in each entry, the size would be quadratic in their number.
    const json = links.length === 1 ? line.slice(KEY_CHARS)
      : await this.shared.add(encodeLine({ ...inode, links: [] }));
    await this.entries.addAll(links.values().map(({ dir, name }) => {
      const place = isSafeName(name) ? `${hex(dir)} ${name.toString('hex')}` : `${hex(0)} `;
      return `${place} ${age} ${links.length} ${json}`;
    }));
  }

  /** Moves the entries without a known directory or a name of their own to `unplaced`. */
  private async placeEntries(): Promise<void> {
    const { directories, entries, unplaced } = this;
    directories.add(ROOT_INO);

    let previous = '';
    await entries.seal(async (lines) => {
      const placed: string[] = [];
      for (const line of lines) {
        const place = placeOf(line);
        if (place !== previous && directories.has(dirOf(line))) placed.push(line);
        else if (unplaced.add(line)) await unplaced.flush();
        previous = place;
      }
      this.size += lines.length;
      this.o.progress?.('sorting', this.size, entries.count, 'names');
      return placed;
    });
    await unplaced.flush();
  }
}
