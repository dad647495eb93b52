/**
 * The catalogue as one listing of the targets shows it: its times, their trees, and its records.
 *
 * The footers of the tables have the part headers, so the rules of `restore` for times and chains
 * (`catalogue/chain.ts`) run here without reading a part.
 *
 * Invariants
 *   - a listing never changes
 *   - a tree is given only if this listing has its whole chain, whatever the caches hold
 *   - the newest state does not go back in time because a target has become unreachable
 *   - a part with invalid lines counts as missing, because the index lacks those lines
 */
import { nowMs } from '../../observe/archive/stored.js';
import { ScoutfsError, assert, errnoError } from '../../observe/errors.js';
import type { Chain } from '../catalogue/chain.js';
import { readChain, selectHead } from '../catalogue/chain.js';
import type { Share } from '../catalogue/index/records.js';
import { parseLineRecord, scanShareRanges } from '../catalogue/index/records.js';
import type { IndexedPart, KeyRange } from '../catalogue/index/table.js';
import { ROOT_INO } from '../catalogue/line.js';
import { Lineage } from '../catalogue/lineage.js';
import type { PartContents, PartName } from '../catalogue/part.js';
import { decodeBase, nameOfId, numberOfId, timelineOf } from '../catalogue/part.js';
import type { ListedPart, PartStore } from '../catalogue/part_store.js';
import { hasOrderedTimes } from '../catalogue/part_times.js';
import { replay } from '../catalogue/replay.js';
import { inHistoryOrder } from '../catalogue/tips.js';
import type { Recovery } from '../restore/recovery.js';
import { merged } from '../spill/sorter.js';
import type { Shared } from './history_shared.js';
import type { Tables } from './history_tables.js';
import { interimParts, listedTimes, namesOf } from './times.js';
import type { Slots } from './times_slots.js';
import type { TreeCaches } from './tree.js';
import { Tree } from './tree.js';
import { lineRange } from './tree_records.js';

/** What outlasts a listing. */
export interface Lasting {
  tables: Tables;
  slots: Slots;
  caches: TreeCaches;
}

export interface ListingSource {
  recovery: Recovery;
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

/** In the order of the history, for the ids of parts from different listings. */
const isBefore = (a: string, b: string): boolean => timelineOf(a) + a < timelineOf(b) + b;

/** `merged` would wait for the first batch of each source in turn. */
async function started(batches: AsyncIterator<string[], void>):
Promise<AsyncIterator<string[], void>> {
  const first = [await batches.next()];
  return { next: async () => first.pop() ?? batches.next() };
}

export class Listing {
  /** Its targets are those of `store`. */
  readonly recovery: Recovery;
  /** Reading a part from it gives only the header, and costs no request. */
  readonly store: PartStore;
  /** Of the parts that are readable and valid, by id. */
  readonly headers = new Map<string, IndexedPart>();
  /** These three have all listed parts. `tree` fails for those without a complete chain. */
  readonly bySlot = new Map<number, ListedPart>();
  readonly byName = new Map<string, ListedPart>();
  readonly names: ReadonlyMap<string, string>;
  /** What `restore` selects without `--at`. With gaps, the newest parts are unreadable. */
  latest!: Pick<Chain, 'head' | 'gaps' | 'isFinal'>;
  /** The ids of `latest` and of its ancestors, back to a gap or a rebuild. */
  readonly unbroken = new Set<string>();
  /** The parts that the view lists, in the order of the history. Each has a tree. */
  times: readonly ListedPart[] = [];
  private readonly resources: readonly Shared[];
  private readonly shares: readonly BoundedShare[];
  private readonly slots = new Map<string, number>();
  /** The ids of the parts that have a tree, and the lowest position among them. */
  private readonly complete = new Set<string>();
  private completeFrom: number | null = null;
  /** The id of a part after `latest` that an earlier listing had on a target that is now down. */
  private outOfReach: string | null = null;

  private constructor({ recovery, store, shares, resources }: ListingSource,
    readonly lasting: Lasting, earlier: Listing | undefined) {
    this.recovery = recovery;
    this.resources = resources;
    this.store = store.withReader((part) => Promise.resolve(this.contentsOf(part)));
    this.shares = shares.map(withBounds);
    for (const { parts } of shares) {
      for (const [id, part] of parts) if (!part.flawed) this.headers.set(id, part);
    }

    const parts = inHistoryOrder(store.parts);
    this.names = namesOf(parts, earlier?.names);
    for (const part of parts) {
      const slot = earlier?.slots.get(part.id) ?? lasting.slots.claim(part);
      this.slots.set(part.id, slot);
      this.bySlot.set(slot, part);
      this.byName.set(this.names.get(part.id) as string, part);
    }
  }

  /** @throws NO_CATALOGUE */
  static async survey(source: ListingSource, lasting: Lasting, earlier?: Listing):
  Promise<Listing> {
    const listing = new Listing(source, lasting, earlier);
    await listing.findLatest(earlier);
    await listing.findTimes();
    return listing;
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

  /** Whether `tree` succeeds for a part. */
  hasTree(id: string): boolean {
    return this.complete.has(id);
  }

  /** Whether a part lacks its header because it is corrupt, and so will never be readable. */
  isCorrupt(id: string): boolean {
    return this.lasting.tables.isCorrupt(id);
  }

  /** The upper bits of the inode numbers in a part's tree (`times_slots.ts`). */
  slotOf({ id }: Pick<PartName, 'id'>, range = 0): number {
    const partSlot = this.slots.get(id);
    if (partSlot === undefined) throw this.unlisted();
    return this.lasting.slots.claimRange(id, { partSlot, range });
  }

  /** @throws ESTALE if the part has expired, EIO if an unreachable target may have it */
  partAt(slot: number): ListedPart {
    const part = this.bySlot.get(slot);
    if (part === undefined) throw this.unlisted();
    return part;
  }

  /**
   * The part that `--at` selects, or the newest one.
   * @throws ENOENT before the first part, and as `tree` does
   */
  async select(atMs?: number): Promise<ListedPart> {
    const { warn, effects: { clock } } = this.recovery;
    const { head, gaps } = atMs === undefined ? this.latest
      : await selectHead(await this.storeForTimes(), { atMs, nowMs: nowMs(clock), warn });
    if (this.outOfReach !== null && nameOfId(this.outOfReach).timeMs <= (atMs ?? Infinity)) {
      throw this.unlisted();
    }
    if (gaps.length > 0 || !this.hasTree(head.id)) throw this.incomplete(head, gaps.at(-1));
    return head;
  }

  /** @throws ESTALE if the time has expired, EIO if its chain is incomplete for another reason */
  async tree({ id }: Pick<PartName, 'id'>): Promise<Tree> {
    const head = this.store.find(id);
    if (head === undefined) throw this.unlisted();
    if (!this.hasTree(id)) throw this.incomplete(head);

    const { caches } = this.lasting;
    const ids = await caches.chains.getOrCompute(id, () => this.chainOf(id), ({ size }) => size);
    return new Tree(this, head, this.headers.get(id)?.base ?? 0, ids, caches);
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
      yield* scanShareRanges(share, ranges);
    } catch (e) {
      this.lasting.tables.reportFailure(share.table, e);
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
  private async storeForTimes(): Promise<PartStore> {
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

  private async findLatest(earlier: Listing | undefined): Promise<void> {
    const { head, gaps, isFinal } = await selectHead(this.store, { warn: this.recovery.warn });
    this.latest = { head, gaps, isFinal };

    const known = earlier?.outOfReach ?? earlier?.latest.head.id;
    if (known !== undefined && isBefore(head.id, known) && this.store.unreachable.length > 0) {
      this.outOfReach = known;
      if (!gaps.includes(known)) gaps.unshift(known);
    }

    let part = this.headers.get(head.id);
    while (part !== undefined) {
      this.unbroken.add(part.id);
      part = this.headers.get(part.previous ?? '');
    }
  }

  private async findTimes(): Promise<void> {
    const interim = interimParts(this.store.parts, this.headers);
    const regular: ListedPart[] = [];
    const parts =
      replay(Lineage.eachOnce(this.store), { order: 'oldestFirst', onUnreadable: 'skip' });
    for await (const { listed, contents: { header: { base, partial } }, gap } of parts) {
      if (base === null || partial === true || gap >= base) continue;

      this.complete.add(listed.id);
      this.completeFrom ??= listed.position;
      if (!interim.has(listed.id)) regular.push(listed);
    }
    this.times = listedTimes(regular, this.names, this.recovery.policy.keepMs ?? Infinity);
  }

  private async chainOf(headId: string): Promise<Set<string>> {
    const ids = new Set<string>();
    const chain = await readChain(this.store, { headId, warn: this.recovery.warn }, (part) => {
      ids.add(part.header.id);
      return Promise.resolve();
    });
    assert(chain.complete && chain.gaps.length === 0, 'a part with a tree has its whole chain');
    return ids;
  }

  private unlisted(): ScoutfsError {
    const { unreachable } = this.store;
    return unreachable.length > 0 ? errnoError('EIO', unreachable.join('; '))
      : errnoError('ESTALE', 'that time has expired');
  }

  /** The newest unreadable part of a chain. */
  private firstGapFrom(headId: string): string | undefined {
    const base = this.headers.get(headId)?.base ?? 0;
    for (let id: string | null = headId; id !== null && numberOfId(id) >= base;) {
      const header = this.headers.get(id);
      if (header === undefined) return id;
      id = header.previous;
    }
    return undefined;
  }

  /** Parts expire oldest first, but single ones stay for the last version of a file. */
  private incomplete({ id, number, position }: ListedPart, gap = this.firstGapFrom(id)):
  ScoutfsError {
    const base = this.headers.get(id)?.base ?? null;
    const mayHaveExpired = base !== null && position < (this.completeFrom ?? 0) &&
      this.store.parts.every((part) =>
        part.number < base || part.number > number || this.headers.has(part.id));
    if (mayHaveExpired) return this.unlisted();

    const cause = gap === undefined
      ? `the first scan of the volume had not finished at catalogue part ${number}: `
      : `catalogue part ${numberOfId(gap)} is missing or corrupt on all reachable targets: make `
        + 'all targets available, ';
    return errnoError('EIO',
      `${cause}choose another time, or use 'scoutfs archive restore --allow-gaps PATH'`);
  }
}
