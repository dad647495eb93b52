/**
 * The listings of the targets' containers, for comparing them with the ledgers. Targets list in any
 * order, so a listing is sorted by ledger directory, and memory holds one directory of it.
 */
import type { Copy } from '../state/ledger.js';
import { containerOfKey, storedOf } from '../state/ledger.js';
import type { Stop } from '../stop.js';
import type { Target } from '../targets/target.js';
import type { Spill } from '../spill/spill_table.js';
import { SpillTable, directoryPrefix } from '../spill/spill_table.js';

/** The objects that are no containers count as those of the first directory. */
const directoryOf = (key: string): number => Number((containerOfKey(key) ?? 0n) & 0xffn);

export class Inventory implements AsyncDisposable {
  private readonly listings =
    new Map<string, { table: SpillTable; dirNr: number; sizes: Map<string, number> }>();

  constructor(private readonly spill: Spill) {}

  /** The names of the targets with a listing. */
  get targets(): string[] {
    return [...this.listings.keys()];
  }

  /** @throws TargetError */
  async list(target: Target, stop?: Stop): Promise<void> {
    const table = await new SpillTable(this.spill).filledBy(async (lines) => {
      for await (const { key, size } of target.list('c/')) {
        stop?.check();
        await lines.add(directoryPrefix(directoryOf(key)) + JSON.stringify([key, size]));
      }
    });
    this.listings.set(target.name, { table, dirNr: -1, sizes: new Map() });
  }

  /** By key. @returns undefined for a target without a listing */
  async sizesIn(target: string, dirNr: number): Promise<ReadonlyMap<string, number> | undefined> {
    const listing = this.listings.get(target);
    if (listing === undefined || listing.dirNr === dirNr) return listing?.sizes;
    const sizes = new Map<string, number>();
    for await (const line of listing.table.scan(directoryPrefix(dirNr))) {
      sizes.set(...JSON.parse(line) as [string, number]);
    }
    Object.assign(listing, { dirNr, sizes });
    return sizes;
  }

  /** Whether an object was listed with its size. Ask in the order of the ledger directories. */
  async has(copy: Copy): Promise<boolean | undefined> {
    const sizes = await this.sizesIn(copy.target, directoryOf(copy.key));
    return sizes && sizes.get(copy.key) === storedOf(copy).size;
  }

  async drop(target: string): Promise<void> {
    await this.listings.get(target)?.table[Symbol.asyncDispose]();
    this.listings.delete(target);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const target of this.targets) await this.drop(target);
  }
}
