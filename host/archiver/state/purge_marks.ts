/**
 * Purge marks: the xattrs `arc.purged.TIME.AT` of a ledger, with the offsets of the members that
 * `archive purge` erases. A target that was down, locked or cold can still have those bytes.
 *
 * Invariants
 *   - a mark has no name, size or checksum
 *   - marks only add up, so those of several volumes can be imported in any order
 *   - a mark permits no deletion on a target, and does not apply to a file that has the member
 *     after TIME, as in a volume that was loaded from an earlier dump
 */
import { countOf, decodeJson, encodeJson, listOf } from '../../observe/archive/stored.js';
import type { Gap } from '../format/container_repack.js';
import { storedRange } from '../format/container_repack.js';
import type { Inode } from '../volume/volume.js';
import { ON_LEDGER } from './xattrs.js';

const PURGED = ON_LEDGER.purged.xattr;
/** An offset has at most 16 digits, and a value at most 65,535 bytes. */
const MEMBERS_PER_XATTR = 2000;

/** The time of the latest purge, by the offset of the member. */
export type PurgeMarks = Map<number, number>;

export interface Marked {
  purged?: PurgeMarks | undefined;
}

export function isPurged({ purged }: Marked, { at }: { at: number }): boolean {
  return purged?.has(at) === true;
}

/** Whether a member has a mark that does not apply, because a file had it at this later time. */
export function outlivesPurge({ purged }: Marked, { at }: { at: number }, existedMs: number):
boolean {
  return (purged?.get(at) ?? Infinity) < existedMs;
}

export function hasPurgedMember({ purged }: Marked, { gaps }: { gaps: readonly Gap[] }): boolean {
  return [...purged?.keys() ?? []]
    .some((offset) => storedRange(gaps, { offset, length: 1 }) !== null);
}

export function addMarks(to: Marked, marks: Iterable<readonly [number, number]> = []): void {
  for (const [at, timeMs] of marks) {
    to.purged ??= new Map();
    to.purged.set(at, Math.max(timeMs, to.purged.get(at) ?? 0));
  }
}

/** @returns nothing for another xattr @throws EUCLEAN */
export function decodeMarks(name: string, value: Uint8Array, what: string):
[at: number, timeMs: number][] {
  if (!name.startsWith(PURGED)) return [];

  const timeMs = countOf(parseInt(name.slice(PURGED.length), 10), what);
  return listOf(decodeJson(value, what)['members'], what).map((at) => [countOf(at, what), timeMs]);
}

/** Replaces the earlier marks of the same members, so that repeated purges need no more space. */
export async function writeMarks(ledger: Inode, offsets: readonly number[], timeMs: number):
Promise<void> {
  for (let i = 0; i < offsets.length; i += MEMBERS_PER_XATTR) {
    const members = offsets.slice(i, i + MEMBERS_PER_XATTR);
    await ledger.setXattr(`${PURGED}${timeMs}.${members[0]}`, encodeJson({ members }), 'create');
  }

  const written = new Set(offsets);
  for (const name of await ledger.hiddenXattrNames()) {
    const value = name.startsWith(PURGED) ? await ledger.getXattr(name) : null;
    if (value === null) continue;

    const isReplaced = decodeMarks(name, value, name)
      .every(([at, markedMs]) => markedMs < timeMs && written.has(at));
    if (isReplaced) await ledger.removeXattr(name);
  }
}
