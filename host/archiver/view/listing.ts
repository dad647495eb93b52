/**
 * The catalogue as one listing of the targets shows it: its times, their trees, and its records.
 *
 * Invariants
 *   - a listing never changes
 *   - a tree is given only if this listing has its whole chain, whatever the caches hold
 *   - the newest state does not go back in time because a target has become unreachable
 */
import { nowMs } from '../../observe/archive/stored.js';
import type { ScoutfsError } from '../../observe/errors.js';
import { assert, errnoError } from '../../observe/errors.js';
import type { Chain } from '../catalogue/chain.js';
import { readChain, selectHead } from '../catalogue/chain.js';
import type { ScannerSource } from '../catalogue/history/scanner.js';
import { Scanner } from '../catalogue/history/scanner.js';
import { Lineage } from '../catalogue/lineage.js';
import type { PartName } from '../catalogue/part.js';
import { nameOfId, numberOfId, timelineOf } from '../catalogue/part.js';
import type { ListedPart } from '../catalogue/part_store.js';
import { replay } from '../catalogue/replay.js';
import { inHistoryOrder } from '../catalogue/tips.js';
import type { Recovery } from '../restore/recovery.js';
import type { Tables } from '../catalogue/history/tables.js';
import { interimParts, listedTimes, namesOf } from './times.js';
import type { Slots } from './times_slots.js';
import type { TreeCaches } from '../catalogue/history/tree.js';
import { Tree } from '../catalogue/history/tree.js';

/** What outlasts a listing. */
export interface Lasting {
  tables: Tables;
  slots: Slots;
  caches: TreeCaches;
}

export interface ListingSource extends ScannerSource {
  recovery: Recovery;
}

/** In the order of the history, for the ids of parts from different listings. */
const isBefore = (a: string, b: string): boolean => timelineOf(a) + a < timelineOf(b) + b;

export class Listing extends Scanner {
  /** Its targets are those of `store`. */
  readonly recovery: Recovery;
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
  private readonly slots = new Map<string, number>();
  /** The ids of the parts that have a tree, and the lowest position among them. */
  private readonly complete = new Set<string>();
  private completeFrom: number | null = null;
  /** The id of a part after `latest` that an earlier listing had on a target that is now down. */
  private outOfReach: string | null = null;

  private constructor(source: ListingSource, readonly lasting: Lasting,
    earlier: Listing | undefined) {
    super(source, lasting.tables);
    this.recovery = source.recovery;

    const parts = inHistoryOrder(this.store.parts);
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
