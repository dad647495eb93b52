/**
 * A row: what the manager knows of one inode. The rules are pure functions of rows, so they apply
 * equally to the result of a batch call and to what single calls have read from an open inode.
 *
 * Invariants
 *   - single calls read the attributes first, then the xattrs, and the paths last. A change between
 *     them moves the inode in the meta index, so every cursor comes to it again.
 *   - a hidden xattr that is replaced by another during the listing is not lost
 *   - using a part that was not requested throws, and never looks like an absent part
 */
import assert from 'node:assert/strict';
import type { Fields } from '../../observe/archive/stored.js';
import { decodeJson } from '../../observe/archive/stored.js';
import { nullIfErrno } from '../expected_errors.js';
import type {
  Expected, Extent, Inode, InodeStat, InodeState, Link, PosixStat, Volume,
} from './volume.js';

export const ACLS = ['system.posix_acl_access', 'system.posix_acl_default'];

/** What a caller needs beyond `posix` and `stat`. Each part costs calls on an open inode. */
export interface RowParts {
  /** Lists the hidden xattrs, and selects the values to read. It is called in name order. */
  xattrs?: (name: string, readBytes: number) => boolean;
  /** `xattrs` applies to the visible ones too. */
  visible?: boolean;
  links?: boolean;
  paths?: boolean;
  /** The target of a symlink. */
  target?: boolean;
  /** Whether a regular file's extents are needed. Only an open inode has them. */
  extents?: (state: Pick<InodeState, 'stat' | 'preallocBlocks'>) => boolean;
  /** Of any other inode than a regular file with a name, only `posix` is needed. */
  filesOnly?: boolean;
  /** The same for every inode. Unlike the other calls, this breaks no lease. */
  posixOnly?: boolean;
}

/** Single calls cannot read these attributes of a symlink or a special file. */
export const NO_STAT: InodeStat = {
  metaSeq: 0n, dataSeq: 0n, dataVersion: 0n, size: 0, onlineBlocks: 0, offlineBlocks: 0,
  crtimeNs: 0n, retention: false, projectId: 0n,
};

/** Estimates of the memory for an xattr without its value, a further path, and an extent. */
const XATTR_BYTES = 256;
const PATH_BYTES = 4096;
const EXTENT_BYTES = 64;

const notRequested = (part: string): never => assert.fail(`the row was read without ${part}`);

/** An xattr whose name was listed, and whose value was not requested. */
class Unread {
  constructor(private readonly name: string, readonly hidden: boolean) {}

  get value(): Buffer {
    return notRequested(this.name);
  }
}

/** In the order of their listing. */
export function namesOf({ xattrs }: InodeState, kind: 'hidden' | 'visible'): string[] {
  const names: string[] = [];
  for (const [name, { hidden }] of xattrs) if (hidden === (kind === 'hidden')) names.push(name);
  return names;
}

export class Row implements InodeState {
  readonly posix: PosixStat;
  readonly stat: InodeStat;
  readonly preallocBlocks: number | null;
  readonly target: Buffer | null;
  /** Only a batch call returns data. */
  readonly data: Buffer | null;
  /** Null unless requested, and if the data version changed while they were listed. */
  extents: Extent[] | null = null;
  /** listxattr(2) has failed with E2BIG, so the ACLs are the only visible xattrs in `xattrs`. */
  hasUnlistedXattrs = false;
  private readonly knownXattrs: InodeState['xattrs'] | undefined;
  private readonly knownLinks: Link[] | undefined;
  private knownPaths: Buffer[] | undefined;

  /** @param isAtomic it comes from a batch call, and so shows one instant */
  constructor(readonly ino: bigint, readonly isAtomic: boolean,
    state: Pick<InodeState, 'posix' | 'stat'> & Partial<InodeState>) {
    this.posix = state.posix;
    this.stat = state.stat;
    this.preallocBlocks = state.preallocBlocks ?? null;
    this.target = state.target ?? null;
    this.data = state.data ?? null;
    this.knownXattrs = state.xattrs;
    this.knownLinks = state.links;
  }

  get xattrs(): InodeState['xattrs'] {
    return this.knownXattrs ?? notRequested('xattrs');
  }

  get links(): Link[] {
    return this.knownLinks ?? notRequested('links');
  }

  /** Read after the rest of the row. */
  get paths(): Buffer[] {
    return this.knownPaths ?? notRequested('paths');
  }

  set paths(paths: Buffer[]) {
    this.knownPaths = paths;
  }

  get pathBytes(): number {
    return this.posix.type === 'directory' ? 0 : Math.max(0, this.posix.nlink - 1) * PATH_BYTES;
  }

  /** An estimate of the memory that users can influence. */
  get bytes(): number {
    let bytes = (this.data?.length ?? 0) + (this.extents?.length ?? 0) * EXTENT_BYTES;
    bytes += this.pathBytes;
    for (const xattr of this.knownXattrs?.values() ?? []) {
      bytes += XATTR_BYTES + (xattr instanceof Unread ? 0 : xattr.value.length);
    }
    return bytes;
  }

  /**
   * `metaSeq` stays within a transaction, and a pin changes only the ctime, so both are needed.
   * A merge (`keeper/merge.ts`) can still go unnoticed; it leaves a record of the same bytes.
   */
  get expected(): Required<Expected> {
    const { dataVersion, metaSeq } = this.stat;
    return { ino: this.ino, dataVersion, metaSeq, ctimeNs: this.posix.ctimeNs };
  }

  /** @returns null when the xattr does not exist */
  xattr(name: string): Buffer | null {
    return this.xattrs.get(name)?.value ?? null;
  }

  /** @returns null when the xattr does not exist */
  json(name: string): Fields | null {
    const value = this.xattr(name);
    return value === null ? null : decodeJson(value, `${name} of inode ${this.ino}`);
  }

  names(kind: 'hidden' | 'visible'): string[] {
    return namesOf(this, kind);
  }
}

export function isNamedFile({ type, nlink }: PosixStat): boolean {
  return type === 'file' && nlink > 0;
}

async function readXattrs(file: Inode, wants: NonNullable<RowParts['xattrs']>,
  visible: readonly string[], hasHidden: boolean): Promise<InodeState['xattrs']> {
  const xattrs: InodeState['xattrs'] = new Map();
  for (const name of visible) xattrs.set(name, new Unread(name, false));
  for (const name of hasHidden ? await file.hiddenXattrNames() : []) {
    xattrs.set(name, new Unread(name, true));
  }

  let readBytes = 0;
  for (const name of [...xattrs.keys()].sort()) {
    if (!wants(name, readBytes)) continue;
    const hidden = xattrs.get(name)?.hidden === true;
    const value = await file.getXattr(name);
    // A record disappears only when a later one was created, which the listing may lack.
    if (value === null && hidden) return readXattrs(file, wants, visible, hasHidden);

    if (value === null) xattrs.delete(name);
    else xattrs.set(name, { value, hidden });
    readBytes += value?.length ?? 0;
  }
  return xattrs;
}

export type XattrRow = Pick<Row, 'posix' | 'xattrs' | 'xattr' | 'json' | 'names'>;

/** `rowOf` for a rule that needs only hidden xattrs. It saves the call for `stat`. */
export async function xattrRowOf(file: Inode, wants: (name: string) => boolean): Promise<XattrRow> {
  const xattrs = await readXattrs(file, wants, [], true);
  return new Row(file.ino, false, { posix: file.posix, stat: NO_STAT, xattrs });
}

/**
 * Fills a row with single calls.
 * @param volume only for links and paths
 * @param known the inode's attributes, if just read
 */
export async function rowOf(volume: Volume | null, file: Inode, parts: RowParts,
  known?: InodeStat): Promise<Row> {
  const { ino, posix } = file;
  if (parts.posixOnly === true || (parts.filesOnly === true && !isNamedFile(posix))) {
    return new Row(ino, false, { posix, stat: NO_STAT });
  }

  const hasIoctls = posix.type === 'file' || posix.type === 'directory';
  const stat = known ?? (hasIoctls ? await file.stat() : NO_STAT);
  const state: Partial<InodeState> = {};
  // listxattr(2) returns at most 64 KiB of names.
  const visible = parts.visible === true ? await file.xattrNames().catch(nullIfErrno('E2BIG')) : [];
  if (parts.xattrs) state.xattrs = await readXattrs(file, parts.xattrs, visible ?? ACLS, hasIoctls);
  if (parts.target === true && posix.type === 'symlink') state.target = await file.readlink();
  if (parts.links === true && volume) state.links = await volume.links(ino);

  const row = new Row(ino, false, { ...state, posix, stat });
  row.hasUnlistedXattrs = visible === null;
  if (posix.type === 'file' && parts.extents?.(row) === true) {
    const extents = await file.extents();
    if ((await file.stat()).dataVersion === stat.dataVersion) row.extents = extents;
  }

  // A link that is made after the open moves the inode in the index, so it is seen later.
  if (parts.paths === true && volume) row.paths = await volume.paths(ino, posix.nlink);
  return row;
}
