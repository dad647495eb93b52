/**
 * Compares an existing file, symlink or special file with the wanted one, and keeps it if it can.
 *
 * Invariants
 *   - an entry with the wanted contents stays; with `overwrite` it gets the wanted attributes
 *   - an entry is given up for replacement only with `overwrite`
 *   - a file with a conflict is not replaced by bytes that are in doubt
 *   - a second run recognizes the entries that an interrupted one has created
 */
import type { InodeLine } from '../catalogue/line.js';
import { currentRecord } from '../catalogue/records.js';
import { typeOf } from '../volume/file_type.js';
import { clearRetention, hasAttributes, seal, setProject } from './attributes.js';
import { ExistingFile, hasType } from './compare.js';
import type { Destination } from './destination.js';
import type { Place } from './report.js';
import { Problem } from './report.js';
import type { TreeFile, TreeStat } from './tree.js';
import { temporaryName } from './tree.js';
import type { Level, LinkSource } from './tree_rules.js';
import { isRecovery } from './tree_rules.js';
import type { Leaf } from './versions.js';

/**
 * - `attributes`: only those differ
 * - `newest`: it has the contents of the catalogue's line, which the targets cannot deliver
 */
type Likeness = 'equal' | 'attributes' | 'newest' | 'different';

/** Keeps an existing entry unless the result is `different`. @throws Problem */
export async function keep(dest: Destination, level: Level, place: Place, old: TreeFile, leaf: Leaf,
  source: LinkSource | undefined): Promise<Likeness> {
  const [stat, { inode, newest }] = [await old.inode(), leaf];
  // Without O_TMPFILE, a killed run can leave a second name.
  if (stat.nlink > 1n && !dest.isScoutfs) await level.directory.unlink(temporaryName(leaf.name));
  const likeness = source === undefined ? await compare(dest, old, stat, leaf)
    : stat.ino === BigInt(source.ino) ? 'equal' : 'different';
  // A symlink or special file has its name before its attributes, and a file before retention.
  // A user can make a directory look unfinished, so its entries must have the right owner.
  const owners = [inode.uid, ...typeOf(inode) === 'file' ? [] : [level.directory.creatorUid]];
  const mayCorrect = dest.canChange(stat.uid) &&
    (dest.correctsAttributes || (level.isOurs && owners.includes(Number(stat.uid))));
  if (likeness === 'attributes' && dest.correctsAttributes && !mayCorrect) {
    throw new Problem('attribute', 'has other attributes, which only its owner can change');
  }
  const isForeign = likeness === 'attributes' && !mayCorrect && typeOf(inode) === 'file' &&
    (stat.mtimeNs !== inode.mtime || !hasOwner(dest, stat, inode));
  // Only `restore` has the option --to.
  if (dest.o.isReplica !== true && typeOf({ mode: Number(stat.mode) }) === 'directory') {
    throw new Problem('exists', 'exists and is a directory; move it away, or use --to');
  }
  if (likeness === 'different') await protectConflict(dest, old, stat, leaf);
  if (isForeign || (likeness === 'different' && dest.o.overwrite === false)) {
    throw new Problem('exists', dest.o.isReplica === true ? 'exists with other contents'
      : 'exists; use --overwrite to replace it, or --to for another destination');
  }
  if (mayCorrect && (likeness === 'attributes' || likeness === 'newest')) {
    await dest.checkInPlace(level, leaf, old, true);
    await correct(dest, old, stat, place, likeness === 'newest' ? newest : inode);
  }
  return likeness;
}

/**
 * The new file would be readable and have no conflict, so the earlier copy would expire.
 * @throws Problem
 */
async function protectConflict(dest: Destination, old: TreeFile, stat: TreeStat,
  { inode, contents }: Leaf): Promise<void> {
  if (isRecovery(dest.o) || contents?.conflict == null) return;
  if (!dest.isScoutfs || !hasType(stat.mode, inode)) return;

  await using existing = await ExistingFile.open(old, stat, dest.isScoutfs);
  if (await existing?.hasConflict() === false) return;

  const state = existing === null ? 'is leased or unreadable, and may have' : 'has';
  throw new Problem('exists', `${state} a conflict, which this version would hide; decide with `
    + "'scoutfs archive resolve --keep SIDE PATH', or use --to for another destination");
}

export async function compare(dest: Destination, old: TreeFile, stat: TreeStat, leaf: Leaf):
Promise<Likeness> {
  const { inode, contents } = leaf;
  const { overwrite } = dest.o;
  if (overwrite === 'always' || !hasType(stat.mode, inode)) return 'different';
  if (await dest.o.isOutdated?.(old, leaf) === true) return 'different';
  // Other paths would get the attributes, too.
  const isShared = overwrite && stat.nlink > leaf.nlink;
  if (typeOf(inode) !== 'file') {
    const isSame = typeOf(inode) === 'special' ? stat.rdev === inode.rdev
      : inode.target.equals(await old.readLink());
    if (!isSame || isShared) return 'different';
    return await hasAttributes(old, stat, inode, dest.scope) ? 'equal' : 'attributes';
  }
  if (stat.size !== inode.size && stat.size !== leaf.newest.size) return 'different';
  await using existing = await ExistingFile.open(old, stat, dest.isScoutfs);
  if (existing === null) return 'different';
  const keepsConflict = dest.o.isReplica === true && contents?.conflict != null;
  if (overwrite && await existing.hasConflict() !== keepsConflict) return 'different';
  // Another user can have prepared a file with these bytes, and hold it open for writing.
  const isPlanted = overwrite && !hasOwner(dest, stat, inode) &&
    !(existing.isOffline && existing.hasCrtimeOf(inode));
  if ((isShared || isPlanted) && !existing.isInodeOf(inode)) return 'different';
  if (await hasNewest(dest, existing, leaf)) return 'newest';
  if (!await existing.hasContents(inode, contents?.record ?? null, dest.o)) return 'different';
  return await hasAttributes(existing.file, stat, inode, dest.scope) ? 'equal' : 'attributes';
}

function hasOwner(dest: Destination, { uid }: TreeStat, inode: InodeLine): boolean {
  return [inode.uid, dest.o.userUid].includes(Number(uid));
}

/** @throws Problem if the file only seems to have the newest contents, because it is offline */
async function hasNewest(dest: Destination, existing: ExistingFile,
  { inode, newest, refusal }: Leaf): Promise<boolean> {
  const { holdings, overwrite, revertsUncopied = false } = dest.o;
  if (inode === newest && refusal === null) return false;
  const record = currentRecord(newest);
  // A version whose copy is lost is still the wanted one, and the file has its only data.
  const isUnwanted = record === null ||
    (record.inconsistentMs !== undefined && holdings.recovery.onlyConsistent);
  if (revertsUncopied && isUnwanted) return false;
  const isNewest = record === null ? existing.isVersionOf(newest)
    : await existing.hasContents(newest, record, dest.o);
  if (!isNewest || !existing.isOffline) return isNewest;
  if (overwrite !== false) return false;
  throw refusal ?? new Problem('exists', 'exists, but it is offline and its copy is out of '
    + 'reach; use --overwrite or --to for an older version');
}

async function correct(dest: Destination, old: TreeFile, stat: TreeStat, place: Place,
  inode: InodeLine): Promise<void> {
  await using readable = dest.isScoutfs && typeOf(inode) === 'file' ? await old.reopen() : null;
  const [file, attempt] = [readable ?? old, dest.attempt(place)];
  if (await hasAttributes(file, stat, inode, dest.scope)) return;
  if (readable !== null && dest.o.isReplica === true) await clearRetention(readable);
  await dest.makeWritable(file, stat.mode);
  await dest.removeExtraXattrs(file, place, inode);
  if (readable !== null) await setProject(file, inode, null, attempt);
  await dest.setPosixAttributes(file, inode, attempt);
  if (readable !== null) await seal(file, inode, false, attempt);
  dest.o.report.counts.corrected++;
}
