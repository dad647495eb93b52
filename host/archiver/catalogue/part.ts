/**
 * A part of the catalogue as it is stored: gzipped JSON lines.
 *
 *   key      n/NUMBER.TIME-RANDOM[.REPLICA].gz
 *   object   block (header line) | block (lines) ... | block (SHA-256 of all earlier blocks)
 *
 * After a recovery, TIME has 16 digits, and RANDOM begins with the name of the timeline
 * (`tips.ts`). A listing thus shows the timelines.
 *
 * A block is a gzip member that carries its own length in an extra field, as in BGZF. `zcat` reads
 * the whole object, and we can inflate one block at a time with a limit on its size.
 *
 * Invariants
 *   - no line is returned before the checksum of the whole object has been verified
 *   - the header names the archive and the part, so an object under the wrong key is rejected
 *   - a format that this release does not know is refused, never guessed at
 *
 * Format: docs/reference/archive-format.md.
 */
import { createHash } from 'node:crypto';
import { gunzipSync, gzipSync } from 'node:zlib';
import { ScoutfsError } from '../../observe/errors.js';
import type { Origin } from '../state/origin.js';
import { decodeOrigin } from '../state/origin.js';
import { LINE_BYTES_MAX } from './line.js';

export const PART_PREFIX = 'n/';
const PART_FORMAT = 1;
/** The writer closes a part near 32 MiB of text, so real parts are far smaller. */
export const PART_BYTES_MAX = 128 << 20;
const BLOCK_TEXT_BYTES = 1 << 20;
const GZIP_HEADER_BYTES = 10;
const CHUNK_BYTES_MIN = 16 << 10;
/** gzip magic, deflate, FEXTRA, no time, unknown OS; 8 bytes of extra data: "SC", length 4. */
export const BLOCK_HEADER = Buffer.from('1f8b08040000000000ff080053430400', 'hex');
const KEY = /^n\/((\d{12})\.(\d{1,16})-[0-9a-f]{16})(?:\.[0-9a-f]{8})?\.gz$/;
const TIMELINE = /^\d+\.0\d{15}-([0-9a-f]{10})/;
/** The timeline that `init` begins. Earlier releases also write all their recoveries in it. */
export const ORIGINAL = '0000000000';
const EPOCH_MAX = 0xffff;

/** The fields encoded in a part's key. Replicas that replace a corrupt object share its id. */
export interface PartName {
  /** `NUMBER.TIME-RANDOM`; ids sort by number, then time. */
  id: string;
  number: number;
  timeMs: number;
}

export interface PartHeader {
  archive: string;
  id: string;
  /** The id of the part that this one continues; null for the first part of a chain. */
  previous: string | null;
  /**
   * The number of the oldest part needed to read the namespace as of this one. Null while the
   * chain may lack a file that has a copy.
   */
  base: number | null;
  /** The first scan after `init` is incomplete, so the chain lacks some inodes without a copy. */
  partial?: true;
  /** Directories below which deletions may not be recorded yet (`lister.ts`). */
  deferred?: number[];
  /** Absent in the original timeline. */
  origin?: Origin;
  /** The id of the part that has the quota rules (`quota_record.ts`). */
  quota?: string;
}

/** Earlier releases ignore `partial`, and take every chain with a `base` for complete. */
export interface StoredBase {
  base: number | null;
  /** The oldest part that a partial chain needs. */
  partial?: number;
}

type Base = Pick<PartHeader, 'base' | 'partial'>;

export function encodeBase({ base, partial }: Base): StoredBase {
  return partial && base !== null ? { base: null, partial: base } : { base };
}

export function decodeBase({ base, partial }: StoredBase): Base {
  return partial === undefined ? { base } : { base: partial, partial: true };
}

/** Names sort by their epoch. @param random 3 bytes */
export function newTimelineId(epoch: number, random: Uint8Array): string {
  const digits = Math.min(epoch, EPOCH_MAX).toString(16).padStart(4, '0');
  return digits + Buffer.from(random).toString('hex');
}

export const epochOfTimeline = (timeline: string): number => parseInt(timeline.slice(0, 4), 16);

export const timelineOf = (id: string): string => TIMELINE.exec(id)?.[1] ?? ORIGINAL;

/** How the ids of the parts with this number begin. */
export const numberDigits = (number: number): string => String(number).padStart(12, '0');

/** @param random 8 bytes */
export function partId(number: number, timeMs: number, random: Uint8Array, timeline = ORIGINAL):
string {
  const prefix = timeline === ORIGINAL ? '' : timeline;
  const time = String(timeMs).padStart(prefix === '' ? 13 : 16, '0');
  const suffix = Buffer.from(random).toString('hex').slice(prefix.length);
  return `${numberDigits(number)}.${time}-${prefix}${suffix}`;
}

export function partKey(id: string, replica?: Uint8Array): string {
  const suffix = replica === undefined ? '' : `.${Buffer.from(replica).toString('hex')}`;
  return `${PART_PREFIX}${id}${suffix}.gz`;
}

/** Sorts between the keys of the parts before a number and those of the others. */
export function keysFrom(number: number): string {
  return PART_PREFIX + numberDigits(number);
}

/** Null if the key is not that of a part. */
export function parsePartKey(key: string): PartName | null {
  const [, id, number, timeMs] = KEY.exec(key) ?? [];
  return id === undefined ? null : { id, number: Number(number), timeMs: Number(timeMs) };
}

/** @param id a valid one */
export function nameOfId(id: string): PartName {
  return parsePartKey(partKey(id)) ?? { id, number: numberOfId(id), timeMs: 0 };
}

export const numberOfId = (id: string): number => parseInt(id, 10);

function block(text: string): Buffer {
  const deflated = gzipSync(text).subarray(GZIP_HEADER_BYTES);
  const out = Buffer.concat([BLOCK_HEADER, Buffer.alloc(4), deflated]);
  out.writeUInt32LE(out.length, BLOCK_HEADER.length);
  return out;
}

const checksumLine = (bytes: Uint8Array): string =>
  `{"sha256":"${createHash('sha256').update(bytes).digest('hex')}"}\n`;

/** Collects lines, compressed. The header is given last, when the part gets its number. */
export class PartBuilder {
  lines = 0;
  textBytes = 0;
  private readonly blocks: Buffer[] = [];
  private pending = '';

  add(line: string): void {
    this.lines++;
    this.textBytes += Buffer.byteLength(line) + 1;
    this.pending += `${line}\n`;
    if (this.pending.length >= BLOCK_TEXT_BYTES) this.flush();
  }

  finish(header: PartHeader & { quotaRules?: readonly string[] }): Buffer {
    this.flush();
    const fields = { catalogue: PART_FORMAT, ...header, partial: undefined, ...encodeBase(header) };
    const first = block(`${JSON.stringify(fields)}\n`);
    const body = Buffer.concat([first, ...this.blocks]);
    return Buffer.concat([body, block(checksumLine(body))]);
  }

  private flush(): void {
    if (this.pending !== '') this.blocks.push(block(this.pending));
    this.pending = '';
  }
}

function corrupt(why: string): ScoutfsError {
  return new ScoutfsError('BAD_CATALOGUE', 'EIO', { message: why });
}

function inflate(bytes: Buffer): string {
  try {
    // One chunk of the size in the gzip trailer saves a copy, and most of the allocations.
    const chunkSize = CHUNK_BYTES_MIN +
      Math.min(bytes.readUInt32LE(bytes.length - 4), 2 * BLOCK_TEXT_BYTES);
    const maxOutputLength = LINE_BYTES_MAX + 4 * BLOCK_TEXT_BYTES;
    return gunzipSync(bytes, { chunkSize, maxOutputLength }).toString();
  } catch {
    throw corrupt('a block is corrupt or too large');
  }
}

function* blocksOf(bytes: Buffer): Generator<Buffer> {
  const headerBytes = BLOCK_HEADER.length + 4;
  for (let rest = bytes; rest.length > 0;) {
    const length = rest.length < headerBytes ? 0 : rest.readUInt32LE(BLOCK_HEADER.length);
    if (length < headerBytes || length > rest.length ||
        !BLOCK_HEADER.equals(rest.subarray(0, BLOCK_HEADER.length))) {
      throw corrupt('truncated or not a catalogue part');
    }
    yield rest.subarray(0, length);
    rest = rest.subarray(length);
  }
}

function parseOrigin(value: unknown): Origin {
  try {
    return decodeOrigin(value, 'origin');
  } catch {
    throw corrupt('invalid header');
  }
}

function parseHeader(text: string, archive: string, id: string): PartHeader {
  let json: Record<string, unknown>;
  try {
    json = { ...JSON.parse(text) as object };
  } catch {
    throw corrupt('invalid header');
  }
  const { catalogue, previous, base, partial, deferred, origin, quota } = json;
  if (typeof catalogue === 'number' && catalogue > PART_FORMAT) {
    throw new ScoutfsError('CATALOGUE_FORMAT', 'EOPNOTSUPP',
      { message: `catalogue format ${catalogue} is not supported; upgrade scoutfs` });
  }
  if (json['archive'] !== archive || json['id'] !== id) throw corrupt('it is another part');
  const number = numberOfId(id);
  const isEarlierId = typeof previous === 'string' &&
    parsePartKey(partKey(previous))?.id === previous && numberOfId(previous) < number;
  const isBase = (value: unknown): value is number => typeof value === 'number' && value <= number;
  if (catalogue !== PART_FORMAT || !(previous === null || isEarlierId) ||
      !(base === null || isBase(base))) {
    throw corrupt('invalid header');
  }
  return { archive, id, previous, ...decodeBase({ base, ...isBase(partial) && { partial } }),
    ...Array.isArray(deferred) && { deferred: deferred.map(Number) },
    ...typeof quota === 'string' && { quota },
    ...origin !== undefined && { origin: parseOrigin(origin) } };
}

/** What readers use of a part. */
export interface PartContents {
  readonly header: PartHeader;
  /** Of its object. */
  readonly size: number;
  /** The inode lines, in batches. @throws BAD_CATALOGUE */
  batches(): Iterable<string[]>;
  /** Not validated. They can be large, so `header` does not keep them. */
  quotaRules?(): unknown;
}

/** A verified part. */
export class Part implements PartContents {
  readonly header: PartHeader;
  private readonly body: Buffer;

  /** @throws BAD_CATALOGUE if it is corrupt, CATALOGUE_FORMAT if a later release wrote it */
  constructor(readonly bytes: Buffer, archive: string, id: string) {
    let first: Buffer | undefined;
    let last: Buffer | undefined;
    for (last of blocksOf(bytes)) first ??= last;
    if (first === undefined || last === undefined ||
        inflate(last) !== checksumLine(bytes.subarray(0, -last.length))) {
      throw corrupt('SHA-256 mismatch');
    }
    this.header = parseHeader(inflate(first), archive, id);
    this.body = bytes.subarray(first.length, -last.length);
  }

  get size(): number {
    return this.bytes.length;
  }

  quotaRules(): unknown {
    const [first = this.bytes] = blocksOf(this.bytes);
    return (JSON.parse(inflate(first)) as { quotaRules?: unknown }).quotaRules;
  }

  *batches(): Generator<string[]> {
    for (const each of blocksOf(this.body)) {
      yield inflate(each).split('\n').filter((line) => line !== '');
    }
  }
}
