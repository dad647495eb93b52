/**
 * What one listing of the catalogue says about a file's data: the records of its contents, and the
 * ledgers of their containers. It gives the answers of `restore --policy --at`, from the index.
 * That is keyed by inode number, so it misses the later copies that a rebuilt volume has made.
 *
 * Invariants
 *   - all records that it gives for a line have the bytes of that line (`restore/later_copies.ts`)
 *   - a ledger has the purge marks and the copies of every part from the tree's base on, whichever
 *     volume has written that part
 */
import { asScoutfsError } from '../../observe/errors.js';
import { WeightedCache } from '../../util/weighted_cache.js';
import { decoded } from '../catalogue/earlier.js';
import { parseLineRecord, parseNameRecord } from '../catalogue/index/records.js';
import type { InodeLine } from '../catalogue/line.js';
import { ROOT_INO } from '../catalogue/line.js';
import { Lineage } from '../catalogue/lineage.js';
import type { ListedPart } from '../catalogue/part_store.js';
import { currentRecord, recordsOf, xattrMap } from '../catalogue/records.js';
import { replay } from '../catalogue/replay.js';
import type { Entry, Overlap } from '../restore/later_copies.js';
import {
  copiesIn, firstCopyAmong, hasContentsOf, overlapAt, overlapsOf, recopiesAmong, withUnbrokenSince,
} from '../restore/later_copies.js';
import { partTimesOf } from '../restore/later_purges.js';
import type { Ledger } from '../state/ledger.js';
import { PIECES, decodeLedger, isAmong, ledgerDir, ledgerPath } from '../state/ledger.js';
import type { Marked } from '../state/purge_marks.js';
import { addMarks, isPurged, outlivesPurge } from '../state/purge_marks.js';
import type { FileRecord, Segment } from '../state/record.js';
import { hasSameBytes } from '../state/record.js';
import type { Copies } from '../store/fetch.js';
import type { Listing } from './listing.js';
import { lineRange, nameRange } from '../catalogue/history/tree_records.js';

const LEDGER_BYTES_MAX = 16 << 20;
/** The memory of a decoded ledger besides its xattrs. */
const LEDGER_OVERHEAD_BYTES = 2000;
const DIRECTORIES_MAX = 10_000;

/** A file as of a part. It has no `Tree`, because that would keep a whole listing in memory. */
export interface Version {
  line: InodeLine;
  head: ListedPart;
  /** The number of the oldest part of the head's chain. */
  base: number;
}

export interface Container extends Copies, Marked {
  /** The xattrs with piece hashes, by name. */
  pieces: Map<string, Buffer>;
  memoryBytes: number;
}

/** A line of an inode, as text. */
interface Found {
  part: ListedPart;
  text: string;
}

function addLedger(container: Container, ledger: Ledger): void {
  addMarks(container, ledger.purged);
  container.wants = ledger.wants;

  // A copy that a later line lacks was probably deleted, unless that line is from another volume.
  const earlier = container.copies.filter((copy) => !isAmong(ledger.copies, copy))
    .map((copy) => ({ ...copy, old: copy.old ?? { since: 0 } }));
  container.copies = [...ledger.copies, ...earlier];
}

export class DataCatalogue {
  private static readonly byListing = new WeakMap<Listing, DataCatalogue>();
  private readonly lineage: Lineage;
  private readonly overlaps: Overlap[];
  private readonly partTimesMs: Map<number, number>;
  /** By the id of a part. */
  private unbrokenSince: Promise<Map<string, number>> | undefined;
  private readonly directories = new WeightedCache<string, Promise<number[]>>(DIRECTORIES_MAX);
  private readonly containers = new WeightedCache<string, Promise<Container>>(LEDGER_BYTES_MAX);

  private constructor(private readonly listing: Listing) {
    this.lineage = Lineage.eachOnce(listing.store);
    this.overlaps = overlapsOf(this.lineage.parts);
    this.partTimesMs = partTimesOf(this.lineage);
  }

  static of(listing: Listing): DataCatalogue {
    const catalogue = this.byListing.getOrInsertComputed(listing, () => new DataCatalogue(listing));
    return catalogue;
  }

  /** The records of exactly these contents. The line's own ones come first, and need no scan. */
  async *records(version: Version): AsyncGenerator<FileRecord, void, undefined> {
    const { line } = version;
    const own = currentRecord(line);
    const isUsable = own !== null && own.size <= line.size && own.inconsistentMs === undefined;
    if (isUsable) yield* [own, ...recordsOf(line, own).filter((each) => hasSameBytes(each, own))];

    const entries = await this.entriesOf(version);
    const first = isUsable ? own : await this.firstCopy(version, entries);
    if (first === undefined) return;

    if (!isUsable) yield first;
    for (const { record } of await recopiesAmong(entries, line, first)) yield record;
  }

  /** A container without a ledger has no copies. */
  container({ base }: Version, id: bigint): Promise<Container> {
    const first = this.firstNumber(base);
    return this.containers.getOrCompute(`${first} ${id}`, () => this.readContainer(id, first),
      ({ memoryBytes }) => memoryBytes);
  }

  async isPurged(version: Version, segment: Segment): Promise<boolean> {
    const container = await this.container(version, segment.container);
    const head = this.listing.store.find(version.head.id);
    const existedMs = head && this.partTimesMs.get(head.position);
    return isPurged(container, segment) && !outlivesPurge(container, segment, existedMs ?? 0);
  }

  /** Where a scan for the parts from this one on begins. Another timeline reuses part numbers. */
  private firstNumber(number: number): number {
    return this.overlaps.length > 1 ? 0 : number;
  }

  private async firstCopy({ line, head }: Version, entries: readonly Entry[]):
  Promise<FileRecord | undefined> {
    const { position } = this.listing.store.find(head.id) ?? head;
    const later = await firstCopyAmong(entries, line, position, overlapAt(this.overlaps, position));
    if (later !== undefined || line.unrecorded !== true) return later?.record;

    return entries.findLast((entry) => hasContentsOf(line, position, entry))?.record;
  }

  /** The records in the lines of the inode that can matter, in the order of the history. */
  private async entriesOf({ line, head }: Version): Promise<Entry[]> {
    const first = line.unrecorded === true ? 0 : this.firstNumber(head.number);
    const unbrokenSince = await (this.unbrokenSince ??= this.findUnbroken());

    const entries: Entry[] = [];
    for await (const { part: { id, position }, text } of this.linesOf([line.ino], first)) {
      // A file that is rewritten all day has a line in every part.
      const copies = copiesIn(text).filter(({ record }) => record.version <= line.version);
      for (const copy of copies) {
        entries.push({ ...copy, part: position, unbrokenSince: unbrokenSince.get(id) ?? Infinity });
      }
    }
    return entries.sort((a, b) => a.part - b.part);
  }

  private async findUnbroken(): Promise<Map<string, number>> {
    const { lineage } = this;
    const parts = replay(lineage, { order: 'oldestFirst', onUnreadable: 'skip' });

    const unbrokenSince = new Map<string, number>();
    for await (const [{ listed }, position] of withUnbrokenSince(parts, lineage.parts)) {
      unbrokenSince.set(listed.id, position);
    }
    return unbrokenSince;
  }

  private async readContainer(id: bigint, first: number): Promise<Container> {
    const dirs = await this.directory(ledgerDir(id), first);
    const name = Buffer.from(String(id));
    const found: Found[] = [];
    for await (const each of this.linesOf(await this.inodesNamed(dirs, name, first), first)) {
      found.push(each);
    }

    const container: Container =
      { wants: [], copies: [], pieces: new Map(), memoryBytes: LEDGER_OVERHEAD_BYTES };
    for (const { text } of found.sort((a, b) => a.part.position - b.part.position)) {
      // After a rebuild, the inode number is that of another file.
      const line = decoded(text);
      if (line?.links.some((link) => dirs.includes(link.dir) && link.name.equals(name)) !== true) {
        continue;
      }

      this.addLine(container, id, line);
      container.memoryBytes = Math.max(container.memoryBytes, LEDGER_OVERHEAD_BYTES + text.length);
    }
    return container;
  }

  private addLine(container: Container, id: bigint, line: InodeLine): void {
    const xattrs = xattrMap(line);
    try {
      addLedger(container, decodeLedger(id, xattrs));
    } catch (e) {
      const { code, message } = asScoutfsError(e);
      if (code !== 'ARCHIVE_MALFORMED') throw e;
      this.listing.recovery.warn(`${ledgerPath(id)}: ${message}`);
    }

    for (const [name, value] of xattrs) {
      if (name.startsWith(PIECES)) container.pieces.set(name, value);
    }
  }

  /** The inode numbers that a path has had. Each rebuild can add one. */
  private directory(path: string, first: number): Promise<number[]> {
    return this.directories.getOrCompute(`${first} ${path}`, async () => {
      const slash = path.lastIndexOf('/');
      const parents = slash < 0 ? [ROOT_INO] : await this.directory(path.slice(0, slash), first);
      return this.inodesNamed(parents, Buffer.from(path.slice(slash + 1)), first);
    });
  }

  /** @param dirs ascending, like the result */
  private async inodesNamed(dirs: readonly number[], name: Buffer, first: number):
  Promise<number[]> {
    const inos = new Set<number>();
    for await (const records of this.listing.scan(dirs.map((dir) => nameRange(dir, name)), first)) {
      for (const record of records) inos.add(parseNameRecord(record).ino);
    }
    return [...inos].sort((a, b) => a - b);
  }

  /** @param inos ascending */
  private async *linesOf(inos: readonly number[], first: number): AsyncGenerator<Found> {
    const { listing } = this;
    for await (const records of listing.scan(inos.map((ino) => lineRange(ino, first)), first)) {
      for (const { part: id, line: text } of records.map(parseLineRecord)) {
        const part = listing.store.find(id);
        if (part !== undefined) yield { part, text };
      }
    }
  }
}
