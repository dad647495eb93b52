/**
 * Charges one inode to its accounts, by making its xattrs match its owner and size.
 *
 * The result depends only on the inode's current state, so the step can be repeated, interrupted or
 * run by two agents at once. A change that races with it, and each xattr that it writes, moves the
 * inode in the meta index, so the inode is checked again. Deleting an inode removes its xattrs, and
 * so its charges.
 *
 * With batch calls all charges change in one transaction, and only if the inode is as described.
 *
 * The hidden xattrs of an inode that cannot be opened, such as a symlink, cannot be listed. Such an
 * inode has an append-only log of the names that may exist: `scoutfs.hide.quota.0`, `.1`, ...
 *
 * Invariant: there, a name is in the log before it is set.
 */
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { CHARGE_LOG_PREFIX, CHARGE_PREFIX } from '../state/charge_names.js';
import { ACCOUNT_KINDS, chargeName } from '../state/quota_accounts.js';
import type { XattrEdit } from '../volume/change_all.js';
import { editOpen, recordAll } from '../volume/change_all.js';
import type { Row } from '../volume/row.js';
import { rowOf } from '../volume/row.js';
import type { Read, RowDeps } from '../volume/row_pages.js';
import { readRows } from '../volume/row_pages.js';
import { hidesUnwritten, isAutomatic, unwrittenIn } from '../volume/unwritten.js';
import type { Inode, PosixStat, Volume, XattrChange } from '../volume/volume.js';
import { dataBytesOf } from '../volume/volume.js';

type Xattrs = ReadonlyMap<string, { value: Buffer }>;

const isCharge = (name: string): boolean => name.startsWith(CHARGE_PREFIX);
const logName = (nr: number): string => CHARGE_LOG_PREFIX + String(nr);
const namesInLog = (entry: Buffer): string[] =>
  entry.toString().split(' ').map((suffix) => CHARGE_PREFIX + suffix);

const parentOf = ({ links }: Row): bigint => links[0]?.dirIno ?? 0n;
const isUnlisted = ({ type }: PosixStat): boolean => type !== 'file' && type !== 'directory';

/**
 * Online and offline data count alike, so that release and staging change no xattr. Space from
 * fallocate counts too, but not the little that the file system preallocates past EOF by itself.
 */
function chargedBytes(row: Row): number {
  const { stat } = row;
  const { inside, pastEof } = unwrittenIn(row);
  return dataBytesOf(stat) + inside + (isAutomatic(pastEof, stat) ? 0 : pastEof);
}

function namesOf(posix: PosixStat, project: bigint): string[] {
  const ids = { user: BigInt(posix.uid), group: BigInt(posix.gid), project };
  return ACCOUNT_KINDS.flatMap((kind) =>
    (ids[kind] === 0n ? [] : [chargeName({ kind, id: ids[kind] })]));
}

/** @param known the charges that the inode may have @returns null if they are correct */
function editOf(xattrs: Xattrs, wanted: readonly string[], bytes: number,
  known: readonly string[]): Required<XattrEdit> | null {
  const value = Buffer.from(String(bytes));
  const set = wanted.filter((name) => xattrs.get(name)?.value.equals(value) !== true)
    .map((name) => ({ name, value, create: false }));
  const remove = known.filter((name) => !wanted.includes(name) && xattrs.has(name));
  return set.length + remove.length === 0 ? null : { set, remove };
}

/** Whether `listedEdit` needs extents that the row lacks. */
function lacksExtents(row: Row): boolean {
  return row.posix.type === 'file' && hidesUnwritten(row) &&
    namesOf(row.posix, row.stat.projectId).length > 0;
}

/** For a regular file or a directory. */
function listedEdit(row: Row): XattrEdit | null {
  const bytes = row.posix.type === 'file' ? chargedBytes(row) : 0;
  const known = row.names('hidden').filter(isCharge);
  return editOf(row.xattrs, namesOf(row.posix, row.stat.projectId), bytes, known);
}

/**
 * For an inode that cannot be opened, whose project id cannot be read either.
 * @param project that of its directory. A batch call shows its own, but all agents charge alike.
 */
function unlistedEdit({ posix, xattrs }: { posix: PosixStat; xattrs: Xattrs }, bytes: number,
  project: bigint): XattrEdit | null {
  const known: string[] = [];
  let nr = 0;
  for (let entry; (entry = xattrs.get(logName(nr))); nr++) known.push(...namesInLog(entry.value));

  const wanted = namesOf(posix, project);
  const edit = editOf(xattrs, wanted, bytes, known);
  const added = wanted.filter((name) => !known.includes(name));
  if (added.length === 0) return edit;

  const value = Buffer.from(added.map((name) => name.slice(CHARGE_PREFIX.length)).join(' '));
  return { ...edit, set: [{ name: logName(nr), value, create: true }, ...edit?.set ?? []] };
}

/** The log, and the charges that it names. */
async function readUnlisted(file: Inode): Promise<Xattrs> {
  const xattrs = new Map<string, { value: Buffer }>();
  for (let nr = 0; ; nr++) {
    const entry = await file.getXattr(logName(nr));
    if (entry === null) return xattrs;

    xattrs.set(logName(nr), { value: entry });
    for (const name of namesInLog(entry)) {
      const value = await file.getXattr(name);
      if (value !== null) xattrs.set(name, { value });
    }
  }
}

async function chargeUnlisted(volume: Volume, file: Inode, bytes: number): Promise<boolean> {
  const [link] = await volume.links(file.ino);
  await using dir = link === undefined ? null : await volume.open(link.dirIno);
  const project = (await dir?.stat())?.projectId ?? 0n;

  // Another agent can append to the log first.
  for (;;) {
    const edit =
      unlistedEdit({ posix: file.posix, xattrs: await readUnlisted(file) }, bytes, project);
    if (edit === null || await editOpen(file, edit)) return edit !== null;
  }
}

/** @returns whether an xattr changed @throws EAGAIN when the inode has to be tried again later */
export async function chargeInode(volume: Volume, ino: bigint): Promise<boolean> {
  await using file = await volume.open(ino);
  if (file === null) return false;
  if (isUnlisted(file.posix)) return await chargeUnlisted(volume, file, 0);

  const stat = await file.stat().catch(async (e: unknown) => {
    // A lease makes open(2) fail, and its holder can renew it. An estimate counts meanwhile.
    if (asScoutfsError(e).errno === 'EAGAIN') await chargeUnlisted(volume, file, file.posix.size);
    throw e;
  });
  const row = await rowOf(volume, file, { xattrs: isCharge }, stat);
  // `rowOf` drops the extents of a file that is being written, which must not lower its charge.
  if (lacksExtents(row)) row.extents = await file.extents();
  const edit = listedEdit(row);
  if (edit === null) return false;

  // A blocked writer holds the kernel's inode lock, which setxattr(2) would wait for.
  if (stat.offlineBlocks > 0 && (await volume.waiters()).some((w) => w.ino === ino)) {
    throw errnoError('EAGAIN', 'a process is waiting for its offline data');
  }
  return await editOpen(file, edit);
}

/**
 * Uses batch calls only. The single calls of `chargeInode` report an error that persists.
 * @param page read with `batchOnly`
 * @param onCharged gets each inode that needs no `chargeInode`
 */
export async function chargePage(d: RowDeps, page: readonly Read[],
  onCharged: (ino: bigint, hasChanged: boolean) => void): Promise<void> {
  const rows = page.flatMap((read) => read.rowOrNull ?? []);
  const dirs = new Set(rows.flatMap((row) => (isUnlisted(row.posix) ? parentOf(row) : [])));
  const projects = new Map<bigint, bigint | undefined>();
  for await (const dir of readRows(d, dirs, { batchOnly: true })) {
    projects.set(dir.ino, dir.rowOrNull?.stat.projectId);
  }

  const changes: XattrChange[] = [];
  for (const row of rows) {
    const project = isUnlisted(row.posix) ? projects.get(parentOf(row)) : row.stat.projectId;
    if (project === undefined || lacksExtents(row)) continue;
    const edit = isUnlisted(row.posix) ? unlistedEdit(row, 0, project) : listedEdit(row);
    if (edit === null) onCharged(row.ino, false);
    else changes.push({ ...edit, ...row.expected });
  }

  await recordAll(d, changes, ({ ino }) => { onCharged(ino, true); });
}
