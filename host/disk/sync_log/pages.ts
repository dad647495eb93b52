/**
 * The pages of a sync log. A record fills whole pages, and each page identifies itself:
 *
 *   0     4       8      16          24    32         40     44      48       52     56
 *  ╒═════╤═══════╤══════╤═══════════╤═════╤══════════╤══════╤═══════╤════════╤══════╤══════╕
 *  │ crc │ magic │ fsid │ trans seq │ rid │ list seq │ page │ first │ length │ zero │ body │
 *  ╘═════╧═══════╧══════╧═══════════╧═════╧══════════╧══════╧═══════╧════════╧══════╧══════╛
 *
 * The header lies within one sector, so a torn page has either the old header or the new one.
 * Spec: sync-log.md 3.
 */
import { assert } from '../../observe/errors.js';
import { viewOf } from '../../util/bytes.js';
import { blockCrc } from '../block.js';

export const PAGE_BYTES = 4096;
export const PAGE_HEADER_BYTES = 56;
export const PAGE_BODY_BYTES = PAGE_BYTES - PAGE_HEADER_BYTES;
const MAGIC = 0x676f6c73;

/** Distinguishes the pages of one transaction's log from everything else on the device. */
export interface SyncLogId {
  readonly fsid: bigint;
  readonly rid: bigint;
  readonly transSeq: number;
  /** The random seq of the list block. Users cannot know it, so xattrs cannot imitate a page. */
  readonly listSeq: bigint;
}

export interface PageHeader {
  pageNr: number;
  /** The first page and the length of the page's record. */
  firstPage: number;
  recordBytes: number;
  reserved: number;
}

export function recordPages(recordBytes: number): number {
  return Math.ceil(recordBytes / PAGE_BODY_BYTES);
}

/** Encodes `entries` as the record that starts at `firstPage`. @returns the used part of `out` */
export function encodeRecord(id: SyncLogId, firstPage: number, entries: Uint8Array,
  out: Uint8Array): Uint8Array {
  const pages = recordPages(entries.length);
  assert(pages > 0 && pages * PAGE_BYTES <= out.length, 'a sync log record fits its buffer');
  for (let i = 0; i < pages; i++) {
    const page = out.subarray(i * PAGE_BYTES, (i + 1) * PAGE_BYTES);
    const body = entries.subarray(i * PAGE_BODY_BYTES, (i + 1) * PAGE_BODY_BYTES);
    const v = viewOf(page);
    v.setUint32(4, MAGIC, true);
    v.setBigUint64(8, id.fsid, true);
    v.setBigUint64(16, BigInt(id.transSeq), true);
    v.setBigUint64(24, id.rid, true);
    v.setBigUint64(32, id.listSeq, true);
    v.setUint32(40, firstPage + i, true);
    v.setUint32(44, firstPage, true);
    v.setUint32(48, entries.length, true);
    v.setUint32(52, 0, true);
    page.set(body, PAGE_HEADER_BYTES);
    page.fill(0, PAGE_HEADER_BYTES + body.length);
    v.setUint32(0, blockCrc(page), true);
  }
  return out.subarray(0, pages * PAGE_BYTES);
}

/** Does not verify the checksum. @returns null if the page does not belong to this log */
export function pageHeader(id: SyncLogId, page: Uint8Array): PageHeader | null {
  const v = viewOf(page);
  if (v.getUint32(4, true) !== MAGIC || v.getBigUint64(8, true) !== id.fsid ||
      v.getBigUint64(16, true) !== BigInt(id.transSeq) || v.getBigUint64(24, true) !== id.rid ||
      v.getBigUint64(32, true) !== id.listSeq) return null;
  return {
    pageNr: v.getUint32(40, true), firstPage: v.getUint32(44, true),
    recordBytes: v.getUint32(48, true), reserved: v.getUint32(52, true),
  };
}
