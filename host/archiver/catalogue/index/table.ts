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
 *   - without a cache, memory is bounded by one block per level and one range request
 *
 * Format: docs/reference/archive-format.md.
 */
import { createHash } from 'node:crypto';
import { gunzipSync, gzipSync } from 'node:zlib';
import type { Random } from '../../../env/random.js';
import type { Scratch, ScratchFile } from '../../../env/scratch.js';
import { ScoutfsError } from '../../../observe/errors.js';
import { mapAhead } from '../../../util/async.js';
import { lowerBound } from '../../../util/lower_bound.js';
import type { Range } from '../../targets/target.js';
import { LINE_BYTES_MAX } from '../line.js';
import { PART_PREFIX } from '../part.js';
import type { StoredBase } from '../part.js';
import type { BlockCache } from './block_cache.js';

/** A command target learns only from the key that an object must stay on disk. */
export const TABLE_PREFIX = `${PART_PREFIX}index1.`;
const BLOCK_CHARS = 32 << 10;
const BLOCK_TEXT_BYTES_MAX = 2 * LINE_BYTES_MAX;
const TRANSFER_BYTES = 1 << 20;
/** A reader with a cache often needs only the first records of a range. */
const CACHED_TRANSFER_BYTES = 256 << 10;
const PARALLEL_REQUESTS = 16;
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

/** The keys from `low` up to, but without, `high`. */
export type KeyRange = readonly [low: string, high: string];

/** The keys that begin with a prefix. */
export const prefixRange = (prefix: string): KeyRange => [prefix, `${prefix}\x7f`];

/** A block below an inner block, and the ranges that it may have keys of. */
interface Child extends Pointer {
  ranges: KeyRange[];
  /** If the cache has them. */
  records: readonly string[] | undefined;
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

function rangeOf(blocks: readonly Pointer[]): Range {
  const offset = blocks[0]?.offset ?? 0;
  return { offset, length: blocks.reduce((sum, { length }) => sum + length, 0) };
}

/** Reads adjacent blocks with one request. @throws BAD_INDEX, TargetError */
async function readVerified(source: Source, blocks: readonly Pointer[]): Promise<Buffer[]> {
  const range = rangeOf(blocks);
  const bytes = await source(range);
  return blocks.map(({ offset, length, hash }) => {
    const block = bytes.subarray(offset - range.offset, offset - range.offset + length);
    if (hashOf(block) !== hash) throw corrupt(`SHA-256 mismatch at offset ${offset}`);
    return block;
  });
}

/** The copies of a table. */
class Replicas {
  /** The source that has worked last. A target that is down takes long to fail. */
  private preferred = 0;

  constructor(readonly sources: readonly Source[], private readonly footer: Pointer,
    readonly cache?: BlockCache) {}

  /** Adjacent blocks, from the first source that has them intact. */
  async read(blocks: readonly Pointer[]): Promise<Buffer[]> {
    const { sources, preferred } = this;
    let failure: unknown = corrupt('wrong size');
    for (let tried = 0; tried < sources.length; tried++) {
      const i = (preferred + tried) % sources.length;
      try {
        const read = await this.readFrom(i, blocks);
        if (tried > 0) this.preferred = i;
        return read;
      } catch (e) {
        failure = e;
      }
    }
    throw failure;
  }

  private async readFrom(i: number, blocks: readonly Pointer[]): Promise<Buffer[]> {
    const { cache, footer } = this;
    const source = this.sources[i] as Source;
    if (cache === undefined) return readVerified(source, blocks);

    // No block lies behind the start of the footer.
    const table = { key: `${footer.hash} ${i}`, size: footer.offset, read: source };
    try {
      return await readVerified((range) => cache.read(table, range), blocks);
    } catch (e) {
      cache.forget(table, rangeOf(blocks));
      throw e;
    }
  }
}

function inflate(block: Buffer): string {
  try {
    return gunzipSync(block, { maxOutputLength: BLOCK_TEXT_BYTES_MAX }).toString();
  } catch {
    throw corrupt('a block is invalid or too large');
  }
}

const indexOf = (records: readonly string[], key: string): number =>
  lowerBound(records, (record) => record < key);

/** The blocks below an inner block that may have keys of the ranges, in order. */
function childrenOf(pointers: readonly string[], ranges: readonly KeyRange[], cache?: BlockCache):
Child[] {
  const children = new Map<number, Child>();
  for (const range of ranges) {
    const last = Math.min(indexOf(pointers, range[1]), pointers.length - 1);
    for (let i = indexOf(pointers, range[0]); i <= last; i++) {
      let child = children.get(i);
      if (child === undefined) {
        const pointer = pointerOf(pointers[i] as string);
        child = { ...pointer, ranges: [], records: cache?.recordsOf(pointer.hash) };
        children.set(i, child);
      }
      child.ranges.push(range);
    }
  }
  return [...children.values()];
}

/** Groups adjacent blocks that must be read. A cached block is a group of its own. */
function requestsOf(children: readonly Child[], bytesMax: number): Child[][] {
  const requests: Child[][] = [];
  for (const child of children) {
    const request = requests.at(-1) ?? [];
    const first = request[0];
    const last = request.at(-1);
    const isAdjacent = first !== undefined && last !== undefined &&
      last.offset + last.length === child.offset && child.offset - first.offset < bytesMax;
    if (isAdjacent && !first.records && !child.records) request.push(child);
    else requests.push([child]);
  }
  return requests;
}

export class Table {
  private constructor(readonly pointer: Pointer, private readonly footer: Footer,
    private readonly replicas: Replicas) {}

  /** @throws BAD_INDEX, TargetError */
  static async open(archive: string, pointer: Pointer, sources: readonly Source[]): Promise<Table> {
    const replicas = new Replicas(sources, pointer);
    const [block] = await replicas.read([pointer]);
    const footer = JSON.parse(inflate(block as Buffer)) as Footer;
    if (footer.archive !== archive) throw corrupt('it belongs to another archive');
    return new Table(pointer, footer, replicas);
  }

  /** The same table, read from other copies. */
  withSources(sources: readonly Source[]): Table {
    return new Table(this.pointer, this.footer, new Replicas(sources, this.pointer));
  }

  /** The same table, for many small scans. */
  withCache(cache: BlockCache): Table {
    const { pointer, footer, replicas } = this;
    return new Table(pointer, footer, new Replicas(replicas.sources, pointer, cache));
  }

  get parts(): readonly IndexedPart[] {
    return this.footer.parts;
  }

  get size(): number {
    return this.pointer.offset + this.pointer.length;
  }

  /**
   * The records in the ranges, in order, in batches that are never empty.
   * @param ranges ascending and disjoint
   * @throws BAD_INDEX, TargetError
   */
  scanRanges(ranges: readonly KeyRange[]): AsyncGenerator<string[], void, undefined> {
    return this.scanBlock(this.footer.root, this.footer.depth, ranges);
  }

  /** Reads every block. @throws BAD_INDEX, TargetError */
  async verify(check?: () => void): Promise<void> {
    for (const batches = this.scanRanges([prefixRange('')]); !(await batches.next()).done;) {
      check?.();
    }
  }

  /** The object as its first source has it, unverified. */
  async *bytes(): AsyncGenerator<Buffer, void, undefined> {
    for (let offset = 0; offset < this.size; offset += TRANSFER_BYTES) {
      const length = Math.min(TRANSFER_BYTES, this.size - offset);
      yield await (this.replicas.sources[0] as Source)({ offset, length });
    }
  }

  private async *scanBlock(records: readonly string[], depth: number, ranges: readonly KeyRange[]):
  AsyncGenerator<string[], void, undefined> {
    if (depth === 0) {
      const found = ranges.flatMap(([low, high]) =>
        records.slice(indexOf(records, low), indexOf(records, high)));
      if (found.length > 0) yield found;
      return;
    }

    const { cache } = this.replicas;
    const requests = requestsOf(childrenOf(records, ranges, cache),
      cache === undefined ? TRANSFER_BYTES : CACHED_TRANSFER_BYTES);
    // The caller of a single range may stop early, so reading ahead could be wasted.
    const parallel = cache !== undefined && ranges.length > 1 ? PARALLEL_REQUESTS : 1;
    const replies = mapAhead(requests, parallel, async (children) =>
      ({ children, blocks: children[0]?.records ? [] : await this.replicas.read(children) }));

    for await (const { children, blocks } of replies) {
      for (const [i, child] of children.entries()) {
        const below = child.records ?? this.decode(child, blocks[i] as Buffer);
        yield* this.scanBlock(below, depth - 1, child.ranges);
      }
    }
  }

  private decode({ hash }: Pointer, block: Buffer): string[] {
    const records = inflate(block).slice(0, -1).split('\n');
    this.replicas.cache?.keep(hash, records);
    return records;
  }
}

/** Writes a table into a scratch file, which lives as long as the writer. */
export class TableWriter implements AsyncDisposable {
  /** How many were added. */
  records = 0;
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
    this.records += records.length;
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
    await copy.verify(check);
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
