/**
 * A `SpillTable` of typed values, sorted by a tuple.
 *
 * A value consists of plain objects, arrays, Sets, primitives and Buffers. It is read as a copy.
 *
 * Invariants
 *   - those of `spill_table.ts`
 *   - rows with equal keys keep the order in which they were added
 */
import { assert } from '../../observe/errors.js';
import { sortable } from './sorter.js';
import type { Spill } from './spill_table.js';
import { SpillTable } from './spill_table.js';

/** An unsigned integer, or a string without spaces and control characters. */
export type KeyField = number | bigint | string;
type Prefix<Key> = Key extends [...infer Head, unknown] ? Key | Prefix<Head> : [];

/** Starts each string that stands for a value which JSON lacks. The next character is its type. */
const TAG = '\x7f';

function encodeField(field: KeyField): string {
  if (typeof field === 'string') {
    assert(!/[^!-\uffff]/.test(field), 'a key has no space or control character');
    return `${field} `;
  }

  assert(field >= 0, 'a key is not negative');
  return typeof field === 'number' ? sortable(field) : field.toString(16).padStart(16, '0');
}

/** Faster than a replacer and a reviver, which V8 calls from native code. */
function toJson(value: unknown): unknown {
  if (typeof value === 'string') return value.startsWith(TAG) ? `${TAG}s${value}` : value;
  if (typeof value === 'bigint') return `${TAG}i${value}`;
  if (typeof value === 'number' && !Number.isFinite(value)) return `${TAG}n${value}`;
  if (value === undefined) return `${TAG}u`;
  if (typeof value !== 'object' || value === null) return value;
  if (Buffer.isBuffer(value)) return `${TAG}b${value.toString('base64')}`;
  if (Array.isArray(value)) return value.map(toJson);
  if (value instanceof Set) return `${TAG}S${encodeValue([...value])}`;

  assert(Object.getPrototypeOf(value) === Object.prototype, 'a row has only plain objects');
  const fields: Record<string, unknown> = { ...value };
  for (const name in fields) fields[name] = toJson(fields[name]);
  return fields;
}

/** Changes objects in place. */
function fromJson(json: unknown): unknown {
  if (Array.isArray(json)) return json.map(fromJson);
  if (typeof json === 'object' && json !== null) {
    const fields = json as Record<string, unknown>;
    for (const name in fields) fields[name] = fromJson(fields[name]);
  }
  if (typeof json !== 'string' || !json.startsWith(TAG)) return json;

  const text = json.slice(2);
  switch (json[1]) {
    case 'i': return BigInt(text);
    case 'b': return Buffer.from(text, 'base64');
    case 'n': return Number(text);
    case 'S': return new Set(decodeValue(text) as unknown[]);
    case 's': return text;
    default: return undefined;
  }
}

/** One line of text, without a tab. */
export const encodeValue = (value: unknown): string => JSON.stringify(toJson(value));

export function decodeValue(text: string): unknown {
  const json: unknown = JSON.parse(text);
  return text.includes(TAG) ? fromJson(json) : json;
}

export class Rows<Key extends KeyField[], Value> implements AsyncDisposable {
  private readonly table: SpillTable;

  constructor(spill: Spill) {
    this.table = new SpillTable(spill);
  }

  get count(): number {
    return this.table.count;
  }

  /** @returns these rows; after an error of `fill` they are disposed of */
  async filledBy(fill: (rows: this) => Promise<void>): Promise<this> {
    await this.table.filledBy(() => fill(this));
    return this;
  }

  add(key: Key, value: Value): Promise<void> {
    const order = key.map(encodeField).join('') + sortable(this.count);
    return this.table.add(`${order}\t${encodeValue(value)}`);
  }

  /** @param prefix at most two integers, or a string of 39 characters; none for all rows */
  under(...prefix: Prefix<Key>): AsyncGenerator<Value, void, undefined> {
    return this.table.scanAs((prefix as KeyField[]).map(encodeField).join(''), this.parse);
  }

  /** All values in order, and then disposes of the rows. It needs no second file. */
  async *drain(): AsyncGenerator<Value, void, undefined> {
    for await (const line of this.table.drain()) yield this.parse(line);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.table[Symbol.asyncDispose]();
  }

  private readonly parse = (line: string): Value =>
    decodeValue(line.slice(line.indexOf('\t') + 1)) as Value;
}
