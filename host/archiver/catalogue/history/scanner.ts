/**
 * The records and the part headers of one listing of the targets, read from tables (`tables.ts`).
 *
 * The footers of the tables have the part headers, so the rules for times and chains (`chain.ts`)
 * run here without reading a part.
 *
 * Invariant: a part with invalid lines counts as missing, because the index lacks those lines.
 */
import { ScoutfsError } from '../../../observe/errors.js';
import { merged } from '../../spill/sorter.js';
import type { Share } from '../index/records.js';
import { parseLineRecord, scanShare } from '../index/records.js';
import type { IndexedPart, KeyRange } from '../index/table.js';
import { ROOT_INO } from '../line.js';
import type { PartContents } from '../part.js';
import { decodeBase, numberOfId } from '../part.js';
import type { ListedPart, PartStore } from '../part_store.js';
import { hasOrderedTimes } from '../part_times.js';
import type { Shared } from './shared.js';
import type { Tables } from './tables.js';
import { lineRange } from './tree_records.js';

export interface ScannerSource {
  store: PartStore;
  shares: readonly Share[];
  /** The scratch files of the shares, and the targets. */
  resources: readonly Shared[];
}

/** With the lowest and the highest number of its parts. */
interface BoundedShare extends Share {
  first: number;
  last: number;
}

function withBounds(share: Share): BoundedShare {
  const numbers = [...share.parts.keys()].map(numberOfId).sort((a, b) => a - b);
  return { ...share, first: numbers[0] ?? 0, last: numbers.at(-1) ?? 0 };
}

/** `merged` would wait for the first batch of each source in turn. */
async function started(batches: AsyncIterator<string[], void>):
Promise<AsyncIterator<string[], void>> {
  const first = [await batches.next()];
  return { next: async () => first.pop() ?? batches.next() };
}

export class Scanner {
  /** Reading a part from it gives only the header, and costs no request. */
  readonly store: PartStore;
  /** Of the parts that are readable and valid, by id. */
  readonly headers = new Map<string, IndexedPart>();
  private readonly resources: readonly Shared[];
  private readonly shares: readonly BoundedShare[];

  constructor({ store, shares, resources }: ScannerSource, private readonly tables: Tables) {
    this.resources = resources;
    this.store = store.withReader((part) => Promise.resolve(this.contentsOf(part)));
    this.shares = shares.map(withBounds);
    for (const { parts } of shares) {
      for (const [id, part] of parts) if (!part.flawed) this.headers.set(id, part);
    }
  }

  /**
   * Keeps the scratch tables and the targets of this listing open, although a newer one exists.
   * @returns the function that ends this
   * @throws BAD_INDEX if it is too late for that
   */
  hold(): () => Promise<void> {
    const { resources } = this;
    if (!resources.every(({ isOpen }) => isOpen)) {
      throw new ScoutfsError('BAD_INDEX', 'EIO', { message: 'the index has been replaced' });
    }

    for (const resource of resources) resource.hold();
    return async () => {
      for (const resource of resources) await resource.release();
    };
  }

  /**
   * The records in the ranges, in key order and in batches. They come from the tables that have a
   * part with a number from `first` to `last`, so the caller must still check each record's part.
   * @param ranges ascending and disjoint
   * @throws BAD_INDEX, TargetError: see `History.attempt`
   */
  async *scan(ranges: readonly KeyRange[], first: number, last = Infinity):
  AsyncGenerator<string[], void, undefined> {
    const shares = this.shares.filter((share) => share.last >= first && share.first <= last);
    const release = this.hold();
    try {
      const scans = shares.map((share) => started(this.scanShare(share, ranges)));
      await Promise.allSettled(scans);
      yield* merged(await Promise.all(scans));
    } finally {
      await release();
    }
  }

  private async *scanShare(share: Share, ranges: readonly KeyRange[]):
  AsyncGenerator<string[], void, undefined> {
    try {
      yield* scanShare(share, ranges);
    } catch (e) {
      this.tables.reportFailure(share.table, e);
      throw e;
    }
  }

  private contentsOf({ id }: ListedPart, lines: string[] = []): PartContents | null {
    const indexed = this.headers.get(id);
    if (indexed === undefined) return null;

    const { previous, size } = indexed;
    const header = { archive: this.store.archive, id, previous, ...decodeBase(indexed) };
    return { header, size, batches: () => [lines] };
  }

  /** If a clock was wrong, `selectHead` takes the volume's age from the root in the last part. */
  async storeForTimes(): Promise<PartStore> {
    const { store } = this;
    const last = store.parts.at(-1);
    if (last === undefined || hasOrderedTimes(store.parts)) return store;

    const { id, number } = last;
    const lines: string[] = [];
    for await (const records of this.scan([lineRange(ROOT_INO, number, number)], number, number)) {
      for (const { part, line } of records.map(parseLineRecord)) if (part === id) lines.push(line);
    }
    return store.withReader((part) =>
      Promise.resolve(this.contentsOf(part, part.id === id ? lines : [])));
  }
}
