/**
 * Pins, which keep a file online: one searchable xattr `arc.pin.UID` for root, and one for the
 * file's owner. Only root can set a hidden xattr, so a user cannot forge one. A directory can
 * have a pin of any user, which its new entries inherit (`agent/pin_inheritance.ts`).
 *
 * Invariants
 *   - a user's pin on a file holds only while that user owns the file
 *   - removing a pin moves the file in the meta index, so the release cursor visits it again
 */
import { countOf, decodeJson, encodeJson, textOf } from '../../observe/archive/stored.js';
import type { XattrEdit } from '../volume/change_all.js';
import { editOpen } from '../volume/change_all.js';
import type { XattrRow } from '../volume/row.js';
import { xattrRowOf } from '../volume/row.js';
import type { Inode } from '../volume/volume.js';
import { despiteLease } from './busy.js';
import { ON_FILE } from './xattrs.js';

const PIN = ON_FILE.pin.xattr;
/** The keeper has removed a pin, or has not passed it on, because it exceeded a limit. */
export const PIN_REVOKED = ON_FILE.pinRevoked.xattr;

export interface FilePin {
  uid: number;
  since: number;
  /** null for no expiry */
  until: number | null;
  /** The file's blocks when it was first pinned. For root's pin, the fewest since then. */
  bytes: number;
  /** It comes from the directory, and no command has named the file. */
  inherited?: true | undefined;
  /** Of a directory: the `DirEntry.next` from which its entries are new. */
  next?: bigint | undefined;
}

export const pinName = (uid: number): string => `${PIN}${uid}`;

export const isPinName = (name: string): boolean => name.startsWith(PIN);

/** A malformed pin holds until it is removed. */
export function decodePin(uid: number, value: Buffer): FilePin {
  try {
    const { since, until, bytes, next, inherited } = decodeJson(value, PIN);
    return { uid, since: countOf(since, PIN), until: until === null ? null : countOf(until, PIN),
      bytes: countOf(bytes, PIN), ...inherited === true && { inherited },
      ...next !== undefined && { next: BigInt(textOf(next, PIN)) } };
  } catch {
    return { uid, since: 0, until: null, bytes: 0 };
  }
}

export function pinIn(row: XattrRow, uid: number): FilePin | null {
  const value = row.xattr(pinName(uid));
  return value && decodePin(uid, value);
}

export async function readPin(file: Inode, uid: number): Promise<FilePin | null> {
  const value = await file.getXattr(pinName(uid));
  return value && decodePin(uid, value);
}

/** The value of a pin's xattr with another `next`, which has a meaning in one directory only. */
export function withNext(value: Buffer, next: bigint | undefined): Buffer {
  return Buffer.from(encodeJson({ ...decodePin(0, value), uid: undefined, next }));
}

/** The `next` of a pin that none of the directory's present entries inherits. */
export async function endOfEntries(dir: Inode, onEntry?: () => void): Promise<bigint> {
  let next = 0n;
  for await ({ next } of dir.entries()) onEntry?.();
  return next;
}

export function pinXattr({ uid, ...value }: FilePin):
{ name: string; value: Uint8Array; create: false } {
  return { name: pinName(uid), value: encodeJson(value), create: false };
}

/** Gives an inode a pin, in place of the mark of a revoked one. @param row null if not read */
export function pinEdit(row: XattrRow | null, pin: FilePin): Required<XattrEdit> {
  const mayHaveMark = row === null || row.xattrs.has(PIN_REVOKED);
  return { set: [pinXattr(pin)], remove: mayHaveMark ? [PIN_REVOKED] : [] };
}

/** Its single calls. The mark goes first, because a retry skips a file that has its pin. */
export async function applyPinEdit(file: Inode, { set = [], remove = [] }: XattrEdit):
Promise<boolean> {
  for (const name of remove) await despiteLease(() => file.removeXattr(name));
  return editOpen(file, { set });
}

export function writePin(file: Inode, pin: FilePin, only?: 'replace'): Promise<boolean> {
  const { name, value } = pinXattr(pin);
  return file.setXattr(name, value, only);
}

/** The xattrs that an unpin removes. @param uid 0 removes the pins of all users */
export function pinsToRemove(names: readonly string[], uid: number): string[] {
  return names.filter((name) =>
    name === PIN_REVOKED || (uid === 0 ? isPinName(name) : name === pinName(uid)));
}

/** Root's pin and the owner's, even if expired. */
export function pinsIn(row: XattrRow): FilePin[] {
  const { uid } = row.posix;
  return [pinIn(row, 0), uid === 0 ? null : pinIn(row, uid)].filter((pin) => pin !== null);
}

export async function readPins(file: Inode): Promise<FilePin[]> {
  return pinsIn(await xattrRowOf(file, isPinName));
}

export function unexpired(pins: readonly FilePin[], nowMs: number): FilePin[] {
  return pins.filter(({ until }) => until === null || until > nowMs);
}

/** @returns null unless a pin holds */
export function whyPinned(pins: readonly FilePin[], nowMs: number): string | null {
  const [pin] = unexpired(pins, nowMs);
  return pin === undefined ? null : `it is pinned by ${pin.uid === 0 ? 'root' : 'its owner'}, `
    + "who can run 'scoutfs archive unpin PATH'";
}
