/**
 * Names the files that discarded sync log records have changed.
 *
 * This only adds to the report, so it also reads pages with a wrong checksum. Each record is read
 * from its start to its first invalid entry; a search past that could take file data for entries.
 */
import { FS_ZONE, INODE_TYPE, LINK_BACKREF_TYPE } from '../../../core/format.js';
import { newBlock } from '../../../disk/block.js';
import { Entries, EntryKind } from '../../../disk/sync_log/entries.js';
import { BLOCK_PAGES } from '../../../disk/sync_log/location.js';
import type { SyncLogLocation } from '../../../disk/sync_log/location.js';
import { PAGE_BODY_BYTES, PAGE_BYTES, PAGE_HEADER_BYTES, pageHeader } from
  '../../../disk/sync_log/pages.js';
import { viewOf } from '../../../util/bytes.js';
import { itemProblem } from '../../check/items.js';
import { NO_INODE } from '../history.js';
import { inodeId, inodeOf } from '../inode.js';
import type { Plan } from '../plan.js';
import type { Trees } from '../trees.js';
import { VERSION_BYTES, firstOfId, idAt, isStored, linkOf, typeOfId, zoneOfId } from
  '../version.js';
import type { Id, Version } from '../version.js';
import { readPages } from './find.js';

/** Adds the last version of each inode and backref item in the records from `firstPage` on. */
export function readDiscarded({ meta, sb, memory }: Trees, location: SyncLogLocation,
  firstPage: number, items: Map<Id, Version>): void {
  const e = new Entries(new Uint8Array(location.pages * PAGE_BODY_BYTES));
  const [v, block] = [viewOf(e.bytes), newBlock('large')];
  const records: [start: number, lenBytes: number][] = [];
  for (let nr = 0; nr < location.pages; nr++) {
    if (nr % BLOCK_PAGES === 0) readPages(meta, location.blknos[nr / BLOCK_PAGES] ?? 0, block);
    const page = block.subarray(nr % BLOCK_PAGES * PAGE_BYTES).subarray(0, PAGE_BYTES);
    const h = pageHeader(location.id, page);
    if (h === null || nr < firstPage) continue;
    e.bytes.set(page.subarray(PAGE_HEADER_BYTES), nr * PAGE_BODY_BYTES);
    if (h.firstPage === nr) records.push([nr * PAGE_BODY_BYTES, h.recordBytes]);
  }
  const bounds = { transSeq: location.id.transSeq, totalDataBlocks: sb.totalDataBlocks };
  for (const [start, lenBytes] of records) {
    const end = Math.min(start + lenBytes, e.bytes.length);
    for (let at = start; e.problem(at, end, bounds) === null; at = e.next(at)) {
      if (e.kind(at) > EntryKind.forget) continue;
      const id = idAt(v, e.keyOffset(at));
      const value = e.kind(at) === EntryKind.item ? e.value(at).slice() : null;
      if (zoneOfId(id) !== FS_ZONE || ![INODE_TYPE, LINK_BACKREF_TYPE].includes(typeOfId(id))
          || itemProblem(v, e.keyOffset(at), value?.length ?? 0, !value, sb.fmtVers)) continue;
      if (!items.has(id)) memory.charge(2 * VERSION_BYTES, 'the sync logs');
      items.set(id, { id, seq: bounds.transSeq, value });
    }
  }
}

/** Reports the changed files as outdated if they exist, and otherwise as removed. */
export function reportDiscarded(plan: Plan, items: ReadonlyMap<Id, Version>): void {
  const { losses, edits } = plan;
  losses.add(NO_INODE, 'fsync');
  const ids = [...new Set([...items.keys()].map(firstOfId))].map(inodeId);
  const existing = new Set(Array.from(edits.within(ids.map((id) => [id, id])), ({ id }) => id));
  for (const item of items.values()) {
    const ino = firstOfId(item.id);
    if (existing.has(inodeId(ino))) {
      losses.add(ino, 'outdated');
    } else if (typeOfId(item.id) === INODE_TYPE) {
      if ((inodeOf(item)?.nlink ?? 0) > 0) losses.add(ino, 'removed');
    } else {
      const link = isStored(item) ? linkOf(item) : null;
      if (link === null) continue;
      losses.add(ino, 'removed');
      plan.noteName(link);
    }
  }
}
