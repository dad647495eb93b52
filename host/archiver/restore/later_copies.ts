/**
 * Finds the copies of a file's version in the catalogue parts after the one that selects it.
 *
 * A part lists a file as soon as it changes, and its copy follows after the policy's delay. A
 * version is also copied again if its only copy goes bad, or if its container is merged.
 *
 *   the selected line has   a later record matches by
 *   a record                crtime, data version and SHA-256, which a rebuild keeps
 *   no record               inode number, crtime, data version and data_seq
 *
 * A rollback, a dump or a split brain can reuse all of the latter numbers for other contents. So
 * the mtime must match too, unless one unbroken line of parts leads to the later record.
 *
 * After a dump was loaded, only the abandoned timeline may have copied a version that both had. Its
 * parts precede those of the dump in the history, but count as later ones here.
 *
 * `LaterCopies` applies these rules to a pass over the parts, and `view/` to lookups in the index.
 *
 * Invariants
 *   - the parts are read at most once, and only when a lookup needs them
 *   - all results for one version have the same bytes
 *   - a result is only a record: the sweep may have removed its data since (`holdings.ts`)
 */
import { createHash } from 'node:crypto';
import { assert } from '../../observe/errors.js';
import { decoded } from '../catalogue/earlier.js';
import { InoBitmap } from '../catalogue/ino_set.js';
import type { InodeLine } from '../catalogue/line.js';
import { inoOfLine } from '../catalogue/line.js';
import type { ListedPart } from '../catalogue/part_store.js';
import { offsetOf } from '../catalogue/positions.js';
import { recordsOf } from '../catalogue/records.js';
import type { ReplayedPart } from '../catalogue/replay.js';
import { replay, validLines } from '../catalogue/replay.js';
import type { Rows } from '../spill/rows.js';
import type { FileRecord } from '../state/record.js';
import { CONFLICT, hasSameBytes, recordFor } from '../state/record.js';
import type { Recovery } from './recovery.js';

const KEY_CHARS = 32;
/** The name of a record with a generation. */
const RECOPY = /"scoutfs\.hide\.arc\.\d+\.\d+"/;

export interface LaterCopy {
  /** It can describe a later version, another name or other permissions. */
  line: InodeLine;
  record: FileRecord;
}

export interface Entry extends LaterCopy {
  /** The position of its part. */
  part: number;
  /** No rebuild, missing part or split brain lies between this position and its part. */
  unbrokenSince: number;
}

const hashOf = (text: string): string =>
  createHash('sha256').update(text).digest('hex').slice(0, KEY_CHARS);

const inodeKey = ({ ino, crtime }: InodeLine, dataSeq: bigint): string =>
  hashOf(`inode ${ino} ${crtime} ${dataSeq}`);

const bytesKey = ({ crtime }: InodeLine, { version, segments }: FileRecord): string =>
  hashOf(`bytes ${crtime} ${version} ${segments[0]?.sha256 ?? ''}`);

/** A numbering whose part numbers earlier timelines have used too. The fields are positions. */
export interface Overlap {
  offset: number;
  /** The first part of those timelines after the fork. */
  abandonedFrom: number;
}

export function overlapsOf(parts: readonly ListedPart[]): Overlap[] {
  const own = parts.filter(({ isRepeated }) => isRepeated !== true);
  return [...Map.groupBy(own, offsetOf)].map(([offset, [first]]) => {
    const abandoned = own.find(({ number }) => number >= (first?.number ?? 0));
    const isEarlier = abandoned !== undefined && abandoned.position < offset;
    return { offset, abandonedFrom: isEarlier ? abandoned.position : Infinity };
  });
}

export function overlapAt(overlaps: readonly Overlap[], position: number): Overlap {
  return overlaps.findLast(({ offset }) => offset <= position) ??
    { offset: 0, abandonedFrom: Infinity };
}

/** Adds `Entry.unbrokenSince` to the parts of a replay. @param listed the parts that it reads */
export async function* withUnbrokenSince(parts: AsyncIterable<ReplayedPart>,
  listed: readonly ListedPart[]): AsyncGenerator<[part: ReplayedPart, unbrokenSince: number]> {
  const positions = listed.map(({ position }) => position);
  const duplicates = new Set(positions.filter((position, i) => position === positions[i - 1]));

  let lastBranch = -1;
  let unbrokenSince = 0;
  for await (const part of parts) {
    const { position } = part.listed;
    if (part.branch !== lastBranch) unbrokenSince = position;
    if (duplicates.has(position)) unbrokenSince = position + 1;
    lastBranch = part.branch;
    yield [part, unbrokenSince];
  }
}

/** The records of a line that can serve another line, oldest first. */
export function copiesIn(text: string): LaterCopy[] {
  // The bytes of a file with a conflict may be corrupt.
  const line = text.includes(CONFLICT) ? null : decoded(text);
  return line === null ? [] : recordsOf(line).reverse().map((record) => ({ line, record }));
}

/** Whether an entry has the contents that an inode had in the part at `position`. */
export function hasContentsOf(inode: InodeLine, position: number, entry: Entry): boolean {
  const { line, record } = entry;
  if (line.ino !== inode.ino || line.crtime !== inode.crtime) return false;
  // An inconsistent copy has bytes that were written after that part.
  if (record.inconsistentMs !== undefined || record.dataSeq !== inode.dataSeq) return false;

  const version = { dataVersion: inode.version, dataSeq: inode.dataSeq };
  if (recordFor([record], version) === null || record.size > inode.size) return false;

  const isUnbroken = entry.unbrokenSince <= position && position <= entry.part;
  return isUnbroken || (record.mtimeNs ?? line.mtime) === inode.mtime;
}

/**
 * The first copy of a version that had none in the part at `position`.
 * @param entries ascending by position
 */
export async function firstCopyAmong(entries: AsyncIterable<Entry> | Iterable<Entry>,
  inode: InodeLine, position: number, { offset, abandonedFrom }: Overlap):
Promise<Entry | undefined> {
  let abandoned: Entry | undefined;
  for await (const entry of entries) {
    if (!hasContentsOf(inode, position, entry)) continue;

    // The volume's own copy is more certain than that of an abandoned timeline.
    if (entry.part >= position) return entry;
    if (abandonedFrom <= entry.part && entry.part < offset) abandoned ??= entry;
  }
  return abandoned;
}

/** The further copies of the bytes of a record, oldest first. */
export async function recopiesAmong(entries: AsyncIterable<Entry> | Iterable<Entry>,
  inode: InodeLine, original: FileRecord): Promise<LaterCopy[]> {
  const byGeneration = new Map<number, LaterCopy>();
  for await (const entry of entries) {
    const { line, record } = entry;
    const isLater = line.crtime === inode.crtime && record.version === original.version &&
      record.generation > original.generation;
    if (isLater && hasSameBytes(record, original)) byGeneration.set(record.generation, entry);
  }
  return [...byGeneration.values()];
}

export class LaterCopies {
  /** False if a part that was needed may be readable later. */
  isAllRead = true;
  private readonly uncopied = new InoBitmap();
  private firstPosition = Infinity;
  private overlaps: Overlap[] | undefined;
  /** The oldest entry of a key comes first. */
  private table: Promise<Rows<[key: string], Entry>> | null = null;

  constructor(private readonly recovery: Recovery) {}

  /** Whether another part follows this position, shares it, or is in an abandoned timeline. */
  mayExistAfter(position: number): boolean {
    if (this.overlapAt(position).abandonedFrom < position) return true;

    const { parts } = this.recovery.history;
    return (parts.at(-1)?.position ?? 0) > position || parts.at(-2)?.position === position;
  }

  /** Announces a file as of a part. All files are announced before the first lookup. */
  announce(inode: InodeLine, position: number, hasRecord: boolean): void {
    if (!this.mayExistAfter(position)) return;

    const from = Math.min(position, this.overlapAt(position).abandonedFrom);
    const isKnown = from >= this.firstPosition && (hasRecord || this.uncopied.has(inode.ino));
    assert(isKnown || this.table === null, 'files are announced before the parts are read');
    this.firstPosition = Math.min(this.firstPosition, from);
    if (!hasRecord) this.uncopied.add(inode.ino);
  }

  /** The copies of a version that had none in the part at `position`, oldest first. */
  async firstCopies(inode: InodeLine, position: number): Promise<LaterCopy[]> {
    const entries = this.entries(inodeKey(inode, inode.dataSeq));
    const found = await firstCopyAmong(entries, inode, position, this.overlapAt(position));
    return found === undefined ? [] : [found, ...await this.recopies(inode, found.record)];
  }

  recopies(inode: InodeLine, original: FileRecord): Promise<LaterCopy[]> {
    return recopiesAmong(this.entries(bytesKey(inode, original)), inode, original);
  }

  private overlapAt(position: number): Overlap {
    this.overlaps ??= overlapsOf(this.recovery.history.parts);
    return overlapAt(this.overlaps, position);
  }

  private async *entries(key: string): AsyncGenerator<Entry, void, undefined> {
    if (this.firstPosition === Infinity) return;

    this.table ??= this.read();
    yield* (await this.table).under(key);
  }

  private async read(): Promise<Rows<[key: string], Entry>> {
    const { history, search } = this.recovery;
    const table = this.recovery.newRows<[string], Entry>();
    const later = history.filter(({ position }) => position >= this.firstPosition);
    const parts = replay(later, {
      ...search, order: 'oldestFirst',
      onUnreadable: ({ mayBeIntact }) => { this.isAllRead &&= !mayBeIntact; },
    });

    for await (const [part, unbrokenSince] of withUnbrokenSince(parts, later.parts)) {
      const { listed: { number, position }, contents } = part;
      const warn = (why: string): void => { search.warn(`catalogue part ${number}: ${why}`); };
      for (const text of validLines(contents, warn)) {
        for (const [key, { line, record }] of this.keysOf(text)) {
          await table.add([key], { line, record, part: position, unbrokenSince });
        }
      }
    }
    return table;
  }

  /** The records of a line that a lookup can ask for, oldest first. */
  private *keysOf(text: string): Generator<[key: string, copy: LaterCopy]> {
    const isUncopied = this.uncopied.has(inoOfLine(text) ?? 0);
    if (!isUncopied && !RECOPY.test(text)) return;

    for (const { line, record } of copiesIn(text)) {
      if (isUncopied) yield [inodeKey(line, record.dataSeq), { line, record }];
      if (record.generation > 0) yield [bytesKey(line, record), { line, record }];
    }
  }
}
