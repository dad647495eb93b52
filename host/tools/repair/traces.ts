/**
 * Names the lost files of which no readable leaf has a link. This only adds to the report, so it
 * uses evidence that is too weak to restore anything:
 *
 *   - entries in older copies of leaves, which may have been deleted since
 *   - entry values anywhere in a bad leaf, which their name hash validates, but which lack the
 *     directory if their key is lost
 *   - keys in a bad leaf, which give an inode number
 *
 * Files without any trace are bounded by the ranges of inode numbers that the gaps cover.
 */
import { BLOCK_MAGIC_BTREE, BTREE_VALUE_ALIGN, BtreeBlock, DT_DIR, Dirent, FS_ZONE, INODE_TYPE,
  LOCK_INODE_GROUP_NR, NAME_LEN, ROOT_INO } from '../../core/format.js';
import { fnv1a32 } from '../../core/hash.js';
import { viewOf } from '../../util/bytes.js';
import { BLOCK_ITEMS_MAX, ITEM_BYTES, ITEM_FLAGS, ITEM_KEY, ITEM_SEQ, ITEM_VAL_LEN, ITEM_VAL_OFF }
  from '../check/btree.js';
import type { Child } from '../check/cursor.js';
import { itemProblem } from '../check/items.js';
import { num, zoneOf } from '../check/keys.js';
import { inodesIn } from './gaps.js';
import type { Gap } from './gaps.js';
import type { Evidence } from './history.js';
import { inodeId } from './inode.js';
import type { Links } from './links.js';
import { UNKNOWN_DIR } from './names.js';
import type { Plan } from './plan.js';
import type { Survey } from './survey.js';
import { readPieces } from './torn.js';
import { dirOfId, firstOfId, idAt, isEntryType, isStored, linkIn, linkOf, typeOfId } from
  './version.js';
import type { Id, Link } from './version.js';

/** A range of more inode groups is not narrowed with the bloom filter. */
const GROUPS_MAX = 65536;

/** The entry whose value starts at an offset, if there is one. */
function linkAt(bytes: Uint8Array, o: number, dir: number): Link | null {
  const hash = viewOf(bytes).getUint32(o + 8, true);
  const name = bytes.subarray(o + Dirent.size, o + Dirent.size + NAME_LEN);
  for (let len = 1; len <= name.length && name[len - 1] !== 0; len++) {
    if (fnv1a32(name.subarray(0, len)) !== hash) continue;
    const link = linkIn(ROOT_INO, bytes.subarray(o, o + Dirent.size + len));
    return link && { ...link, dir };
  }
  return null;
}

/** Whether a lost write has left the header of an older block. */
function isOtherBlock(v: DataView, { ref }: Child): boolean {
  if (v.getUint32(4, true) !== BLOCK_MAGIC_BTREE) return false;
  return v.getUint32(16, true) !== ref.seqLo || v.getUint32(20, true) !== ref.seqHi;
}

/** The keys in the fs zone that look valid, by the offset of their value. */
function keysIn(v: DataView, { trees: { sb } }: Plan): Map<number, Id> {
  const keys = new Map<number, Id>();
  for (let n = 0, o = BtreeBlock.size; n < BLOCK_ITEMS_MAX; n++, o += ITEM_BYTES) {
    if (zoneOf(v, o + ITEM_KEY) !== FS_ZONE || v.getUint8(o + ITEM_FLAGS) !== 0
        || num(v, o + ITEM_SEQ) > sb.seq || itemProblem(v, o + ITEM_KEY,
      v.getUint16(o + ITEM_VAL_LEN, true), false, sb.fmtVers) !== null) continue;
    keys.set(v.getUint16(o + ITEM_VAL_OFF, true), idAt(v, o + ITEM_KEY));
  }
  return keys;
}

/**
 * Adds names to the losses that have none, and reports the vanished files that have left a trace.
 * @param lacking the directories that may have lost entries without a trace
 */
export function nameTraces(plan: Plan, survey: Survey, evidence: Evidence, links: Links,
  lacking: readonly number[]): void {
  const { losses, names, trees } = plan;
  const isNameless = (ino: number): boolean => !names.has(ino) && ino !== ROOT_INO;
  const isLoss = (ino: number): boolean => losses.has(ino, 'removed', 'lost+found');
  if (lacking.length === 0 && ![...losses.kinds.keys()].some((i) => isLoss(i) && isNameless(i))) {
    return;
  }
  const isWanted = (ino: number): boolean => isNameless(ino) && (isLoss(ino)
    || (lacking.length > 0 && ino > ROOT_INO && ino < trees.sb.nextIno && !plan.deleted.has(ino)
      && evidence.histories.get(ino)?.live.has(inodeId(ino)) !== true
      && evidence.mayLack(inodeId(ino))));
  const inos = new Set<number>();
  const found: Link[] = [];
  /** Inodes with a trace in a leaf that no lost change can have replaced. */
  const recent = new Set<number>();
  for (const { child, log } of survey.badLeaves) {
    const { bytes } = readPieces(trees.meta, child.ref.blkno);
    const v = viewOf(bytes);
    const keys = keysIn(v, plan);
    const isRecent = (ino: number): boolean => !isOtherBlock(v, child)
      && evidence.gapsAt(inodeId(ino)).every((g) => g.log === log || g.log === null);
    for (const id of keys.values()) {
      if (typeOfId(id) === INODE_TYPE && isWanted(firstOfId(id))) inos.add(firstOfId(id));
    }
    for (let o = 0; o + Dirent.size < bytes.length; o += BTREE_VALUE_ALIGN) {
      if (bytes[o + Dirent.size] === 0 || !isWanted(num(v, o))) continue;
      const id = keys.get(o);
      const link = linkAt(bytes, o,
        id !== undefined && isEntryType(typeOfId(id)) ? dirOfId(id) : UNKNOWN_DIR);
      if (link !== null) found.push(link);
      if (link !== null && isRecent(link.ino)) recent.add(link.ino);
    }
  }
  const copied = [...evidence.histories.values()].flatMap((h) => h.copies.flatMap((c) => c.items))
    .filter((item) => isEntryType(typeOfId(item.id))).sort((a, b) => b.seq - a.seq)
    .flatMap((item) => (isStored(item) ? linkOf(item) ?? [] : []));
  const keyed = [...found.filter((l) => l.dir !== UNKNOWN_DIR), ...copied]
    .filter((l) => isWanted(l.ino) && links.isUnknown(l));
  const ids = [...inos, ...[...keyed, ...found].map((l) => l.ino)].map(inodeId);
  const restored = new Set(Array.from(plan.edits.within(ids.map((id) => [id, id])),
    ({ id }) => firstOfId(id)));
  const note = (ino: number, link?: Link): void => {
    if (restored.has(ino) && !isLoss(ino)) return;
    if (!isLoss(ino) && !recent.has(ino)) plan.mayBeDeleted.add(ino);
    if (!isLoss(ino)) losses.add(ino, 'removed');
    if (link !== undefined) plan.noteName(link);
  };
  for (const link of keyed) note(link.ino, link);
  const dirs = [...new Set([...lacking, ...[...keyed, ...found].filter((l) => l.dt === DT_DIR)
    .map((l) => l.ino)])];
  for (const link of found.filter((l) => l.dir === UNKNOWN_DIR && isNameless(l.ino))) {
    const [dir = UNKNOWN_DIR, other] =
      dirs.filter((d) => d !== link.ino && links.isUnknown({ ...link, dir: d }));
    note(link.ino, other === undefined ? { ...link, dir } : link);
  }
  for (const ino of inos) note(ino);
}

/** The inode numbers that files can have had if they vanished in these gaps. */
export function vanishedRanges(gaps: readonly Gap[], evidence: Evidence, nextIno: number):
    [number, number][] {
  const pieces = gaps.flatMap(({ first: low, last: high, log }): [number, number][] => {
    const [from, to] = inodesIn([low, high]);
    const [first, last] = [Math.max(from, ROOT_INO + 1), Math.min(to, nextIno - 1)];
    const base = first - first % LOCK_INODE_GROUP_NR;
    const groups = Math.floor((last - base) / LOCK_INODE_GROUP_NR) + 1;
    if (log === null || groups > GROUPS_MAX) return [[first, last]];
    return Array.from({ length: groups }, (_, i) => base + i * LOCK_INODE_GROUP_NR)
      .filter((ino) => evidence.mayHave(log, inodeId(ino)))
      .map((ino) => [Math.max(ino, first), Math.min(ino + LOCK_INODE_GROUP_NR - 1, last)]);
  });
  const ranges: [number, number][] = [];
  for (const [first, last] of pieces.filter(([a, b]) => a <= b).sort(([a], [b]) => a - b)) {
    const before = ranges.at(-1);
    if (before !== undefined && first <= before[1] + 1) before[1] = Math.max(before[1], last);
    else ranges.push([first, last]);
  }
  return ranges;
}
