/**
 * Finds the files that need a container. Deleting a file removes its references, so a search for
 * the reference decides it and no list of deletions is needed.
 *
 * A search sees committed changes only. Before acting on an empty result, the caller reads the
 * ledger and then calls `State.settle`.
 */
import { DEFAULT_TUNING } from '../tuning.js';
import type { Row } from '../volume/row.js';
import { rowPages, withOpen } from '../volume/row_pages.js';
import type { Volume } from '../volume/volume.js';
import { REPAIR, containerOfInode } from './ledger.js';
import type { FileRecord, Segment } from './record.js';
import {
  RECORD_PARTS, TOTALS_ID, keptIn, lackingReferences, readRecords, recordFor, recordName, recordsIn,
  referenceName, setReferences,
} from './record.js';

export interface Member {
  ino: bigint;
  segment: Segment;
  /** The segment has the file's present contents, not those of an earlier record. */
  isCurrent: boolean;
  /** The data device does not have these bytes: the file is offline, or they are a kept copy. */
  isOnlyArchived: boolean;
}

export interface Members {
  files: Member[];
  /** Some inode with a reference cannot be opened or has lost its record. */
  isUncertain: boolean;
}

function addMembers(members: Members, row: Row, id: bigint): void {
  const { ino, stat } = row;
  const records = recordsIn(row);
  const current = recordFor(records, stat);
  if (current === null && stat.offlineBlocks > 0) members.isUncertain = true;

  const kept = records.some((record) => record !== current) ? keptIn(row) : [];
  for (const record of records) {
    const isCurrent = record === current;
    const isOnlyArchived = isCurrent ? stat.offlineBlocks > 0 : kept.includes(recordName(record));
    for (const segment of record.segments) {
      if (segment.container === id) members.files.push({ ino, segment, isCurrent, isOnlyArchived });
    }
  }
}

/** @throws when a record cannot be read: the container may then still be needed */
export async function membersOf(volume: Volume, id: bigint): Promise<Members> {
  const members: Members = { files: [], isUncertain: false };
  const inos = volume.search(referenceName(id));
  for await (const page of rowPages({ volume, tuning: DEFAULT_TUNING }, inos, RECORD_PARTS)) {
    for (const { row } of page) {
      if (row === null) members.isUncertain = true;
      else if (row.posix.type === 'file') addMembers(members, row, id);
    }
  }
  return members;
}

/** Sets the references of a file's current record again, if its row lacks one. */
export async function restoreReferences(volume: Volume, row: Row, seen: FileRecord): Promise<void> {
  if (lackingReferences([seen], row.names('hidden')).length === 0) return;

  await withOpen(volume, row.ino, async (file) => {
    const record = recordFor(await readRecords(file), await file.stat());
    if (record !== null) await setReferences(file, [record]);
  });
}

export function isNeeded(members: Members): boolean {
  return members.isUncertain || members.files.length > 0;
}

/** The IDs of the containers that files refer to. Up to 10 s old, so only a hint. */
export async function* referencedContainers(volume: Volume):
AsyncGenerator<bigint, void, undefined> {
  for await (const { id, count } of volume.totals(TOTALS_ID)) if (count > 0) yield id;
}

/** The IDs of the containers whose ledger has a searchable mark. */
export async function* markedContainers(volume: Volume, mark = REPAIR): AsyncGenerator<bigint> {
  for await (const ino of volume.search(mark)) {
    const id = await containerOfInode(volume, ino);
    if (id !== null) yield id;
  }
}
