/**
 * The files whose data this mount has refused to serve, because it differs from their record.
 *
 * The mount does not notice a `resolve`, so its list also has entries that are out of date.
 */
import { CONFLICT, decodeConflict, recordIds, recordName, recordToCheck }
  from '../../observe/archive/record.js';
import type { DataMismatch } from '../../observe/data_mismatches.js';
import { RELEASED } from '../../observe/data_mismatches.js';
import { MountedInode, isErrno } from './mounted_inode.js';
import type { Volume } from './volume.js';

export interface Mismatch extends DataMismatch {
  /** The file has a conflict that keeps this record. */
  isMarked: boolean;
}

/** @returns null if the file is gone, or no longer checked against that record */
export async function judgeMismatch(volume: Volume, entry: DataMismatch): Promise<Mismatch | null> {
  if (entry.record === RELEASED) return null;

  try {
    await using file = await volume.open(BigInt(entry.ino));
    if (file?.posix.type !== 'file' || file.posix.nlink === 0) return null;

    const { dataVersion } = await file.stat();
    const conflict = await file.getXattr(CONFLICT);
    const kept = conflict === null ? [] : decodeConflict(conflict).kept;
    const id = recordToCheck(recordIds(await file.hiddenXattrNames()), dataVersion, kept);
    if (id === undefined || recordName(id) !== entry.record) return null;
    return { ...entry, isMarked: kept.includes(entry.record) };
  } catch (e) {
    if (isErrno(e, 'ESTALE')) return null;
    // A file that is leased or unreadable must neither hide the others nor pass for resolved.
    if (isErrno(e, 'EAGAIN', 'EIO', 'EUCLEAN')) return { ...entry, isMarked: false };
    throw e;
  }
}

/** The entries of the mount that are not out of date. */
export async function currentMismatches(volume: Volume): Promise<Mismatch[]> {
  const current: Mismatch[] = [];
  for (const entry of await volume.dataMismatches()) {
    const mismatch = await judgeMismatch(volume, entry);
    if (mismatch !== null) current.push(mismatch);
  }
  return current;
}

/**
 * Has the mount check the data of an entry again, because `Inode.read` bypasses its checks. The
 * mount repeats its verdict for a minute after a mismatch. A partly offline file is not read.
 * @returns whether the mount no longer lists the file
 */
export async function recheckMismatch(volume: Volume, first: DataMismatch): Promise<boolean> {
  // An entry shows one unit at a time.
  const tried = new Set<number>();
  let entry: DataMismatch | undefined = first;
  while (entry !== undefined && !tried.has(entry.offset)) {
    tried.add(entry.offset);
    await readThroughChecks(volume, entry);
    entry = (await volume.dataMismatches()).find(({ ino }) => ino === first.ino);
  }
  return entry === undefined;
}

async function readThroughChecks(volume: Volume, { ino, offset }: DataMismatch): Promise<void> {
  try {
    await using file = await volume.open(BigInt(ino));
    if (file !== null && (await file.stat()).offlineBlocks === 0) {
      await file.dropCache();
      if (file instanceof MountedInode) {
        await file.with('scan', (open) => Array.fromAsync(open.read(offset, 1)));
      }
    }
  } catch (e) {
    if (!isErrno(e, 'ESTALE', 'EAGAIN', 'EIO')) throw e;
  }
}
