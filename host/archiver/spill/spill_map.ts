/**
 * A map of values, as in `rows.ts`, that is read while it grows, in bounded memory.
 *
 * New entries are in a Map. When that is full it becomes a sorted table in scratch space, and
 * `FAN_IN` tables of one size are merged, so a lookup reads a logarithmic number of them. A Bloom
 * filter of fixed size answers most lookups of absent keys.
 *
 * Invariant: a key is set at most once.
 */
import { createHash } from 'node:crypto';
import { Gate } from '../../util/async.js';
import { decodeValue, encodeValue } from './rows.js';
import type { Spill } from './spill_table.js';
import { SpillTable } from './spill_table.js';

const FAN_IN = 4;
const HASH_CHARS = 32;
/** The size of the filter, as a multiple of `Spill.chars`. */
const FILTER_FACTOR = 8;

const hashOf = (key: string): string =>
  createHash('sha256').update(key).digest('hex').slice(0, HASH_CHARS);

function bitOf(hash: string, filter: Buffer): [byte: number, mask: number] {
  const n = parseInt(hash.slice(0, 8), 16);
  return [(n >>> 3) % filter.length, 1 << (n & 7)];
}

export class SpillMap<V> implements AsyncDisposable {
  private readonly recent = new Map<string, string>();
  private chars = 0;
  private filter: Buffer | null = null;
  /** The smallest tables come first. */
  private readonly levels: SpillTable[][] = [];
  /** No table is read while tables are written. */
  private readonly mutex = new Gate(1);

  constructor(private readonly spill: Spill) {}

  async get(key: string): Promise<V | undefined> {
    const { filter } = this;
    const text = this.recent.get(key) ?? (filter && await this.search(hashOf(key), filter));
    return text === null ? undefined : decodeValue(text) as V;
  }

  set(key: string, value: V): Promise<void> {
    return this.mutex.run(async () => {
      const text = encodeValue(value);
      this.recent.set(key, text);
      this.chars += HASH_CHARS + text.length;
      if (this.chars >= this.spill.chars) await this.flush();
    });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const table of this.levels.flat()) await table[Symbol.asyncDispose]();
  }

  private async search(hash: string, filter: Buffer): Promise<string | null> {
    const [byte, mask] = bitOf(hash, filter);
    return (filter.readUInt8(byte) & mask) === 0 ? null : await this.mutex.run(async () => {
      for (const table of this.levels.flat()) {
        const { value: text } = await table.scan(hash).next();
        if (text !== undefined) return text;
      }
      return null;
    });
  }

  /** Like a carry in addition, the new table takes in every full level from the first on. */
  private async flush(): Promise<void> {
    const filter = this.filter ??= Buffer.alloc(FILTER_FACTOR * this.spill.chars);
    let level = 0;
    while (this.levels[level]?.length === FAN_IN - 1) level++;
    const merged = this.levels.slice(0, level).flat();
    const table = await new SpillTable(this.spill).filledBy(async (lines) => {
      for (const [key, text] of this.recent) {
        const hash = hashOf(key);
        const [byte, mask] = bitOf(hash, filter);
        filter[byte] = filter.readUInt8(byte) | mask;
        await lines.add(hash + text);
      }
      for (const old of merged) for await (const line of old.scan('')) await lines.add(line);
    });
    for (const tables of this.levels.slice(0, level)) tables.length = 0;
    (this.levels[level] ??= []).push(table);
    this.recent.clear();
    this.chars = 0;
    for (const old of merged) await old[Symbol.asyncDispose]();
  }
}
