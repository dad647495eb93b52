/**
 * The contents of a regular file that is created from the catalogue: offline for `rebuild`, read
 * from the containers for `restore`.
 *
 * Invariants
 *   - a file with data and without a record or a copy is refused, never created with zeros
 *   - `restore` checks the SHA-256 of every segment while the file has no name
 *   - holes stay holes
 */
import { createHash } from 'node:crypto';
import type { ArchiveFile } from '../../archive/file.js';
import type { Hole, Inode } from '../catalogue/line.js';
import { currentRecord, hasData } from '../catalogue/records.js';
import { storedRange } from '../container_repack.js';
import type { Copy } from '../ledger.js';
import type { FileRecord, Segment } from '../record.js';
import { encodeRecord, recordName, referenceName } from '../record.js';
import type { Target } from '../targets/target.js';
import { failureOf } from '../targets/target.js';
import { BLOCK_BYTES, roundUpToBlock } from '../volume.js';
import { ftruncate } from '../../env/os/tree_calls.js';
import { asScoutfsError } from '../../observe/errors.js';
import { Problem } from './report.js';

const CACHED_CONTAINERS = 1000;

/** The stored objects of a container. */
export type CopiesOf = (container: bigint) => Promise<readonly Copy[]>;

export function cached(copiesOf: CopiesOf): CopiesOf {
  const cache = new Map<bigint, ReturnType<CopiesOf>>();
  return (container) => {
    if (cache.size === CACHED_CONTAINERS) cache.clear();
    const copies = cache.get(container) ?? copiesOf(container);
    cache.set(container, copies);
    return copies;
  };
}

/** @returns null for a file without blocks, which is complete with its size */
async function requireRecord(file: ArchiveFile, inode: Inode): Promise<FileRecord | null> {
  const record = hasData(inode) ? currentRecord(inode) : null;
  if (hasData(inode) && (record === null || record.size > inode.size)) {
    throw new Problem('not_archived', `its ${inode.size} bytes had not been copied to a target`);
  }
  if (record === null && inode.size > 0n) await ftruncate(file.fd, Number(inode.size));
  return record;
}

const rangeOf = (copy: Copy, s: Segment): ReturnType<typeof storedRange> =>
  storedRange(copy.gaps, { offset: s.at, length: s.length });

async function copiesWith(copiesOf: CopiesOf, segment: Segment): Promise<Copy[]> {
  const copies = (await copiesOf(segment.container)).filter((c) => rangeOf(c, segment) !== null);
  if (copies.length > 0) return copies;
  throw new Problem('not_archived', `its data is no longer in container ${segment.container}`);
}

/** The holes of the line, and the ranges outside all segments. Whole blocks. */
function* holesOf(inode: Inode, record: FileRecord): Generator<Hole> {
  yield* inode.holes;
  let at = 0;
  const end = { offset: roundUpToBlock(Number(inode.size)), length: 0 };
  for (const { offset, length } of [...record.segments, end]) {
    const start = offset - offset % BLOCK_BYTES;
    if (start > at) yield [BigInt(at), BigInt(start - at)];
    at = roundUpToBlock(offset + length);
  }
}

/** Makes an empty file a released one, with its references and record. */
export async function fillOffline(file: ArchiveFile, inode: Inode, copiesOf: CopiesOf):
Promise<void> {
  const record = await requireRecord(file, inode);
  if (record === null) return;
  for (const segment of record.segments) await copiesWith(copiesOf, segment);
  const dataVersion = inode.version;
  await file.setAttributes({ dataVersion, size: inode.size, offline: true });
  for (const [offset, length] of holesOf(inode, record)) {
    await file.punchOffline({ offset, length, dataVersion });
  }
  for (const { container, length } of record.segments) {
    await file.setXattr(referenceName(container), String(length));
  }
  const { dataSeq } = await file.stat();
  await file.setXattr(recordName(record), encodeRecord({ ...record, dataSeq }));
}

const ZEROS = Buffer.alloc(BLOCK_BYTES);

/** Writes a sparse file without its blocks of zeros. */
async function writeSparse(file: ArchiveFile, bytes: Uint8Array, offset: number): Promise<void> {
  let start = 0;
  for (let at = 0; at < bytes.length;) {
    const end = Math.min(bytes.length, at + BLOCK_BYTES - (offset + at) % BLOCK_BYTES);
    if (ZEROS.subarray(0, end - at).equals(bytes.subarray(at, end))) {
      if (at > start) await file.write(bytes.subarray(start, at), offset + start);
      start = end;
    }
    at = end;
  }
  if (start < bytes.length) await file.write(bytes.subarray(start), offset + start);
}

/** @returns null on success, else the reason; the file then ends before the segment again */
async function readSegment(file: ArchiveFile, inode: Inode, segment: Segment, copy: Copy,
  target: Target): Promise<Problem | null> {
  const hash = createHash('sha256');
  let problem: Problem;
  try {
    let offset = segment.offset;
    for await (const bytes of target.get(copy.key, rangeOf(copy, segment) ?? undefined)) {
      hash.update(bytes);
      await (inode.holes.length > 0 ? writeSparse(file, bytes, offset) : file.write(bytes, offset));
      offset += bytes.length;
    }
    if (hash.digest('hex') === segment.sha256) return null;
    problem = new Problem('failed', `target ${target.name}: ${copy.key}: SHA-256 mismatch`);
  } catch (e) {
    if (failureOf(e) === null) throw e;
    problem = new Problem(failureOf(e) === 'cold' ? 'cold' : 'failed', asScoutfsError(e).message);
  }
  await ftruncate(file.fd, segment.offset);
  return problem;
}

export interface Sources {
  copiesOf: CopiesOf;
  /** In the order in which they are tried. */
  targets: readonly Target[];
  /** Keys for which a thaw was requested. */
  thawed: Set<string>;
  warn(message: string): void;
}

/** @returns false if the only readable copy is cold; it is then being thawed */
async function restoreSegment(file: ArchiveFile, inode: Inode, segment: Segment, s: Sources):
Promise<boolean> {
  const copies = await copiesWith(s.copiesOf, segment);
  const candidates = s.targets.flatMap((target) =>
    copies.filter((copy) => copy.target === target.name).map((copy) => ({ copy, target })))
    .sort((a, b) => Number(a.copy.bad !== null) - Number(b.copy.bad !== null));
  const reasons: string[] = [];
  let cold: (typeof candidates)[number] | undefined;
  for (const candidate of candidates) {
    const problem = await readSegment(file, inode, segment, candidate.copy, candidate.target);
    if (problem === null) {
      for (const reason of reasons) s.warn(`${reason}; used another copy`);
      return true;
    }
    if (problem.kind === 'cold') cold ??= candidate;
    else reasons.push(problem.message);
  }
  if (cold === undefined) {
    throw new Problem('failed', `no readable copy: ${reasons.join('; ')
      || `the policy lacks target ${copies.map((copy) => copy.target).join(' or ')}`}`);
  }
  if (!s.thawed.has(cold.copy.key)) await cold.target.thaw(cold.copy.key);
  s.thawed.add(cold.copy.key);
  return false;
}

/** Writes the archived contents into an empty file. */
export async function fillOnline(file: ArchiveFile, inode: Inode, sources: Sources):
Promise<void> {
  const record = await requireRecord(file, inode);
  if (record === null) return;
  let isWarm = true;
  for (const segment of record.segments) {
    if (!await restoreSegment(file, inode, segment, sources)) isWarm = false;
  }
  if (!isWarm) {
    throw new Problem('cold', 'requested from cold storage; run the same command again later');
  }
  await ftruncate(file.fd, Number(inode.size));
}
