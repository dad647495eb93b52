/**
 * What a repair reports: every file that is not exactly what it was, by inode number and path.
 */
import type { Inode, Timespec } from '../../core/format.js';
import { ScoutfsError } from '../../observe/errors.js';

/** Every kind of loss, with what it means. */
export const LOSSES = {
  'removed': 'the file is gone',
  'possibly-deleted': 'the file is gone, but a user may have deleted it before the damage',
  'offline': 'the data is gone from the volume; the archive has it and stages it on the next read',
  'outdated': 'the latest changes may be missing; verify the contents and attributes',
  'unverified': 'the data blocks may have been reallocated to another file; verify the contents',
  'attributes': 'the directory now belongs to root, has mode 0700 and new times',
  'xattrs': 'xattrs or ACLs may be missing or outdated',
  'names': 'names of the file, or entries of the directory, may be missing or outdated',
  'lost+found': 'the name is lost; it is now in lost+found',
  'quota': 'quota rules may be missing or outdated; see scoutfs quota-list -p MOUNT',
  'fsync': 'commits or sync log records are discarded; unlisted files may also lack their last ' +
    'fsyncs',
  'unknown': 'the directory may have lost entries of which nothing is left',
} as const;
export type LossKind = keyof typeof LOSSES;

export interface NamedInode {
  ino: number;
  /** Every known path before the repair. `?INO` or `?` stands for an unknown directory. */
  paths: string[];
  /** The bytes of all `paths`, if one of them is not valid UTF-8. */
  paths_base64?: string[];
}

export interface Permissions {
  uid: number;
  gid: number;
  /** Without the file type. */
  mode: number;
}

export interface RemovedInode extends Permissions {
  /** In nanoseconds. It tells the inode from another file that has had its name. */
  crtime: string;
  /** With these, a recovery finds what the file may have replaced. Release 0.5.0 omits them. */
  mtime?: string;
  ctime?: string;
  size?: string;
  project?: string;
  /** The access ACL in base64; empty without one. With one, the mode's group bits are its mask. */
  acl?: string;
}

const nsText = ({ sec, nsec }: Timespec): string => String(sec * 1_000_000_000n + BigInt(nsec));

export function removedInode({ uid, gid, mode, crtime, mtime, ctime, size, proj }: Inode,
  acl: Buffer): RemovedInode {
  return { uid, gid, mode: mode & 0o7777, crtime: nsText(crtime), mtime: nsText(mtime),
    ctime: nsText(ctime), size: String(size), project: String(proj), acl: acl.toString('base64') };
}

/** A part of the archive manager's state: a file's record, a container's ledger, or another. */
export type ArchivePart = 'record' | 'ledger' | 'state';

/** `ino` is 0 for a loss that concerns the whole volume. */
export interface Loss extends NamedInode {
  kind: LossKind;
  /** For `lost+found` and `unverified`. */
  newPath?: string;
  /** For `unknown`: inclusive ranges that contain the inode numbers of the vanished files. */
  inodeRanges?: [first: number, last: number][];
  /** The last known owner and mode, if the repair has restricted access (access.ts). */
  restricted?: Permissions;
  /** For `removed`: those of an inode that was intact, but had lost its contents. */
  permissions?: RemovedInode;
  /** What the archive manager has lost. */
  archive?: ArchivePart;
}

export class Losses {
  readonly kinds = new Map<number, Set<LossKind>>();
  /** Inodes with items from an older copy or from the intact sectors of a bad block. */
  readonly recovered = new Set<number>();
  readonly newPaths = new Map<number, string>();
  readonly restricted = new Map<number, Permissions>();
  /** Of the intact inodes that were removed for their contents. */
  readonly permissions = new Map<number, RemovedInode>();
  readonly archiveParts = new Map<number, ArchivePart>();

  has(ino: number, ...some: LossKind[]): boolean {
    return some.some((kind) => this.kinds.get(ino)?.has(kind) === true);
  }

  add(ino: number, kind: LossKind): void {
    const kinds = this.kinds.get(ino) ?? new Set();
    if (kind === 'removed') kinds.clear();
    if (!kinds.has('removed')) kinds.add(kind);
    this.kinds.set(ino, kinds);
  }
}

/** The error for damage that cannot be repaired without guessing. Nothing has been written. */
export function ambiguous(message: string): ScoutfsError {
  return new ScoutfsError('REPAIR_AMBIGUOUS', 'EUCLEAN', { message });
}
