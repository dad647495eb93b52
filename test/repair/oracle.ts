/**
 * Compares a repaired volume with a manifest of the undamaged one, by the rules of repair.md:
 *
 *   - every difference in contents, attributes, xattrs or names is listed, with a kind that allows it
 *   - no user has more access than before, and no file has another file's blocks
 *   - `removed` lists no file that a user had deleted
 */
import { createHash } from 'node:crypto';
import { BLOCK_SM_SIZE, DATA_EXTENT_TYPE, FS_ZONE, INODE_TYPE, LINK_BACKREF_TYPE, QUOTA_ZONE,
  SEF_UNWRITTEN, SYMLINK_TYPE, XATTR_TYPE } from '../../host/core/format.js';
import { num } from '../../host/tools/check/keys.js';
import { openSource } from '../../host/tools/rewrite/source.js';
import type { RepairReport } from '../../host/tools/repair.js';
import { readOfflineSuper } from '../../host/disk/super.js';
import type { Device } from '../../host/env/device.js';
import { viewOf } from '../lib/damage.js';
import { ACCESS_ACL, widerAccess } from './access.js';

/** The parts of a file, most of them as text. */
export class FileState {
  uid = 0;
  gid = 0;
  mode = 0;
  /** Times, flags, device number, project and data version. */
  attributes = '';
  size = 0;
  nlink = 0;
  readonly xattrs = new Map<string, string>();
  names = '';
  /** The directory and the stored value of each link. */
  readonly links: { dir: number; value: Buffer }[] = [];
  /** Extents, or the target of a symlink. */
  data = '';
  /** The SHA-256 of each extent's data. */
  hashes = '';
  readonly blocks: [first: number, len: number][] = [];
}

export interface Contents {
  files: Map<number, FileState>;
  quota: string;
}

const text = (bytes: Uint8Array, from = 0, to = bytes.length): string =>
  Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString('latin1', from, to);

function hashOf(data: Device, blkno: number, len: number): string {
  const [hash, block] = [createHash('sha256'), new Uint8Array(BLOCK_SM_SIZE)];
  try {
    for (let b = blkno; b < blkno + len; b++) {
      data.readSync(b * BLOCK_SM_SIZE, block);
      hash.update(block);
    }
  } catch {
    return 'unreadable';
  }
  return hash.digest('hex');
}

/** @param data without it, the extents stand for the contents */
export async function contentsOf(meta: Device, data?: Device): Promise<Contents> {
  const { sb } = await readOfflineSuper(meta);
  const contents: Contents = { files: new Map(), quota: '' };
  let [f, xattr] = [new FileState(), ''];
  for (const { key, value } of openSource(meta, sb).items) {
    if (key[25] === QUOTA_ZONE) contents.quota += text(key) + text(value);
    if (key[25] !== FS_ZONE) continue;
    const [k, v, type] = [viewOf(key), viewOf(value), key[26]];
    if (type === INODE_TYPE) {
      contents.files.set(num(k, 0), f = new FileState());
      [f.nlink, f.uid, f.gid] = [v.getUint32(72, true), v.getUint32(76, true), v.getUint32(80, true)];
      f.mode = v.getUint32(84, true);
      const isDir = f.mode >>> 12 === 4;
      // A directory's size and link count follow from its entries.
      f.attributes = text(value, 88) + (isDir ? '' : text(value, 24, 32));
      f.size = isDir ? 0 : num(v, 0);
    } else if (type === XATTR_TYPE) {
      const start = key[24] === 0 ? 8 + v.getUint8(2) : 0;
      if (key[24] === 0) xattr = text(value, 8, start);
      f.xattrs.set(xattr, (f.xattrs.get(xattr) ?? '') + text(value, start));
    } else if (type === LINK_BACKREF_TYPE) {
      f.names += text(key) + text(value);
      f.links.push({ dir: num(k, 8), value: Buffer.from(value) });
    } else if (type === SYMLINK_TYPE || (type === DATA_EXTENT_TYPE && value[8] !== SEF_UNWRITTEN)) {
      f.data += text(key) + text(value);
      if (type !== DATA_EXTENT_TYPE || num(v, 0) === 0) continue;
      f.blocks.push([num(v, 0), num(k, 16)]);
      if (data !== undefined) f.hashes += hashOf(data, num(v, 0), num(k, 16));
    }
  }
  return contents;
}

export interface Verdict {
  violations: string[];
  /** Files that are gone, and are reported only by a directory and a range of inode numbers. */
  untraced: number;
  /** Files that differ or are gone. */
  changed: number;
}

function foreignOwner(before: Contents, ino: number, f: FileState): number | undefined {
  for (const [other, { blocks, nlink }] of before.files) {
    if (other !== ino && nlink > 0 && blocks.some(([a, aLen]) =>
      f.blocks.some(([b, bLen]) => a < b + bLen && b < a + aLen))) return other;
  }
  return undefined;
}

/** Whether the report has the inode's number in a range, for each directory that led to it. */
function isCovered(before: Contents, after: Contents, report: RepairReport, ino: number): boolean {
  const isLacking = (dir: number): boolean => (after.files.has(dir)
    ? report.losses.some((l) => l.ino === dir
      && l.inodeRanges?.some(([first, last]) => first <= ino && ino <= last) === true)
    : lacks(dir));
  // No path leads to the files in a directory loop.
  const seen = new Set<number>();
  const lacks = (child: number): boolean => {
    if (seen.has(child)) return true;
    seen.add(child);
    return before.files.get(child)?.links.every(({ dir }) => isLacking(dir)) === true;
  };
  return lacks(ino);
}

/** What a loss of each kind allows to differ. */
function unexplained(old: FileState, now: FileState, kinds: ReadonlySet<string>): string[] {
  const allows = (...some: string[]): boolean => ['outdated', ...some].some((k) => kinds.has(k));
  const isOffline = kinds.has('offline') && now.blocks.length === 0 && now.size === old.size;
  const isRestricted = kinds.has('restricted');
  // The mask of an ACL follows the mode.
  const xattrs = (f: FileState): string =>
    [...f.xattrs].filter(([name]) => !isRestricted || name !== ACCESS_ACL).sort().join();
  return [
    old.attributes === now.attributes || allows('attributes') ? [] : 'attributes',
    (old.uid === now.uid && old.gid === now.gid && old.mode === now.mode) || isRestricted
      || allows('attributes') ? [] : 'permissions',
    (old.data === now.data && old.hashes === now.hashes && old.size === now.size) || isOffline
      || allows('unverified') ? [] : 'contents',
    xattrs(old) === xattrs(now) || allows('xattrs', 'attributes') ? [] : 'xattrs',
    old.names === now.names || allows('names', 'lost+found', 'attributes', 'unverified') ? []
      : 'names',
  ].flat();
}

export interface Damage {
  /** What is left of the corrupt leaves. */
  leaves: Buffer[];
  /** A leaf has a flipped bit and other corruption, so `recovered` files may differ in that bit. */
  hasHiddenFlip: boolean;
}

export function compare(before: Contents, after: Contents, report: RepairReport, damage: Damage):
    Verdict {
  const kinds = new Map<number, Set<string>>();
  const of = (ino: number): Set<string> => kinds.get(ino) ?? new Set();
  for (const { ino, kind, restricted } of report.losses) {
    if (kind !== 'unknown') kinds.set(ino, of(ino).add(kind));
    if (restricted !== undefined) kinds.set(ino, of(ino).add('restricted'));
  }
  for (const { ino } of damage.hasHiddenFlip ? report.recovered : []) {
    kinds.set(ino, new Set(['outdated']));
  }
  const named = new Set(report.losses.filter((l) => l.paths.length > 0).map((l) => l.ino));
  const lostFound = [...after.files].find(([, f]) => f.names.includes('lost+found'))?.[0];
  const verdict: Verdict = { violations: [], untraced: 0, changed: 0 };
  const bad = (ino: number, what: string): void => {
    verdict.violations.push(`inode ${ino} ${what}; reported: [${[...of(ino)].join(', ')}]`);
  };
  const isGone = (ino: number): boolean =>
    of(ino).has('removed') || of(ino).has('possibly-deleted');
  for (const [ino, what] of damage.hasHiddenFlip ? [] : widerAccess(before, after)) bad(ino, what);
  for (const [ino, listed] of kinds) {
    if (listed.has('removed') && (before.files.get(ino)?.nlink ?? 0) === 0) bad(ino, 'was deleted');
  }
  for (const [ino, old] of before.files) {
    const now = after.files.get(ino);
    if (old.nlink === 0 && (now?.nlink ?? 0) === 0) continue;
    if (now === undefined) {
      verdict.changed++;
      if (!named.has(ino)
          && old.links.some((l) => damage.leaves.some((leaf) => leaf.includes(l.value)))) {
        bad(ino, 'is not named, although a damaged leaf has its name');
      }
      if (isGone(ino)) continue;
      if (isCovered(before, after, report, ino)) verdict.untraced++;
      else bad(ino, 'is gone');
      continue;
    }
    if (isGone(ino)) bad(ino, 'exists');
    if (unexplained(old, now, new Set()).length > 0) verdict.changed++;
    for (const part of unexplained(old, now, of(ino))) bad(ino, `has other ${part}`);
  }
  for (const [ino, now] of after.files) {
    const old = before.files.get(ino);
    if (old === undefined && now.nlink > 0 && of(ino).size === 0
        && !(ino === lostFound && report.losses.some((l) => l.newPath !== undefined))) {
      bad(ino, 'is back');
    }
    if (of(ino).has('unverified')) {
      if (now.links.some(({ dir }) => dir !== lostFound)) bad(ino, 'is outside lost+found');
      continue;
    }
    const owner = old?.data === now.data ? undefined : foreignOwner(before, ino, now);
    if (owner !== undefined) bad(ino, `has blocks of inode ${owner}`);
  }
  if (before.quota !== after.quota && !of(0).has('quota')) bad(0, 'has other quota rules');
  return verdict;
}
