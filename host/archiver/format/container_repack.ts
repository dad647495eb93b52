/**
 * Rewrites a container without its dead members.
 *
 * Records keep the offsets of the container as first written. A repacked copy has a list of gaps
 * in those same coordinates, and `storedRange` translates. Repacking walks the tar headers and
 * drops only whole members, so records need not know where a header begins, and the result is a
 * valid tar file. The checksum member is rewritten for the remaining members; it is last, so its
 * new size moves no offset.
 *
 * Invariants
 *   - gaps are sorted, do not touch each other, and number at most GAPS_MAX
 *   - the gaps of a repacked copy include the gaps of its source
 *   - no gap overlaps a live range, and every live range is the data of a member of the result
 *   - a source with the wrong SHA-256 makes the stream throw before it ends, so nothing is stored
 */
import type { StreamHash, UploadDigest } from '../../env/pipeline.js';
import { Pipeline, recycle } from '../../env/pipeline.js';
import { iteratorOf } from '../targets/chunks.js';
import type { Range } from '../targets/target.js';
import { ChunkJoiner, checksumLine, isChecksumsPath, trailer } from './container.js';
import { longestAscending } from './subsequence.js';
import { BLOCK, corruptTar, decodeHeader, decodeRecords, latin1, padded } from './tar.js';

/** Keeps the ledger's value below the 64 KiB limit of an xattr. */
export const GAPS_MAX = 2000;
/** Up to this many members with the same contents are each tried for each such segment. */
const DUPLICATES_MAX = 32;
/** Far above any real pax header; bounds the memory that a corrupt size field can claim. */
const HEADER_BYTES_MAX = 64 << 20;
/** Far above any real container. A small compressed object can hold millions of members. */
const MEMBERS_MAX = 100_000;
/** One request for headers. It takes about as long as a much smaller one. */
const WINDOW_BYTES = 1 << 20;

/** Bytes of the original container that a copy lacks. */
export type Gap = readonly [offset: number, length: number];

/** One stored form of a container. */
export interface StoredCopy {
  size: number;
  sha256: string;
  /** ascending */
  gaps: readonly Gap[];
  /** The number of members of the container as first written, if known. */
  members?: number | undefined;
  /** The `namesHash` of those members. */
  names?: string | undefined;
}

/** Where a range of the original container lies in a copy; null if a gap overlaps it. */
export function storedRange(gaps: readonly Gap[], { offset, length }: Range): Range | null {
  let removed = 0;
  for (const [start, bytes] of gaps) {
    if (start >= offset + length) break;
    if (start + bytes > offset) return null;
    removed += bytes;
  }
  return { offset: offset - removed, length };
}

/** The intervals between live ranges that may be dropped: those with a gap, then the largest. */
function deadRuns(live: readonly Range[], source: StoredCopy): { start: number; end: number }[] {
  const originalSize = source.gaps.reduce((sum, [, bytes]) => sum + bytes, source.size);
  const sorted = [...live, { offset: originalSize, length: 0 }].sort((a, b) => a.offset - b.offset);
  let start = 0;
  let gapNr = 0;
  return sorted.map(({ offset, length }) => {
    const run = { start, end: offset, weight: offset - start };
    for (; (source.gaps[gapNr]?.[0] ?? Infinity) < offset; gapNr++) run.weight = Number.MAX_VALUE;
    start = offset + padded(length);
    return run;
  }).sort((a, b) => b.weight - a.weight).slice(0, GAPS_MAX).sort((a, b) => a.start - b.start);
}

/** Reads exact amounts from a stream, and counts and hashes it. */
class Reader {
  size = 0;
  private rest: Uint8Array = new Uint8Array(0);

  constructor(private readonly chunks: AsyncIterator<Uint8Array>, readonly hash: StreamHash) {}

  async *take(length: number): AsyncGenerator<Uint8Array> {
    for (let left = length; left > 0;) {
      if (!await this.more()) throw corruptTar('unexpected EOF');
      const piece = this.rest.subarray(0, left);
      this.rest = this.rest.subarray(piece.length);
      left -= piece.length;
      yield piece;
    }
  }

  async read(length: number): Promise<Buffer> {
    const pieces = await Array.fromAsync(this.take(length));
    const bytes = Buffer.concat(pieces);
    pieces.forEach(recycle);
    return bytes;
  }

  async skipToEnd(): Promise<void> {
    for (; await this.more(); this.rest = new Uint8Array(0)) recycle(this.rest);
  }

  private async more(): Promise<boolean> {
    while (this.rest.length === 0) {
      const next = await this.chunks.next();
      if (next.done === true) return false;
      this.rest = next.value;
      this.size += next.value.length;
      this.hash.update(next.value);
      await this.hash.ready();
    }
    return true;
  }
}

interface Headers {
  bytes: Buffer;
  path: string;
  /** In decimal, from the comment; null if it has none. */
  ino: string | null;
  size: number;
  mtimeSec: number;
}

async function readHeaders(reader: Pick<Reader, 'read'>): Promise<Headers> {
  const first = await reader.read(BLOCK);
  const pax = decodeHeader(first);
  if (pax.type !== 'x' || pax.size > HEADER_BYTES_MAX) throw corruptTar('invalid pax header');
  const rest = await reader.read(padded(pax.size) + BLOCK);
  const records = decodeRecords(rest.subarray(0, pax.size));
  const header = decodeHeader(rest.subarray(-BLOCK));
  const size = Number(records.get('size') ?? header.size);
  if (!Number.isSafeInteger(size) || size < 0) throw corruptTar('invalid member size');
  return { bytes: Buffer.concat([first, rest]), path: records.get('path') ?? header.name, size,
    ino: /^\{"ino":"(\d+)"/.exec(records.get('comment') ?? '')?.[1] ?? null,
    mtimeSec: parseInt(records.get('mtime') ?? '', 10) || 0 };
}

/** Tracks the position in the original container, and the gaps of the new copy. */
class Position {
  offset = 0;
  readonly gaps: [number, number][] = [];
  private oldNr = 0;

  constructor(private readonly oldGaps: readonly Gap[]) {}

  drop(length: number): void {
    const last = this.gaps.at(-1);
    if (last !== undefined && last[0] + last[1] === this.offset) last[1] += length;
    else this.gaps.push([this.offset, length]);
    this.offset += length;
  }

  passOldGap(): void {
    const gap = this.oldGaps[this.oldNr];
    if (gap?.[0] !== this.offset) return;
    this.oldNr++;
    this.drop(gap[1]);
  }
}

/**
 * The chunks of a copy without the dead members. Use it as `result = yield* repack(...)` in the
 * source of a `put`.
 *
 * @param data the whole of `source`
 * @param live offset and length of every segment that a record still refers to
 * @throws BAD_CONTAINER if the source is corrupt or lacks a live range
 */
export async function* repack(data: AsyncIterable<Uint8Array>, source: StoredCopy,
  live: readonly Range[], pipeline = new Pipeline()):
AsyncGenerator<Uint8Array, StoredCopy & UploadDigest> {
  await using chunks = iteratorOf(data);
  const reader = new Reader(chunks, pipeline.hash(source.size));
  const out = new ChunkJoiner(pipeline, source.size);
  const runs = deadRuns(live, source);
  const unseen = new Set(live.map(({ offset, length }) => `${offset}+${length}`));
  const position = new Position(source.gaps);
  const keptNames = new Set<string>();
  let runNr = 0;
  let member: Headers;
  for (;;) {
    position.passOldGap();
    member = await readHeaders(reader);
    if (isChecksumsPath(member.path)) break;
    const length = member.bytes.length + padded(member.size);
    const isLive = unseen.delete(`${position.offset + member.bytes.length}+${member.size}`);
    while ((runs[runNr]?.end ?? Infinity) < position.offset + length) runNr++;
    const isDropped = !isLive && (runs[runNr]?.start ?? Infinity) <= position.offset;
    if (isDropped) {
      position.drop(length);
    } else {
      position.offset += length;
      keptNames.add(checksumLine('', member.path).replace(/^\\/, ''));
      yield* out.write(member.bytes);
    }
    for await (const piece of reader.take(padded(member.size))) {
      if (isDropped) recycle(piece);
      else yield* out.write(piece);
      await out.hash.ready();
    }
  }
  if (member.size > source.size) throw corruptTar('invalid member size');
  const lines = latin1(await reader.read(member.size)).split(/(?<=\n)/)
    .filter((line) => keptNames.has(line.replace(/^\\?[0-9a-f]{64}/, '')));
  await reader.skipToEnd();
  if (await reader.hash.digest() !== source.sha256) throw corruptTar('SHA-256 mismatch');
  if (unseen.size > 0) throw corruptTar(`no member at ${[...unseen][0]}`);
  const digest = yield* out.end(trailer(member.path, lines, member.mtimeSec));
  return { size: out.size, ...digest, gaps: position.gaps };
}

export interface FoundMember extends Pick<Headers, 'path' | 'ino'> {
  /** Of its data, in the container as first written. */
  at: number;
  length: number;
}

/** The members of a copy that have data. It skips the data of large ones. @throws BAD_CONTAINER */
export async function listMembers(source: StoredCopy, readRange: (range: Range) => Promise<Buffer>):
Promise<FoundMember[]> {
  let offset = 0;
  let ahead: Buffer = Buffer.alloc(0);
  const advance = (length: number): Buffer => {
    const bytes = ahead.subarray(0, length);
    ahead = ahead.subarray(length);
    offset += length;
    return bytes;
  };
  const read = async (length: number): Promise<Buffer> => {
    const left = source.size - offset;
    if (length > left) throw corruptTar('unexpected EOF');
    if (length > ahead.length) {
      ahead = await readRange({ offset, length: Math.min(left, Math.max(length, WINDOW_BYTES)) });
    }
    return advance(length);
  };

  const position = new Position(source.gaps);
  const members: FoundMember[] = [];
  for (;;) {
    position.passOldGap();
    const { bytes, path, ino, size } = await readHeaders({ read });
    if (isChecksumsPath(path)) return members;
    if (members.length === MEMBERS_MAX) throw corruptTar('too many members');
    if (size > 0) members.push({ at: position.offset + bytes.length, length: size, path, ino });
    position.offset += bytes.length + padded(size);
    advance(padded(size));
  }
}

/** What an object contains, for one that no ledger describes. */
export interface Scan {
  size: number;
  sha256: string;
  /** `start` is the offset of a member's headers, and `offset` that of its data. */
  members: (Range & Pick<Headers, 'path' | 'ino'> & { start: number; sha256: string })[];
  hashes: Set<string>;
  /** The offset of the checksum member. */
  end: number;
}

/** Reads a whole object and hashes each member. @throws BAD_CONTAINER */
export async function scanContainer(data: AsyncIterable<Uint8Array>, pipeline = new Pipeline()):
Promise<Scan> {
  await using chunks = iteratorOf(data);
  const reader = new Reader(chunks, pipeline.hash(Infinity));
  const members: Scan['members'] = [];
  for (let start = 0; ;) {
    const { bytes, path, ino, size: length } = await readHeaders(reader);
    if (isChecksumsPath(path)) {
      await reader.skipToEnd();
      return { size: reader.size, sha256: await reader.hash.digest(), members, end: start,
        hashes: new Set(members.map((member) => member.sha256)) };
    }
    if (members.length === MEMBERS_MAX) throw corruptTar('too many members');
    const hash = pipeline.hash(length);
    for await (const piece of reader.take(length)) {
      hash.update(piece);
      recycle(piece);
      await hash.ready();
    }
    await reader.read(padded(length) - length);
    members.push({ start, offset: start + bytes.length, length, path, ino,
      sha256: await hash.digest() });
    start += bytes.length + padded(length);
  }
}

/** The members that may be each segment, with the bytes that are then missing before them. */
function* matchesOf(scan: Scan, segments: readonly { at: number; sha256: string }[]):
Generator<Scan['members'][number] & { shift: number }> {
  const byHash = Map.groupBy(scan.members, (member) => member.sha256);
  const byOffset = new Map(scan.members.map((member) => [member.offset, member]));
  const sorted = segments.toSorted((a, b) => a.at - b.at);
  for (const [sha256, same] of Map.groupBy(sorted, (s) => s.sha256)) {
    const members = byHash.get(sha256) ?? [];
    for (const [i, { at }] of same.entries()) {
      // An unchanged object has it at the same offset, and a repacked one in the same order.
      const likely = members.length <= DUPLICATES_MAX ? members
        : new Set([byOffset.get(at), members[i], members.at(i - same.length)]);
      for (const member of likely) {
        if (member?.sha256 !== sha256 || member.offset > at) continue;
        yield { ...member, shift: at - member.offset };
      }
    }
  }
}

/**
 * Gaps under which the members of a scanned object lie where these segments expect them.
 * @returns `found`: the positions of the segments that the object has
 */
export function gapsOfScan(scan: Scan,
  segments: readonly { at: number; length: number; sha256: string }[]):
{ gaps: Gap[]; found: Set<number> } {
  // Files can have the same contents. Gaps only add up, so the true shifts never decrease.
  const matches =
    [...matchesOf(scan, segments)].sort((a, b) => a.offset - b.offset || b.shift - a.shift);
  const gaps: Gap[] = [];
  const found = new Set<number>();
  let removed = 0;
  for (const { start, offset, shift } of longestAscending(matches, (match) => match.shift)) {
    if (shift > removed) gaps.push([start + removed, shift - removed]);
    removed = shift;
    found.add(offset + shift);
  }
  const end = segments.reduce((max, { at, length }) => Math.max(max, at + padded(length)), 0);
  if (end > scan.end + removed) gaps.push([scan.end + removed, end - scan.end - removed]);
  return { gaps, found };
}
