/**
 * What a volume that was written offline tells `rebuild`: which inodes of the catalogue are left to
 * it, and what was written. It is in the xattrs of `.scoutfs-archive/residue`, as pages of one JSON
 * text, until the recovery has been verified.
 *
 * Invariants
 *   - the division is stored, and never made again: a second one could see other targets, and skip
 *     files that nobody has written
 *   - without a record, `rebuild` walks the whole catalogue, and keeps the files that are there
 */
import {
  countOf, decodeJson, encodeJson, fieldsOf, listOf, malformed, textOf,
} from '../../../observe/archive/stored.js';
import { InoSet } from '../../catalogue/ino_set.js';
import { ON_RESIDUE } from '../../state/xattrs.js';
import { STATE_DIR } from '../../volume/state_paths.js';
import type { Volume } from '../../volume/volume.js';
import type { Counts } from '../census.js';

export const RESIDUE_NAME = 'residue';
const PATH = `${STATE_DIR}/${RESIDUE_NAME}`;
const PAGE = ON_RESIDUE.page.xattr;
const PAGE_BYTES = 60_000;

/** The inodes that are not in `Residue.inodes`, counted as in a `Report`. */
export const NOTHING_WRITTEN =
  { files: 0, directories: 0, other: 0, hard_links: 0, released: 0, bytes: 0 };
export type Written = typeof NOTHING_WRITTEN;

export interface Residue {
  /** The id of the catalogue part that was divided. */
  headId: string;
  /** The inodes that were not written, their ancestors, and the directories that are unfinished. */
  inodes: InoSet;
  /** Random inodes that were written, and their ancestors. */
  sample: InoSet;
  written: Written;
  /** Of all written inodes except the root, for the verification. */
  counts: Counts;
  /** The users who have pins or stage requests on written files. */
  pinOwners: readonly number[];
  /** The inodes with a lower number were written offline, and are those of the catalogue. */
  firstNewIno: number;
  /** No written inode has a higher meta seq, and each later change has. */
  seq: number;
}

export function residueXattrs(residue: Residue): Map<string, Buffer> {
  const text = encodeJson(
    { ...residue, inodes: residue.inodes.toString(), sample: residue.sample.toString() });
  const xattrs = new Map<string, Buffer>();
  for (let at = 0; at < text.length; at += PAGE_BYTES) {
    xattrs.set(PAGE + String(xattrs.size), text.subarray(at, at + PAGE_BYTES));
  }
  return xattrs;
}

function decodeResidue(text: Buffer): Residue {
  const fields = decodeJson(text, PATH);
  const count = (value: unknown): number => countOf(value, PATH);
  const inoSet = (value: unknown): InoSet => {
    const set = InoSet.parse(textOf(value, PATH));
    if (set === null) throw malformed(PATH);
    return set;
  };

  const counts = fieldsOf(fields['counts'], PATH);
  const numbers = fieldsOf(fields['written'], PATH);
  const written = { ...NOTHING_WRITTEN };
  // A sum of sizes can exceed the safe integers.
  for (const key of Object.keys(written) as (keyof Written)[]) written[key] = Number(numbers[key]);

  return {
    headId: textOf(fields['headId'], PATH), inodes: inoSet(fields['inodes']),
    sample: inoSet(fields['sample']), written,
    counts: { inodes: count(counts['inodes']), names: count(counts['names']),
      references: count(counts['references']),
      containerSum: BigInt(textOf(counts['containerSum'], PATH)) },
    pinOwners: listOf(fields['pinOwners'], PATH).map(count),
    firstNewIno: count(fields['firstNewIno']), seq: count(fields['seq']),
  };
}

/** @returns null unless the volume was written offline from that part @throws EUCLEAN */
export async function readResidue(volume: Volume, headId: string): Promise<Residue | null> {
  await using file = await volume.openPath(PATH);
  if (file === null) return null;

  const pages: Buffer[] = [];
  for (;;) {
    const page = await file.getXattr(PAGE + String(pages.length));
    if (page === null) break;
    pages.push(page);
  }

  const residue = decodeResidue(Buffer.concat(pages));
  return residue.headId === headId ? residue : null;
}

export function removeResidue(volume: Volume): Promise<void> {
  return volume.unlink(PATH);
}
