/**
 * Reads everything that the catalogue stores about one inode.
 *
 * Single calls are not atomic. A change between them moves the inode in the meta index, so a later
 * part describes it again. Two things must hold even until then:
 *   - the holes belong to the data version of the line, or a rebuilt file would read as zeros
 *   - the record of a file is not lost when a later generation replaces it during the listing
 *
 * Any user can give an inode more xattrs or names than a line takes. It then gets an `incomplete`
 * line, with its ACLs and records, because the paths of other files can depend on it.
 */
import { asScoutfsError } from '../../observe/errors.js';
import { isQuotaXattr } from '../state/charge_names.js';
import { isManagerXattr, parseRecordName } from '../state/record.js';
import type { InodeBatch } from '../volume/inode_batch.js';
import { InodeSnapshot, linksOf } from '../volume/inode_snapshot.js';
import type { Inode, InodeStat, Volume } from '../volume/volume.js';
import { BLOCK_BYTES, roundUpToBlock } from '../volume/volume.js';
import type { Hole, InodeLine, Xattr } from './line.js';
import { LINE_BYTES_MAX, ROOT_INO, encodeLine } from './line.js';
import { recordsOf } from './records.js';

/** Further holes come back as zeros. */
const HOLES_MAX = 100_000;
/** What an incomplete line keeps of the names. */
const LINKS_MAX = 1000;
const NO_TARGET = Buffer.alloc(0);
const ACLS = ['system.posix_acl_access', 'system.posix_acl_default'];

const isEssential = (name: string): boolean => ACLS.includes(name) || isManagerXattr(name);

async function xattrsOf(file: Inode, hasHidden: boolean):
Promise<Pick<InodeLine, 'xattrs' | 'incomplete'>> {
  // listxattr(2) cannot return more than 64 KiB of names.
  const visible = await file.xattrNames().catch((e: unknown) => {
    if (asScoutfsError(e).errno !== 'E2BIG') throw e;
    return null;
  });
  const names = [...visible ?? ACLS, ...hasHidden ? await file.hiddenXattrNames() : []];
  const xattrs: Xattr[] = [];
  let bytes = 0;
  // Quota charges are derived from the inode, and an agent sets them again after a restore.
  for (const name of new Set(names.filter((n) => !isQuotaXattr(n)).sort())) {
    if (bytes > LINE_BYTES_MAX && !isEssential(name)) continue;
    const value = await file.getXattr(name);
    if (value !== null) xattrs.push({ name: Buffer.from(name, 'latin1'), value });
    else if (parseRecordName(name) !== null) return xattrsOf(file, hasHidden);
    bytes += value?.length ?? 0;
  }
  return { xattrs, ...visible === null ? { incomplete: true } : {} };
}

export function essentialsOf(whole: InodeLine): InodeLine {
  return { ...whole, incomplete: true, links: whole.links.slice(0, LINKS_MAX),
    xattrs: whole.xattrs.filter(({ name }) => isEssential(name.toString('latin1'))) };
}

export function fitted(whole: InodeLine): { inode: InodeLine; line: string } {
  const line = encodeLine(whole);
  if (Buffer.byteLength(line) <= LINE_BYTES_MAX) return { inode: whole, line };
  const inode = essentialsOf(whole);
  return { inode, line: encodeLine(inode) };
}

async function holesOf(file: Inode, stat: InodeStat): Promise<Hole[]> {
  const end = roundUpToBlock(stat.size);
  if ((stat.onlineBlocks + stat.offlineBlocks) * BLOCK_BYTES === end) return [];
  const holes: Hole[] = [];
  let at = 0;
  for (const { offset, length } of [...await file.extents(), { offset: end, length: 0 }]) {
    const start = Math.min(offset, end);
    if (start > at) holes.push([BigInt(at), BigInt(start - at)]);
    at = Math.max(at, offset + length);
  }
  const isSameData = (await file.stat()).dataVersion === stat.dataVersion;
  return isSameData ? holes.slice(0, HOLES_MAX) : [];
}

export interface Description {
  inode: InodeLine;
  line: string;
  /** Null for symlinks and special files. */
  stat: InodeStat | null;
}

/** @returns null if the inode does not exist or has no name */
export async function describe(batch: InodeBatch, ino: number): Promise<Description | null> {
  try {
    return await batch.use(BigInt(ino), (file) => describeOpen(batch.volume, file));
  } catch (e) {
    // It may have been deleted while it was open.
    if (await batch.use(BigInt(ino), () => Promise.resolve(true)) === null) return null;
    throw e;
  }
}

/** @returns null if the inode has no name */
export async function describeOpen(volume: Volume, file: Inode, options?: { omitsHoles?: boolean }):
Promise<Description | null> {
  const found = await readWhole(volume, file, options);
  if (found === null) return null;
  const { inode, line } = fitted(found.inode);
  return { inode, line, stat: found.stat };
}

/** The inode may not fit into a line. @returns null if it has no name */
export async function readWhole(volume: Volume, file: Inode, { omitsHoles = false } = {}):
Promise<Omit<Description, 'line'> | null> {
  const [ino, { posix }] = [Number(file.ino), file];
  const stat = posix.type === 'file' || posix.type === 'directory' ? await file.stat() : null;
  const data = posix.type === 'file' ? stat : null;
  // The listing ioctl needs an open file, so only a batch call shows those of other inodes.
  const listsHidden = stat === null && file instanceof InodeSnapshot;
  const inode: InodeLine = {
    ino, mode: posix.mode, uid: posix.uid, gid: posix.gid, rdev: posix.rdev,
    atime: posix.atimeNs, mtime: posix.mtimeNs, ctime: posix.ctimeNs, crtime: stat?.crtimeNs ?? 0n,
    size: BigInt(data?.size ?? 0), version: data?.dataVersion ?? 0n, dataSeq: data?.dataSeq ?? 0n,
    project: stat?.projectId ?? 0n, retention: data?.retention ?? false,
    holes: data === null || omitsHoles ? [] : await holesOf(file, data),
    ...await xattrsOf(file, stat !== null || listsHidden),
    target: posix.type === 'symlink' ? await file.readlink() : NO_TARGET,
    links: (await linksOf(volume, file)).map((l) => ({ dir: Number(l.dirIno), name: l.name })),
  };
  if (inode.links.length === 0 && ino !== ROOT_INO) return null;
  if (listsHidden) inode.listsHidden = true;
  if (data !== null && data.offlineBlocks > 0 && recordsOf(inode).length === 0) {
    inode.unrecorded = true;
  }
  return { inode, stat };
}
