/**
 * The mark on a file whose blocks may hold another file's data, and on the files in the quarantine.
 *
 *   arc.unverified   {version,former?:{uid,gid,mode,ctime}}
 *
 * Invariant: the marked data version is not archived until an administrator has accepted it.
 */
import type { Fields } from '../../observe/archive/stored.js';
import { countOf, decodeJson, encodeJson, fieldsOf, textOf, u64Of }
  from '../../observe/archive/stored.js';
import type { Inode } from '../volume/volume.js';
import { getJson } from '../volume/volume.js';
import { ON_FILE } from './xattrs.js';

export const UNVERIFIED = ON_FILE.unverified.xattr;

export const UNVERIFIED_TEXT = 'its blocks may have been reused, and it has no copy to compare '
  + "with; check it, then accept it with 'scoutfs archive resolve --keep disk PATH' or delete it";

/** What a file had before it went to the quarantine. */
export interface Former {
  uid: number;
  gid: number;
  mode: number;
  ctime: bigint;
}

export async function markUnverified(file: Inode, version: bigint, former?: Former): Promise<void> {
  await file.setXattr(UNVERIFIED, encodeJson({ version, former }));
}

export async function readFormer(file: Inode): Promise<Former | null> {
  return formerIn(await getJson(file, UNVERIFIED));
}

/** Root's ownership of such a file must not take its archived versions from their owner. */
export function isFromQuarantine({ uid }: { uid: number }, mark: Buffer | null): boolean {
  return uid === 0 && mark !== null && formerIn(decodeJson(mark, UNVERIFIED)) !== null;
}

export function formerIn(mark: Fields | null): Former | null {
  const stored = mark?.['former'];
  if (stored === undefined) return null;

  const { uid, gid, mode, ctime } = fieldsOf(stored, UNVERIFIED);
  return { uid: countOf(uid, UNVERIFIED), gid: countOf(gid, UNVERIFIED),
    mode: countOf(mode, UNVERIFIED), ctime: BigInt(textOf(ctime, UNVERIFIED)) };
}

/** A write ends the doubt: its writer has decided to use the file. */
export function marksVersion(mark: Fields | null, version: bigint): boolean {
  return mark !== null && u64Of(mark['version'], UNVERIFIED) === version;
}

export async function isUnverified(file: Inode, version: bigint): Promise<boolean> {
  return marksVersion(await getJson(file, UNVERIFIED), version);
}
