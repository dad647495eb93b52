/**
 * When each file without a copy was first changed. An inode has only the time of its last change,
 * by which a file that never rests always looks new. The files themselves are not marked.
 *
 *   changes: arc.changed.GROUP   {"INDEX":[since,"VERSION",interrupted,PATH]} for 256 inode numbers
 *
 * Invariant: an entry counts only while VERSION is that of the file's latest record, so a copy
 * by any process ends it. A lost entry only delays a copy.
 */
import { encodeJson } from '../../observe/archive/stored.js';
import { nullIfCode } from '../expected_errors.js';
import { unlessFatal } from '../stop.js';
import type { InodeStat, PosixStat, Volume } from '../volume/volume.js';
import { getJson } from '../volume/volume.js';
import { CHANGES_FILE, openJournalToWrite } from './journal_file.js';
import type { FileRecord } from './record.js';
import { ON_CHANGES } from './xattrs.js';

const PREFIX = ON_CHANGES.changed.xattr;
const GROUP_INODES = 256n;
/** Paths are left out of a group beyond this, so that it fits into an xattr. */
const PATHS_BYTES_MAX = 48_000;
/** A change appears in the meta index only after its commit. */
const COMMIT_LAG_MS = 30_000;

export interface FirstChange {
  sinceMs: number;
  /** Of the file's latest record; empty if it has none. */
  version: string;
  /** A copy has failed because the file changed. */
  isInterrupted: boolean;
  /** With one character per byte. A file that is saved by rename passes its entry on by this. */
  path?: string | undefined;
}

export type FirstChanges = Map<bigint, FirstChange>;

/** A group is named by its first inode number. */
export const groupStart = (ino: bigint): bigint => ino - ino % GROUP_INODES;

/**
 * The stored entry if it still counts, or else a new one.
 * @param watchedMs the changes up to this time have their entries
 */
export function firstChangeOf(
  { posix, stat, records: [latest] }: { posix: PosixStat; stat: InodeStat; records: FileRecord[] },
  stored: FirstChange | undefined, watchedMs: number): FirstChange {
  const version = String(latest?.version ?? '');
  if (stored?.version === version) return stored;
  const createdMs = Number(stat.crtimeNs / 1_000_000n);
  const isNew = latest === undefined && createdMs >= watchedMs - COMMIT_LAG_MS;
  // After a rebuild, a possibly inconsistent copy has a `dataSeq`, and is of a file at rest.
  const readMs = latest?.dataSeq === 0n ? latest.inconsistentMs : undefined;
  return { version, isInterrupted: false,
    sinceMs: Math.min(Number(posix.ctimeNs / 1_000_000n), isNew ? createdMs : readMs ?? Infinity) };
}

export async function* changedGroups(volume: Volume): AsyncGenerator<bigint, void, undefined> {
  await using file = await volume.openPath(CHANGES_FILE);
  for await (const name of file?.eachHiddenXattrName() ?? []) {
    const [group] = /\d+$/.exec(name) ?? [];
    if (name.startsWith(PREFIX) && group !== undefined) yield BigInt(group);
  }
}

export async function readFirstChanges(volume: Volume, group: bigint): Promise<FirstChanges> {
  await using file = await volume.openPath(CHANGES_FILE);
  const stored = file &&
    await getJson(file, `${PREFIX}${group}`).catch(nullIfCode('ARCHIVE_MALFORMED'));
  const changes: FirstChanges = new Map();
  for (const [index, entry] of Object.entries(stored ?? {})) {
    const [sinceMs, version, interrupted, path] = Array.isArray(entry) ? entry as unknown[] : [];
    if (!/^\d+$/.test(index) || typeof sinceMs !== 'number') continue;
    changes.set(group + BigInt(index),
      { sinceMs, version: String(version), isInterrupted: interrupted === 1,
        path: typeof path === 'string' ? path : undefined });
  }
  return changes;
}

function encode(changes: FirstChanges): Buffer {
  let bytes = 0;
  const oldestFirst = [...changes].sort(([, a], [, b]) => a.sinceMs - b.sinceMs);
  return encodeJson(Object.fromEntries(oldestFirst.map(([ino, c]) => {
    bytes += Buffer.byteLength(JSON.stringify(c.path ?? null));
    return [String(ino % GROUP_INODES),
      [c.sinceMs, c.version, Number(c.isInterrupted), bytes > PATHS_BYTES_MAX ? null : c.path]];
  })));
}

/** The regular file that now has the path of an entry. Follows no symlink. */
export async function successorOf(volume: Volume, { path }: FirstChange): Promise<bigint | null> {
  const names = path?.split('/') ?? [];
  for (let depth = 1; depth <= names.length; depth++) {
    const prefix = Buffer.from(names.slice(0, depth).join('/'), 'latin1');
    await using found = await volume.openPath(prefix).catch(unlessFatal(null));
    if (depth === names.length && found?.posix.type === 'file') return found.ino;
    if (found?.posix.type !== 'directory') break;
  }
  return null;
}

/** Lets `change` modify the entries of a group, and stores them if it has. */
export async function updateFirstChanges(volume: Volume, group: bigint,
  change: (changes: FirstChanges) => unknown): Promise<void> {
  const changes = await readFirstChanges(volume, group);
  const before = encode(changes);
  await change(changes);
  const after = encode(changes);
  if (after.equals(before)) return;
  await using file = await openJournalToWrite(volume, CHANGES_FILE);
  if (changes.size === 0) await file.removeXattr(`${PREFIX}${group}`);
  else await file.setXattr(`${PREFIX}${group}`, after);
}
