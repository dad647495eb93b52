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
import type { InodeBatch } from '../volume/inode_batch.js';
import { InodeSnapshot } from '../volume/inode_snapshot.js';
import { isAutomatic, unwrittenBytes } from '../volume/unwritten.js';
import type { Inode, InodeStat, Volume } from '../volume/volume.js';
import { BLOCK_BYTES } from '../volume/volume.js';

/**
 * Online and offline data count alike, so that release and staging change no xattr. Space from
 * fallocate counts too, but not the little that the file system preallocates past EOF by itself.
 */
async function chargedBytes(file: Inode, stat: InodeStat): Promise<number> {
  const dataBytes = (stat.onlineBlocks + stat.offlineBlocks) * BLOCK_BYTES;
  const { inside, pastEof } = await unwrittenBytes(file, stat.size);
  return dataBytes + inside + (isAutomatic(pastEof, stat) ? 0 : pastEof);
}

function namesOf({ posix }: Inode, project: bigint): string[] {
  const ids = { user: BigInt(posix.uid), group: BigInt(posix.gid), project };
  return ACCOUNT_KINDS.flatMap((kind) =>
    (ids[kind] === 0n ? [] : [chargeName({ kind, id: ids[kind] })]));
}

/**
 * @param known the charges that the inode may have
 * @param beforeLock runs before the first call that takes the kernel's inode lock
 * @returns whether anything changed
 */
async function apply(file: Inode, wanted: readonly string[], bytes: number,
  known: readonly string[], beforeLock?: () => Promise<void>): Promise<boolean> {
  const value = Buffer.from(String(bytes));
  const values = new Map<string, Buffer>();
  for (const name of wanted) {
    if (known.includes(name) && (await file.getXattr(name))?.equals(value) === true) continue;
    values.set(name, value);
  }
  const unwanted = known.filter((name) => !wanted.includes(name));
  if (file instanceof InodeSnapshot) return await file.changeXattrs(values, unwanted);
  if (values.size + unwanted.length > 0) await beforeLock?.();
  let changed = false;
  for (const name of values.keys()) changed = await file.setXattr(name, value) || changed;
  for (const name of unwanted) changed = await file.removeXattr(name) || changed;
  return changed;
}

/** @returns all names in the log, after adding the missing ones of `wanted` */
async function logNames(file: Inode, wanted: readonly string[]): Promise<string[]> {
  const known: string[] = [];
  for (let nr = 0; ;) {
    const entry = await file.getXattr(CHARGE_LOG_PREFIX + String(nr));
    if (entry !== null) {
      known.push(...entry.toString().split(' ').map((suffix) => CHARGE_PREFIX + suffix));
      nr++;
      continue;
    }
    const added = wanted.filter((name) => !known.includes(name));
    const text = added.map((name) => name.slice(CHARGE_PREFIX.length)).join(' ');
    if (added.length === 0 ||
      await file.setXattr(CHARGE_LOG_PREFIX + String(nr), Buffer.from(text), 'create')) {
      return [...known, ...added];
    }
  }
}

/** @returns the project that an inode inherits from its directory */
type Inherited = () => Promise<bigint>;

/** The project id cannot be read either. A snapshot has it, but all agents must charge alike. */
async function chargeUnopened(file: Inode, bytes: number, inherited: Inherited): Promise<boolean> {
  const wanted = namesOf(file, await inherited());
  return await apply(file, wanted, bytes, await logNames(file, wanted));
}

async function charge(volume: Volume, file: Inode, inherited: Inherited): Promise<boolean> {
  const { ino, posix: { type, size } } = file;
  if (type !== 'file' && type !== 'directory') return await chargeUnopened(file, 0, inherited);
  const stat = await file.stat().catch(async (e: unknown) => {
    // A lease makes open(2) fail, and its holder can renew it. An estimate counts meanwhile.
    if (asScoutfsError(e).errno === 'EAGAIN') await chargeUnopened(file, size, inherited);
    throw e;
  });
  const known = (await file.hiddenXattrNames()).filter((name) => name.startsWith(CHARGE_PREFIX));
  const wanted = namesOf(file, stat.projectId);
  const bytes = type === 'file' && wanted.length > 0 ? await chargedBytes(file, stat) : 0;
  return await apply(file, wanted, bytes, known, async () => {
    // A blocked writer holds the kernel's inode lock, which setxattr(2) would wait for.
    if (stat.offlineBlocks > 0 && (await volume.waiters()).some((w) => w.ino === ino)) {
      throw errnoError('EAGAIN', 'a process is waiting for its offline data');
    }
  });
}

/** @returns whether an xattr changed @throws EAGAIN when the inode has to be tried again later */
export async function chargeInode(volume: Volume, ino: bigint): Promise<boolean> {
  await using file = await volume.open(ino);
  return file !== null && await charge(volume, file, async () => {
    const [link] = await volume.links(ino);
    await using dir = link === undefined ? null : await volume.open(link.dirIno);
    return (await dir?.stat())?.projectId ?? 0n;
  });
}

/** Uses batch calls only. @returns whether an xattr changed; null if `chargeInode` is needed */
export async function chargeInBatch(batch: InodeBatch, ino: bigint): Promise<boolean | null> {
  try {
    const done = await batch.tryUse(ino, (file) => charge(batch.volume, file, async () => {
      const [link] = await file.links();
      const dir = link === undefined ? null : await batch.describe(link.dirIno, false);
      if (dir === null) throw errnoError('ESTALE');
      return dir.state.stat.projectId;
    }));
    return done?.result ?? null;
  } catch {
    // The single calls report an error that persists.
    return null;
  }
}
