/**
 * The contents of a file that is created as released: offline, with the xattrs that locate its
 * data. `reader.ts` has the counterpart for online files.
 *
 * Invariants
 *   - references are set before the records that need them
 *   - only records of the file's own contents get its `data_seq`, so no other one is ever staged
 *   - holes stay holes
 */
import type { Hole, InodeLine } from '../catalogue/line.js';
import { currentRecord } from '../catalogue/records.js';
import type { FileRecord } from '../state/record.js';
import { CONFLICT, encodeRecord, recordName, referenceName } from '../state/record.js';
import { BLOCK_BYTES, roundUpToBlock } from '../volume/volume.js';
import type { TreeFile } from './tree.js';

export interface Contents {
  record: FileRecord;
  /** Earlier records whose containers must stay. */
  kept: FileRecord[];
  /** The value of the xattr `CONFLICT`. */
  conflict: Buffer | null;
}

/** The holes of the line, and the ranges outside all segments. Whole blocks. */
export function* holesOf(inode: InodeLine, record: FileRecord): Generator<Hole> {
  yield* inode.holes;
  let at = 0;
  const end = { offset: roundUpToBlock(Number(inode.size)), length: 0 };
  for (const { offset, length } of [...record.segments, end]) {
    const start = offset - offset % BLOCK_BYTES;
    if (start > at) yield [BigInt(at), BigInt(start - at)];
    at = roundUpToBlock(offset + length);
  }
}

export const hasHoles = (inode: InodeLine, record: FileRecord): boolean =>
  holesOf(inode, record).next().done !== true;

/** The manager's xattrs of a new file with this `data_seq`, in the order in which to set them. */
export function* recordXattrs({ record, kept, conflict }: Contents, dataSeq: bigint):
Generator<[name: string, value: Buffer]> {
  for (const each of [...kept, record]) {
    for (const { container, length } of each.segments) {
      yield [referenceName(container), Buffer.from(String(length))];
    }
    yield [recordName(each),
      encodeRecord({ ...each, dataSeq: each.version === record.version ? dataSeq : 0n })];
  }
  if (conflict !== null) yield [CONFLICT, conflict];
}

/** A record without segments needs no container, so the file stays copied. */
async function fillWithHole(file: TreeFile, inode: InodeLine): Promise<void> {
  if (inode.size === 0n) return;
  await file.truncate(inode.size);

  const record = currentRecord(inode);
  if (record?.segments.length !== 0) return;
  const { dataVersion: version, dataSeq } = await file.stat();
  const own = { ...record, version, dataSeq };
  await file.setXattr(recordName(own), encodeRecord(own));
}

/** Makes an empty file a released one. */
export async function fillOffline(file: TreeFile, inode: InodeLine, contents: Contents | null):
Promise<void> {
  if (contents === null) return fillWithHole(file, inode);

  const dataVersion = inode.version;
  await file.setAttributes({ dataVersion, size: inode.size, offline: true });
  for (const [offset, length] of holesOf(inode, contents.record)) {
    await file.punchOffline({ offset, length, dataVersion });
  }
  const { dataSeq } = await file.stat();
  for (const [name, value] of recordXattrs(contents, dataSeq)) await file.setXattr(name, value);
}
