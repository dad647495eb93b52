/**
 * Makes the xattrs of an inode valid. Padding and ids are corrected, because users see neither. An
 * xattr that is incomplete, that no mount would accept, or that has a newer namesake is dropped.
 * So is an archive record of a data version that the inode has lost, with its references: later
 * writes would reach that version with other data. Such an inode is outdated.
 */
import { CRC_INIT, crc32c } from '../../core/crc32c.js';
import { FS_ZONE, XATTR_MAX_PART_SIZE, XATTR_TYPE, Xattr } from '../../core/format.js';
import type { Inode } from '../../core/format.js';
import { xattrParts } from '../../core/xattr_parts.js';
import type { RecordId } from '../../observe/archive/record.js';
import { decodeRecord, parseRecordName } from '../../observe/archive/record.js';
import { TOTALS_ID } from '../../observe/archive/stored.js';
import { assert } from '../../observe/errors.js';
import { viewOf } from '../../util/bytes.js';
import { hasValidNamespace, tagProblem } from '../check/xattr.js';
import { isFirstPart, xattrOf } from './inode.js';
import type { Node } from './node.js';
import type { Plan } from './plan.js';
import { fourthOfId, makeId, secondOfId, thirdOfId } from './version.js';
import type { Stored } from './version.js';

/** Offset of the padding in the header. */
const PADDING = 3;
/** Prefix of the xattrs with which a file keeps an archive container alive. */
export const REFERENCE = `scoutfs.hide.srch.totl.arc.${TOTALS_ID}.`;

const hashOf = (name: string): number => crc32c(CRC_INIT, Buffer.from(name, 'latin1'));

/** The name of an xattr; null if it is invalid, or its parts contradict its header or key. */
function validName(parts: readonly Stored[], fmtVers: number): string | null {
  const [first] = parts;
  if (first === undefined || first.value.length < Xattr.size) return null;
  const { name, value } = xattrOf(first.value);
  const valLen = viewOf(first.value).getUint16(0, true);
  const { nr, lastBytes } = xattrParts(name.length, valLen);
  const isValid = name.length === first.value[2] && parts.length === nr
    && hashOf(name) === secondOfId(first.id)
    && parts.every(({ id, value }, i) => fourthOfId(id) === i
      && value.length === (i === nr - 1 ? lastBytes : XATTR_MAX_PART_SIZE))
    && hasValidNamespace(name) && tagProblem(name, value, valLen, fmtVers) === null;
  return isValid ? name : null;
}

/** The name, if the items are exactly one xattr that needs no correction; otherwise null. */
export function intactName(parts: readonly Stored[], fmtVers: number): string | null {
  const isOneXattr = new Set(parts.map(({ id }) => id.slice(0, -1))).size === 1;
  const hasZeroPadding = parts[0]?.value.subarray(PADDING, Xattr.size).every((b) => b === 0);
  return isOneXattr && hasZeroPadding === true ? validName(parts, fmtVers) : null;
}

/** The parts of each valid xattr of an inode, by name. */
export type Xattrs = ReadonlyMap<string, readonly Stored[]>;

export function valueOfParts(parts: readonly Stored[]): Buffer {
  return Buffer.concat(parts.map(({ value }, i) => (i === 0 ? xattrOf(value).value : value)));
}

export function groupXattrs(items: readonly Stored[], fmtVers: number):
    { valid: Xattrs; invalid: Stored[] } {
  const groups = Map.groupBy(items, ({ id }) => id.slice(0, -1));
  const [valid, invalid] = [new Map<string, Stored[]>(), [] as Stored[]];
  for (const parts of [...groups.values()].reverse()) {
    const name = validName(parts, fmtVers);
    if (name === null || valid.has(name)) invalid.push(...parts);
    else valid.set(name, parts);
  }
  return { valid, invalid };
}

/** A malformed record uses none. */
function referencesOf(id: RecordId, parts: readonly Stored[]): string[] {
  try {
    const { segments } = decodeRecord(id, valueOfParts(parts));
    return segments.map(({ container }) => `${REFERENCE}${container}.0`);
  } catch {
    return [];
  }
}

/** The records of versions after `dataVersion`, and the references that only they use. */
function namesOfLostVersions(xattrs: Xattrs, dataVersion: Inode['dataVersion']): Set<string> {
  const records = [...xattrs].flatMap(([name, parts]) => {
    const id = parseRecordName(name);
    return id === null ? [] : { name, id, parts };
  });
  const { lost = [], kept = [] } =
    Object.groupBy(records, ({ id }) => (id.version > dataVersion ? 'lost' : 'kept'));
  if (lost.length === 0) return new Set();

  const namesOf = (some: typeof records): Set<string> =>
    new Set(some.flatMap(({ name, id, parts }) => [name, ...referencesOf(id, parts)]));
  return namesOf(lost).difference(namesOf(kept));
}

/** @returns the node's xattrs as they are stored now, and the next free id */
export function settleXattrs(plan: Plan, node: Node, { nextXattrId, dataVersion }: Inode):
    { xattrs: Xattrs; nextXattrId: number } {
  const { edits, trees } = plan;
  const { ino, xattrs: items, omitted } = node;
  const { valid, invalid } = groupXattrs(items, trees.sb.fmtVers);
  for (const part of invalid) {
    edits.replace(part, undefined);
    // If the key contradicts the name, either may be the right one.
    const name = isFirstPart(part.id) ? xattrOf(part.value).name : '';
    plan.doubtXattrs(ino, (hash) => hash === secondOfId(part.id) || hash === hashOf(name));
  }
  let nextId = items.reduce((next, { id }) => Math.max(next, thirdOfId(id) + 1),
    Math.max(nextXattrId, omitted?.nextId ?? 0));
  const [xattrs, ids] = [new Map<string, Stored[]>(), new Set<number>()];
  const lost = namesOfLostVersions(valid, dataVersion);
  if (lost.size > 0) plan.losses.add(ino, 'outdated');
  for (const [name, parts] of valid) {
    if (lost.has(name)) {
      for (const part of parts) edits.replace(part, undefined);
      continue;
    }

    const oldId = thirdOfId(parts[0]?.id ?? '');
    const xattrId = ids.has(oldId) || omitted?.ids.has(oldId) === true ? nextId++ : oldId;
    ids.add(xattrId);
    xattrs.set(name, parts.map((part, i) => {
      const id = makeId(FS_ZONE, ino, XATTR_TYPE, secondOfId(part.id), xattrId).slice(0, -1)
        + part.id.slice(-1);
      const value = i === 0 ? part.value.slice().fill(0, PADDING, Xattr.size) : part.value;
      if (id === part.id && Buffer.compare(value, part.value) === 0) return part;
      edits.replace(part, { id, seq: edits.seq, value });
      return { id, seq: edits.seq, value };
    }));
  }
  assert(ids.size === xattrs.size, 'each xattr of an inode has its own id');
  return { xattrs, nextXattrId: nextId };
}
