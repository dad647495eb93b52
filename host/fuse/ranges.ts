/**
 * Sets of byte ranges as short sorted lists, for the bookkeeping of page invalidation.
 *
 * Ranges are page-aligned with an exclusive end; Infinity means EOF. No function modifies its
 * arguments.
 */
import type { BytePos } from '../core/bytepos.js';
import { PAGE_BYTES } from '../env/arch.js';

/** A double represents every multiple of the page size up to 2^63 exactly. */
export interface Range {
  start: number;
  end: number;
}

/** A shared empty list, which saves memory when there are many nodes. */
export const NONE: readonly never[] = [];
export const WHOLE_FILE: Range = { start: 0, end: Infinity };

export { PAGE_BYTES };

/** The position of `offset` within its page. A page may hold several file blocks. */
export function offsetInPage(offset: BytePos): number {
  return typeof offset === 'number' ? offset % PAGE_BYTES : Number(offset % BigInt(PAGE_BYTES));
}

/** Exact up to 2^63, because it is a multiple of the page size. */
function pageStart(offset: BytePos): number {
  return typeof offset === 'number' ? offset - offsetInPage(offset)
    : Number(offset - BigInt(offsetInPage(offset)));
}

/** The pages that a byte range touches. */
export function pagesOf(offset: BytePos, lenBytes: number): Range {
  const start = pageStart(offset);
  const pages = Math.ceil((offsetInPage(offset) + lenBytes) / PAGE_BYTES);
  return { start, end: start + pages * PAGE_BYTES };
}

/** The byte range itself, not page-aligned. Offsets above 2^53 are rounded. */
export function bytesOf(offset: BytePos, lenBytes: number): Range {
  return { start: Number(offset), end: Number(offset) + lenBytes };
}

/** The pages that a byte range covers completely; `end` <= `start` if there are none. */
export function wholePagesOf(offset: BytePos, lenBytes: number): Range {
  const start = pageStart(offset);
  const from = offsetInPage(offset);
  return { start: start + Math.ceil(from / PAGE_BYTES) * PAGE_BYTES,
    end: start + Math.floor((from + lenBytes) / PAGE_BYTES) * PAGE_BYTES };
}

/** The pages that ranges of blocks cover completely. */
export function innerPages(list: readonly Range[]): Range[] {
  return merge(list).map(({ start, end }) => ({
    start: Math.ceil(start / PAGE_BYTES) * PAGE_BYTES,
    end: Math.floor(end / PAGE_BYTES) * PAGE_BYTES,
  })).filter(({ start, end }) => start < end);
}

export function overlaps(list: readonly Range[], r: Range): boolean {
  return list.some((x) => touches(x, r));
}

export function touches(a: Range, b: Range): boolean {
  return a.start < b.end && b.start < a.end;
}

/** Adds a range. If the list would exceed `maxNr` ranges, merges across the smallest gap. */
export function add(list: readonly Range[], r: Range, maxNr: number): readonly Range[] {
  if (list.some((x) => x.start <= r.start && r.end <= x.end)) return list;
  return limited(merge([...list, r]), maxNr);
}

/** Removes a range. If the list is full, first merges across the smallest gap. */
export function remove(list: readonly Range[], r: Range, maxNr: number): readonly Range[] {
  if (!overlaps(list, r)) return list;

  const left: Range[] = [];
  for (const x of limited(list, maxNr - 1)) {
    if (!touches(x, r)) {
      left.push(x);
      continue;
    }
    if (x.start < r.start) left.push({ start: x.start, end: r.start });
    if (x.end > r.end) left.push({ start: r.end, end: x.end });
  }
  return left;
}

/** Closes the smallest gap of a list that has more than `maxNr` ranges. */
function limited(list: readonly Range[], maxNr: number): readonly Range[] {
  if (list.length <= maxNr) return list;

  const gapAfter = (i: number): number => (list[i + 1]?.start ?? Infinity) - (list[i]?.end ?? 0);
  let at = 0;
  for (let i = 1; i < list.length - 1; i++) if (gapAfter(i) < gapAfter(at)) at = i;

  return list.toSpliced(at, 2, { start: list[at]?.start ?? 0, end: list[at + 1]?.end ?? Infinity });
}

/** The same bytes as sorted ranges that neither overlap nor adjoin. */
export function merge(list: readonly Range[]): Range[] {
  const sorted = [...list].sort((a, b) => a.start - b.start);
  const out: Range[] = [];
  for (const r of sorted) {
    const last = out.at(-1);
    if (last !== undefined && r.start <= last.end) last.end = Math.max(last.end, r.end);
    else out.push({ start: r.start, end: r.end });
  }
  return out;
}

/** The parts of `list` that are not in `holes`. */
export function subtract(list: readonly Range[], holes: readonly Range[]): Range[] {
  let left = merge(list);
  for (const hole of holes) {
    left = left.flatMap((r) => [
      { start: r.start, end: Math.min(r.end, hole.start) },
      { start: Math.max(r.start, hole.end), end: r.end },
    ].filter((x) => x.start < x.end));
  }
  return left;
}

/** The parts of `list` that lie in `r`. */
export function intersect(list: readonly Range[], r: Range): Range[] {
  return list.filter((x) => touches(x, r))
    .map((x) => ({ start: Math.max(x.start, r.start), end: Math.min(x.end, r.end) }));
}
