/**
 * One table of the catalogue's index: sorted text records in an immutable B-tree, which is read
 * with range requests.
 *
 *   key      n/index1.OFFSET.LENGTH.HASH.RANDOM        locates the footer
 *   object   block ... | footer                        each is a gzip member
 *   record   KEY <tab> VALUE                           keys are ASCII
 *   pointer  LAST-KEY <tab> OFFSET LENGTH HASH         the records of the inner blocks
 *
 * Invariants
 *   - no byte is used before its SHA-256 was compared with its pointer or with the key
 *   - memory is bounded by one block per level and one range request
 *
 * Format: docs/reference/archive-format.md.
 */
import { createHash } from 'node:crypto';
import { gunzipSync, gzipSync } from 'node:zlib';
import type { Random } from '../../../env/random.js';
import type { Scratch, ScratchFile } from '../../../env/scratch.js';
import { ScoutfsError } from '../../../observe/errors.js';
import { lowerBound } from '../../../util/lower_bound.js';
import type { Range } from '../../targets/target.js';
import { LINE_BYTES_MAX } from '../line.js';
import { PART_PREFIX } from '../part.js';
import type { StoredBase } from '../part.js';

/** A command target learns only from the key that an object must stay on disk. */
export const TABLE_PREFIX = `${PART_PREFIX}index1.`;
const BLOCK_CHARS = 32 << 10;
const BLOCK_TEXT_BYTES_MAX = 2 * LINE_BYTES_MAX;
const TRANSFER_BYTES = 1 << 20;
const HASH_DIGITS = 32;
const SALT_BYTES = 16;
const KEY_TAIL = /^(\d{1,15})\.(\d{1,9})\.([0-9a-f]{32})\.[0-9a-f]{8}$/;

export interface Pointer extends Range {
  hash: string;
}

/** A part whose lines a table has. */
export interface IndexedPart extends StoredBase {
  id: string;
  previous: string | null;
  deferred?: number[];
  /** Of its object. */
  size: number;
  lines: number;
  /** It has invalid lines, which the table lacks. */
  flawed: boolean;
}

interface Footer {
  archive: string;
  parts: IndexedPart[];
  /** The number of levels below `root`. */
  depth: number;
  root: string[];
  /** Random, so that the hash in the key cannot confirm a guess of an encrypted table. */
  salt?: string;
}

/** Reads from one copy of a table. */
export type Source = (range: Range) => Promise<Buffer>;

export function tableKey({ offset, length, hash }: Pointer, random: Uint8Array): string {
  return `${TABLE_PREFIX}${offset}.${length}.${hash}.${Buffer.from(random).toString('hex')}`;
}

/** The pointer to the footer; null if the key is not that of a table. */
export function parseTableKey(key: string): Pointer | null {
  if (!key.startsWith(TABLE_PREFIX)) return null;
  const [, offset, length, hash] = KEY_TAIL.exec(key.slice(TABLE_PREFIX.length)) ?? [];
  return hash === undefined ? null : { offset: Number(offset), length: Number(length), hash };
}

const hashOf = (bytes: Uint8Array): string =>
  createHash('sha256').update(bytes).digest('hex').slice(0, HASH_DIGITS);
const keyOf = (record: string): string => record.slice(0, record.indexOf('\t'));
const corrupt = (why: string): ScoutfsError =>
  new ScoutfsError('BAD_INDEX', 'EIO', { message: why });

function pointerOf(record: string): Pointer {
  const [offset, length, hash = ''] = record.slice(record.indexOf('\t') + 1).split(' ');
  return { offset: Number(offset), length: Number(length), hash };
}

/** Reads adjacent blocks with one request, from the first source that has them intact. */
async function readBlocks(sources: readonly Source[], blocks: readonly Pointer[]):
Promise<Buffer[]> {
  const start = blocks[0]?.offset ?? 0;
  const range = { offset: start, length: blocks.reduce((sum, { length }) => sum + length, 0) };
  let failure: unknown = corrupt('wrong size');
  for (const source of sources) {
    try {
      const bytes = await source(range);
      return blocks.map(({ offset, length, hash }) => {
        const block = bytes.subarray(offset - start, offset - start + length);
        if (hashOf(block) !== hash) throw corrupt(`SHA-256 mismatch at offset ${offset}`);
        return block;
      });
    } catch (e) {
      failure = e;
    }
  }
  throw failure;
}

function inflate(block: Buffer): string {
  try {
    return gunzipSync(block, { maxOutputLength: BLOCK_TEXT_BYTES_MAX }).toString();
  } catch {
    throw corrupt('a block is invalid or too large');
  }
}

/** Whether a prefix matches any key from `low` to `high`. */
function overlaps(prefixes: readonly string[], low: string, high: string): boolean {
  const last = prefixes[lowerBound(prefixes, (prefix) => prefix <= high) - 1];
  return last !== undefined && (last >= low || low.startsWith(last));
}

export class Table {
  private constructor(readonly pointer: Pointer, private readonly footer: Footer,
    private readonly sources: readonly Source[]) {}

  /** @throws BAD_INDEX, TargetError */
  static async open(archive: string, pointer: Pointer, sources: readonly Source[]): Promise<Table> {
    const [block] = await readBlocks(sources, [pointer]);
    const footer = JSON.parse(inflate(block as Buffer)) as Footer;
    if (footer.archive !== archive) throw corrupt('it belongs to another archive');
    return new Table(pointer, footer, sources);
  }

  /** The same table, read from other copies. */
  withSources(sources: readonly Source[]): Table {
    return new Table(this.pointer, this.footer, sources);
  }

  get parts(): readonly IndexedPart[] {
    return this.footer.parts;
  }

  get size(): number {
    return this.pointer.offset + this.pointer.length;
  }

  /**
   * The records that begin with one of the prefixes, in order, in batches that are never empty.
   * @param prefixes sorted; none begins with another
   * @throws BAD_INDEX, TargetError
   */
  scan(prefixes: readonly string[] = ['']): AsyncGenerator<string[], void, undefined> {
    return this.descend(this.footer.root, this.footer.depth, '', prefixes);
  }

  /** Reads every block. @throws BAD_INDEX, TargetError */
  async verify(): Promise<void> {
    for (const batches = this.scan(); (await batches.next()).done !== true;);
  }

  /** The object as its first source has it, unverified. */
  async *bytes(): AsyncGenerator<Buffer, void, undefined> {
    for (let offset = 0; offset < this.size; offset += TRANSFER_BYTES) {
      const length = Math.min(TRANSFER_BYTES, this.size - offset);
      yield await (this.sources[0] as Source)({ offset, length });
    }
  }

  /** @param low no key of `records` is lower */
  private async *descend(records: readonly string[], depth: number, low: string,
    prefixes: readonly string[]): AsyncGenerator<string[], void, undefined> {
    if (depth === 0) {
      const found = records.filter((record) => overlaps(prefixes, record, record));
      if (found.length > 0) yield found;
      return;
    }
    const requests: (Pointer & { low: string })[][] = [];
    for (const [i, record] of records.entries()) {
      const child = { ...pointerOf(record), low: i === 0 ? low : keyOf(records[i - 1] as string) };
      if (!overlaps(prefixes, child.low, keyOf(record))) continue;
      const request = requests.at(-1) ?? [];
      const [first, last] = [request[0], request.at(-1)];
      const isAdjacent = first !== undefined && last !== undefined &&
        last.offset + last.length === child.offset && child.offset - first.offset < TRANSFER_BYTES;
      if (isAdjacent) request.push(child);
      else requests.push([child]);
    }
    for (const request of requests) {
      for (const [i, block] of (await readBlocks(this.sources, request)).entries()) {
        yield* this.descend(inflate(block).slice(0, -1).split('\n'), depth - 1,
          request[i]?.low ?? '', prefixes);
      }
    }
  }
}

/** Writes a table into a scratch file, which lives as long as the writer. */
export class TableWriter implements AsyncDisposable {
  /** The records that are not yet in a block; the leaves first. */
  private readonly levels: { records: string[]; chars: number }[] = [];
  private file: ScratchFile | null = null;
  private unwritten: Buffer[] = [];
  private size = 0;

  /** @param random salts the table; required if it goes to a target */
  constructor(private readonly scratch: Scratch, private readonly blockChars = BLOCK_CHARS,
    private readonly random?: Random) {}

  /** @param records ascending, also across calls */
  async add(records: readonly string[]): Promise<void> {
    for (const record of records) this.push(0, record);
    await this.flush();
  }

  async finish(archive: string, parts: IndexedPart[]): Promise<Table> {
    for (let level = 0; level < this.levels.length - 1; level++) this.closeBlock(level);
    const footer: Footer = { archive, parts, depth: Math.max(0, this.levels.length - 1),
      root: this.levels.at(-1)?.records ?? [],
      ...this.random && { salt: Buffer.from(this.random.bytes(SALT_BYTES)).toString('hex') } };
    const pointer = this.append(JSON.stringify(footer));
    await this.flush();
    const file = this.file as ScratchFile;
    return Table.open(archive, pointer, [({ offset, length }) => file.read(offset, length)]);
  }

  /** Instead of `add` and `finish`: downloads a table. @throws BAD_INDEX, TargetError */
  async copy(table: Table, check: () => void): Promise<Table> {
    const file = this.file ??= await this.scratch.create();
    for await (const chunk of table.bytes()) {
      check();
      await file.append(chunk);
    }
    const copy = table.withSources([({ offset, length }) => file.read(offset, length)]);
    await copy.verify();
    return copy;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.file?.close();
  }

  private push(level: number, record: string): void {
    const block = this.levels[level] ??= { records: [], chars: 0 };
    block.records.push(record);
    block.chars += record.length;
    // An inner block with one pointer would add levels without end.
    const isFull = block.chars >= this.blockChars && (level === 0 || block.records.length > 1);
    if (isFull) this.closeBlock(level);
  }

  private closeBlock(level: number): void {
    const records = this.levels[level]?.records ?? [];
    const last = records.at(-1);
    if (last === undefined) return;
    this.levels[level] = { records: [], chars: 0 };
    const { offset, length, hash } = this.append(`${records.join('\n')}\n`);
    // A slice of the record would keep its whole batch in memory.
    this.push(level + 1, Buffer.from(`${keyOf(last)}\t${offset} ${length} ${hash}`).toString());
  }

  private append(text: string): Pointer {
    const block = gzipSync(text, { level: 3 });
    const pointer = { offset: this.size, length: block.length, hash: hashOf(block) };
    this.unwritten.push(block);
    this.size += block.length;
    return pointer;
  }

  private async flush(): Promise<void> {
    if (this.unwritten.length === 0) return;
    this.file ??= await this.scratch.create();
    await this.file.append(Buffer.concat(this.unwritten));
    this.unwritten = [];
  }
}
