/**
 * What the volume allows a user now, so that a chmod also protects the earlier versions of a file,
 * and does so before the next catalogue part.
 *
 * Invariants
 *   - it reads only attributes, one path component at a time, and follows no symlink
 *   - its results only restrict what the archived permissions allow
 */
import type { Peer } from '../../../env/os/agent_socket.js';
import { Submounts } from '../../../env/os/submounts.js';
import { asScoutfsError } from '../../../observe/errors.js';
import { BoundedCache } from '../../../util/bounded_cache.js';
import type { InodeLine } from '../../catalogue/line.js';
import { UNVERIFIED, isFromQuarantine } from '../../state/unverified.js';
import { DEFAULT_TUNING } from '../../tuning.js';
import { LivePermissions } from '../../users/permissions.js';
import { typeOf } from '../../volume/file_type.js';
import type { Row } from '../../volume/row.js';
import { RowLookup } from '../../volume/row_pages.js';
import type { Volume } from '../../volume/volume.js';
import { unless } from '../directory.js';
import type { TreeDirectory } from '../tree.js';
import { looksUnfinished, openAt } from '../tree.js';
import type { LiveInode } from './rights.js';
import { ACCESS_ACL, ALL, protectionOf, rightsUnder } from './rights.js';

const CACHED_INODES = 50_000;
/** Stands for a path that another mount covers. */
export const CLOSED_DIRECTORY: LiveInode =
  { dev: 0n, ino: 0, mode: 0o40000, uid: 0, gid: 0, acl: null };

export class CurrentPermissions {
  private readonly rows: RowLookup;
  private readonly directories: LivePermissions;
  private readonly verdicts = new BoundedCache<string, Promise<number>>(CACHED_INODES);
  private readonly owners = new BoundedCache<string, Promise<number | null>>(CACHED_INODES);

  constructor(private readonly user: Peer, volume: Volume,
    private readonly root: TreeDirectory, private readonly submounts = new Submounts()) {
    this.rows = new RowLookup({ volume, tuning: DEFAULT_TUNING },
      { xattrs: (name) => name === ACCESS_ACL || name === UNVERIFIED, visible: true, links: true });
    this.directories = new LivePermissions(volume, user);
  }

  /**
   * An upper bound for an archived file or directory: from the same inode, wherever it is now, and
   * from the inode that has its path, as after a save by rename.
   * @param wasFinished whether a directory is known not to be that of an unfinished restore
   */
  rights(inode: InodeLine, path: readonly Buffer[],
    wasFinished: (ino: number) => boolean = () => true): Promise<number> {
    const key = [inode.ino, inode.crtime, ...path.map((name) => name.toString('latin1'))].join('/');
    return this.verdicts.getOrCompute(key, async () => {
      const [rights, heir] = await Promise.all([this.ofInode(inode), this.at(path)]);
      const hasHeir = heir !== null && typeOf(heir) === typeOf(inode) &&
        (!looksUnfinished(heir) || wasFinished(heir.ino));
      return (rights ?? ALL) & (hasHeir ? rightsUnder(this.user, heir) : ALL);
    });
  }

  /** @returns null if the path does not exist */
  async at(path: readonly Buffer[]): Promise<LiveInode | null> {
    if (path.length === 0) return protectionOf(this.root.file);
    if (this.submounts.covers(path)) return CLOSED_DIRECTORY;
    try {
      await using file = await unless(openAt(this.root, path), 'ENOENT', 'ENOTDIR', 'ELOOP');
      return file && await protectionOf(file);
    } catch (e) {
      // A FUSE mount that a user has made since the request began denies even root.
      if (asScoutfsError(e).errno !== 'EACCES') throw e;
      return CLOSED_DIRECTORY;
    }
  }

  /** Whether a path leads to this directory. A hidden path gives false, like a missing one. */
  async leadsTo(path: readonly Buffer[], ino: bigint): Promise<boolean> {
    return await this.inoAt(path) === ino && await this.directories.mayEnter(ino);
  }

  /** @returns null unless the path leads to an inode with that crtime */
  async ofSuccessor(crtime: bigint, path: readonly Buffer[]): Promise<number | null> {
    const ino = await this.inoAt(path);
    return ino === undefined ? null : await this.ofInode({ ino: Number(ino), crtime });
  }

  /** Includes the directories above it. @returns null if the volume lacks the inode */
  async ofInode(inode: Pick<InodeLine, 'ino' | 'crtime'>): Promise<number | null> {
    const row = await this.rowOf(inode);
    if (row === null) return null;

    const rights = rightsUnder(this.user, { ...row.posix, acl: row.xattr(ACCESS_ACL) });
    for (const { dirIno } of row.links) if (await this.directories.mayEnter(dirIno)) return rights;
    return row.links.length === 0 ? rights : 0;
  }

  /** @returns null if the volume lacks the inode */
  ownerOf(inode: Pick<InodeLine, 'ino' | 'crtime'>): Promise<number | null> {
    return this.owners.getOrCompute(`${inode.ino} ${inode.crtime}`,
      async () => (await this.rowOf(inode))?.posix.uid ?? null);
  }

  private async rowOf({ ino, crtime }: Pick<InodeLine, 'ino' | 'crtime'>): Promise<Row | null> {
    const row = await this.rows.get(BigInt(ino));
    const hasCrtime = row?.posix.type === 'file' || row?.posix.type === 'directory';
    if (!hasCrtime || row.stat.crtimeNs !== crtime) return null;
    return isFromQuarantine(row.posix, row.xattr(UNVERIFIED)) ? null : row;
  }

  private async inoAt(path: readonly Buffer[]): Promise<bigint | undefined> {
    if (this.submounts.covers(path)) return undefined;
    await using file = await openAt(this.root, path).catch(() => null);
    return (await file?.inode())?.ino;
  }
}
