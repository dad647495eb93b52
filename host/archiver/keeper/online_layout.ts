/**
 * Plans an object of an existing container from the files that are online.
 *
 * Records name a member by the offset of its data, so that offset must stay. The tar headers are
 * made again and end there. Whatever lies between them and the previous member becomes a gap, as
 * after a repack.
 *
 * Invariant: a gap overlaps the data of every member that the object lacks, including the members
 * of deleted files, whose offsets are unknown. Otherwise the copy would claim to have them.
 */
import { memberIn } from '../copy/copy.js';
import type { Member as Header } from '../format/container.js';
import type { Gap } from '../format/container_repack.js';
import { GAPS_MAX } from '../format/container_repack.js';
import { totalLength } from '../format/segments.js';
import { BLOCK, encodeHeaders, latin1, padded } from '../format/tar.js';
import type { Ledger } from '../state/ledger.js';
import type { Member } from '../state/members.js';
import type { Segment } from '../state/record.js';
import type { Context } from '../store/context.js';
import { VIEW_PARTS, inspectRow } from '../store/inspect.js';
import { isOnline } from '../store/thaw_ahead.js';
import type { Read } from '../volume/row_pages.js';
import { mapRows, withOpen } from '../volume/row_pages.js';
import { distinct } from './allotment.js';

const HEADER_BYTES_MIN = 3 * BLOCK;
const MEMBER_BYTES_MIN = HEADER_BYTES_MIN + BLOCK;
/** The checksum member and the end of the archive. */
const TRAILER_BYTES_MIN = MEMBER_BYTES_MIN + 2 * BLOCK;
/** Bounds memory. The remaining members go into another object. */
const HEADERS_BYTES_MAX = 64 << 20;
const PARTS = { ...VIEW_PARTS, visible: true, xattrs: () => true };

export interface Entry extends Pick<Member, 'ino' | 'segment'> {
  header: Header;
}

export interface Layout {
  entries: Entry[];
  gaps: Gap[];
  /** Some header had no room for all xattrs. */
  lacksXattrs: boolean;
}

const endOf = (s: Segment | undefined): number => (s === undefined ? 0 : s.at + padded(s.length));

async function entryOf(ctx: Context, { row, item: { ino, segment } }: Read<Member>):
Promise<Entry | null> {
  if (row === null) return null;
  const isReadable = row.stat.offlineBlocks === 0 || (row.stat.onlineBlocks > 0 &&
    await withOpen(ctx.volume, ino, (file) => isOnline(file, segment)) === true);
  const view = isReadable ? inspectRow(ctx, row) : null;
  if (view?.record?.segments.some((s) => s.container === segment.container) !== true) return null;

  const { record, paths } = view;
  const isWholeFile = segment.length === record.size;
  const header = memberIn(row, { ...segment,
    file: { ...record, ino, path: paths[0] as Buffer },
    ...!isWholeFile && { stored: totalLength(record.segments) } });
  return { ino, segment, header };
}

/** ACLs and security labels stay, because tar would otherwise grant more access. */
function fitted(header: Header, bytesMax: number): { header: Header; bytes: number } | null {
  const xattrs = header.xattrs?.filter(({ name }) => /^(?:system|security)\./.test(latin1(name)));
  for (const form of [header, { ...header, xattrs: xattrs ?? [] }]) {
    const bytes = encodeHeaders(form).length;
    if (bytes <= bytesMax) return { header: form, bytes };
  }
  return null;
}

/**
 * @param referenced all members that files refer to
 * @param wanted some of them, distinct and in order; those that are offline are left out
 */
export async function onlineLayout(ctx: Context, { copies }: Ledger, referenced: readonly Member[],
  wanted: readonly Member[]): Promise<Layout> {
  const known = distinct(referenced.map(({ segment }) => segment));
  const knowsAll = copies.some(({ members }) => members === known.length);
  const rooms = new Map(known.map(({ at }, i) => [at, at - endOf(known[i - 1])]));
  const layout: Layout = { entries: [], gaps: [], lacksXattrs: false };
  let [end, headerBytes] = [0, 0];
  for await (const entry of mapRows(ctx, wanted, PARTS, (read) => entryOf(ctx, read))) {
    if (entry === null) continue;
    const { at } = entry.segment;
    const room = rooms.get(at) ?? 0;
    const mayHideMember = !knowsAll && room >= MEMBER_BYTES_MIN + HEADER_BYTES_MIN;
    const fit = fitted(entry.header, mayHideMember ? HEADER_BYTES_MIN : room);
    if (fit === null) continue;
    if (at - fit.bytes > end) layout.gaps.push([end, at - fit.bytes - end]);
    layout.entries.push({ ...entry, header: fit.header });
    layout.lacksXattrs ||= fit.header !== entry.header;
    end = endOf(entry.segment);
    headerBytes += fit.bytes;
    if (layout.gaps.length === GAPS_MAX - 1 || headerBytes > HEADERS_BYTES_MAX) break;
  }
  const hasLast = end === endOf(known.at(-1)) && (knowsAll || copies.some(({ gaps, size }) =>
    gaps.length === 0 && size - end < MEMBER_BYTES_MIN + TRAILER_BYTES_MIN));
  const sizes = copies.map(({ gaps, size }) => gaps.reduce((sum, [, bytes]) => sum + bytes, size));
  if (!hasLast) layout.gaps.push([end, Math.max(endOf(known.at(-1)) + BLOCK, ...sizes) - end]);
  return layout;
}
