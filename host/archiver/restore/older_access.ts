/**
 * A file without a copy comes back in an older version, or as the file that had its name. Those
 * contents may have been private, as before a user removed a secret and then shared the file.
 *
 * Invariant: such a file is left to its owner, unless its permissions and directories grant no more
 * than those that the catalogue last recorded for these contents. `former_access.ts` then checks
 * the directories of the destination.
 */
import { hash } from 'node:crypto';
import { isDeepStrictEqual } from 'node:util';
import type { InodeLine } from '../catalogue/line.js';
import { ACCESS_ACL, currentRecord, recordsOf, xattrMap } from '../catalogue/records.js';
import type { FileRecord } from '../state/record.js';
import { hasSameBytes } from '../state/record.js';
import { exposureOf } from './grants.js';
import type { Place, Report } from './report.js';
import type { Protection } from './user/rights.js';
import { WINDOWS_ACL, archivedProtection } from './user/rights.js';

const GROUP_AND_OTHERS = 0o077;
const SET_ID_BITS = 0o6000;
const DIRECTORIES_MAX = 16;
const CAPABILITIES = 'security.capability';
const IN_OTHER_DIRECTORY = 'this version was in a directory with other permissions';

/** The part of a `Leaf` that decides the access to it. */
interface NewFile {
  inode: InodeLine;
  nlink: number;
  barriers: readonly string[];
  isOwnerOnly?: boolean;
  report(report: Report, place: Place): void;
}

/** Who has access to a file according to one line. */
interface RecordedAccess {
  protection: Protection;
  /** See `PartLines.barriersOf`. */
  barriers: readonly string[];
  nlink: number;
  /** The directories of its names, or one hash of many: each name stores this. */
  dirs: (number | string)[];
}

export interface OlderVersion {
  record: FileRecord;
  /** The line that the record was found in. */
  line: InodeLine;
  /** Absent while no line has shown it. */
  former?: RecordedAccess;
  /** Earlier lines cannot change `former`. */
  isFormerFinal?: boolean;
  /** From the newest and the oldest line that has the record. */
  latest?: RecordedAccess;
  oldest?: RecordedAccess;
}

function directoriesOf({ links }: InodeLine): RecordedAccess['dirs'] {
  const dirs = [...new Set(links.map(({ dir }) => dir))].sort((a, b) => a - b);
  return dirs.length <= DIRECTORIES_MAX ? dirs : [hash('sha256', dirs.join())];
}

/**
 * Takes the lines of a file, newest first. The first one that describes the version's contents
 * decides. No line describes an inconsistent copy, so the oldest one with its record decides.
 * Before release 0.4.0, no line described a version that lived only between two parts. It counts as
 * known if the lines before and after it agree.
 */
export function noteFormerAccess(version: OlderVersion, line: InodeLine,
  barriers: readonly string[]): void {
  if (version.isFormerFinal === true) return;

  const isVersion = (record: FileRecord | null): boolean =>
    record !== null && hasSameBytes(record, version.record);
  const access = { protection: archivedProtection(line), barriers, nlink: line.links.length,
    dirs: directoriesOf(line) };
  if (!recordsOf(line).some(isVersion)) {
    const isBefore = line.crtime === version.line.crtime && line.version <= version.record.version;
    if (isBefore && isDeepStrictEqual(access, version.oldest)) version.former = access;
    version.isFormerFinal = isBefore;
    return;
  }

  version.latest ??= access;
  version.oldest = access;
  version.isFormerFinal = isVersion(currentRecord(line));
  if (version.isFormerFinal || version.record.inconsistentMs !== undefined) version.former = access;
}

function withoutXattrs(inode: InodeLine, ...names: string[]): InodeLine {
  return { ...inode, xattrs: inode.xattrs.filter(({ name }) => !names.includes(name.toString())) };
}

/** @param isSameInode false for the file that had its name */
export function limitOlderVersion<L extends NewFile>(leaf: L, { former, latest }: OlderVersion,
  isSameInode: boolean): L {
  const { inode, nlink } = leaf;
  const shown = archivedProtection(inode);
  if (former === undefined || latest === undefined) {
    const isPrivate = (inode.mode & GROUP_AND_OTHERS) === 0 && shown.windowsAcl === undefined;
    return isPrivate ? leaf : ownerOnly(leaf, 'the permissions of this version are unknown');
  }

  const { protection, protection: { uid, gid, mode }, barriers, dirs } = former;
  const exposure = exposureOf(shown, protection);
  // A later owner keeps only contents that were open to that user, and that gain no privilege.
  const hasPrivileges = (inode.mode & SET_ID_BITS) !== 0 || xattrMap(inode).has(CAPABILITIES);
  const needsSameOwner = exposure === 'owner' || barriers.length > 0 || hasPrivileges;
  if (uid !== inode.uid && needsSameOwner) {
    const asBefore = { ...withoutXattrs(inode, CAPABILITIES), uid, gid, mode };
    return ownerOnly({ ...leaf, inode: asBefore }, `this version belonged to uid ${uid}`);
  }
  if (exposure !== null) return ownerOnly(leaf, 'this version had stricter permissions');
  if (!barriers.every((permissions) => latest.barriers.includes(permissions))) {
    return ownerOnly(leaf);
  }

  // `withFormerAccess` cannot judge hard links, and would close those that have not changed.
  const isInPlace =
    isSameInode && nlink <= former.nlink && latest.dirs.every((dir) => dirs.includes(dir));
  return nlink > 1 && isInPlace ? leaf : { ...leaf, barriers };
}

export function ownerOnly<L extends NewFile>(leaf: L, cause = IN_OTHER_DIRECTORY): L {
  if (leaf.isOwnerOnly === true) return leaf;

  const inode = withoutXattrs(leaf.inode, ACCESS_ACL, WINDOWS_ACL);
  return {
    ...leaf,
    isOwnerOnly: true,
    inode: { ...inode, mode: inode.mode & ~GROUP_AND_OTHERS },
    report(report: Report, place: Place) {
      leaf.report(report, place);
      report.exception(place, 'owner_only', `only its owner has access now, because ${cause}`);
    },
  };
}
