/**
 * The outcomes of comparing a source tree (`compare.ts`) or a manifest with the archive.
 */
import { pathText } from '../../../env/os/path_bytes.js';
import { ScoutfsError, asScoutfsError, errnoError } from '../../../observe/errors.js';
import { strerror } from '../../../observe/strerror.js';
import { BUSY_TEXT, isBusy } from '../../state/busy.js';
import type { FileRecord } from '../../state/record.js';
import { isFatal } from '../../stop.js';

const IN_VOLUME = 'ARCHIVE_SOURCE_IN_VOLUME';

/** docs/reference/archive-commands.md defines them. */
export type SourceOutcome =
  'same' | 'differs' | 'changed' | 'missing' | 'unarchived' | 'exempt' | 'unreadable';

export interface Result {
  outcome: SourceOutcome;
  reason?: string;
  /** Of a regular file that is `same`. An empty one has no record. */
  file?: { size: number; record: FileRecord | null };
  /** Of an entry that is `same` otherwise. */
  hasOtherOwnerOrMode?: boolean;
  /** Of a file that is `unreadable` only because its copy may not be downloaded. */
  needsRead?: boolean;
}

export interface SourceEntry extends Result {
  /** Relative to the source, or as in the manifest. */
  path: Buffer;
  /** In the volume; 0 if it has no such name. */
  ino: bigint;
}

export const changed = (reason: string): Result => ({ outcome: 'changed', reason });
export const unarchived = (reason: string): Result => ({ outcome: 'unarchived', reason });

export const SAME: Result = { outcome: 'same' };
export const MISSING: Result = { outcome: 'missing' };
export const OTHER_TYPE = changed('it has another type');
export const CHANGED_IN_SOURCE = changed('it changed in the source during the comparison');
export const CHANGED_IN_VOLUME = changed('it changed in the volume during the comparison');

const endsComparison = (e: unknown): boolean => isFatal(e) || asScoutfsError(e).code === IN_VOLUME;

export function sourceInVolume(path: Buffer): ScoutfsError {
  return new ScoutfsError(IN_VOLUME, 'EINVAL', { message:
    `'${pathText(path)}' of the source is in the volume itself; give the tree that was copied` });
}

/** Node's message would name a descriptor in procfs. */
export function sourceError(e: unknown): never {
  if (endsComparison(e)) throw e;
  throw errnoError('EIO', `cannot read the source: ${strerror(asScoutfsError(e).errno)}`);
}

/** @throws an error that affects all entries */
export function unreadable(e: unknown): Result {
  if (endsComparison(e)) throw e;
  return { outcome: 'unreadable', reason: isBusy(e) ? BUSY_TEXT : asScoutfsError(e).message };
}
