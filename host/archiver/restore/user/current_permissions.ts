/**
 * What the volume allows a user now, so that a chmod also protects the earlier versions of a file,
 * and does so before the next catalogue part.
 *
 * Invariants
 *   - it reads only attributes, one path component at a time, and follows no symlink
 *   - its results only restrict what the archived permissions allow
 */
import type { Peer } from '../../../env/os/agent_socket.js';
import { asScoutfsError } from '../../../observe/errors.js';
import { BoundedCache } from '../../../util/bounded_cache.js';
import type { InodeLine } from '../../catalogue/line.js';
import { DEFAULT_TUNING } from '../../tuning.js';
import { LivePermissions } from '../../users/permissions.js';
import { typeOf } from '../../volume/file_type.js';
import { InodeBatch } from '../../volume/inode_batch.js';
import { linksOf } from '../../volume/inode_snapshot.js';
import type { Volume } from '../../volume/volume.js';
import { unless } from '../directory.js';
import type { TreeDirectory } from '../tree.js';
import { inParent } from '../tree.js';
import type { Protection } from './rights.js';
import { ACCESS_ACL, ALL, protectionOf, rightsUnder } from './rights.js';

const CACHED_INODES = 50_000;
const CLOSED_DIRECTORY: Protection = { mode: 0o40000, uid: 0, gid: 0, acl: null };

export class CurrentPermissions {
  private readonly batch: InodeBatch;
  private readonly directories: LivePermissions;
  private readonly verdicts = new BoundedCache<string, Promise<number>>(CACHED_INODES);

  constructor(private readonly user: Peer, volume: Volume,
    private readonly root: TreeDirectory) {
    this.batch = new InodeBatch({ volume, tuning: DEFAULT_TUNING });
    this.directories = new LivePermissions(volume, user);
  }

  /**
   * An upper bound for an archived file or directory: from the same inode, wherever it is now, and
   * from the inode that has its path, as after a save by rename.
   */
  rights(inode: InodeLine, path: readonly Buffer[]): Promise<number> {
    const key = [inode.ino, inode.crtime, ...path.map((name) => name.toString('latin1'))].join('/');
    return this.verdicts.getOrCompute(key, async () => {
      const [rights, heir] = await Promise.all([this.ofInode(inode), this.at(path)]);
      const hasHeir = heir !== null && typeOf(heir) === typeOf(inode);
      return (rights ?? ALL) & (hasHeir ? rightsUnder(this.user, heir) : ALL);
    });
  }

  /** @returns null if the path does not exist */
  async at(path: readonly Buffer[]): Promise<Protection | null> {
    if (path.length === 0) return protectionOf(this.root.file);
    try {
      await using file = await unless(inParent(this.root, path, (dir, name) => dir.openEntry(name)),
        'ENOENT', 'ENOTDIR', 'ELOOP');
      return file && await protectionOf(file);
    } catch (e) {
      // Another user's FUSE mount in the volume, such as sshfs, denies even root.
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
  async ofInode({ ino, crtime }: Pick<InodeLine, 'ino' | 'crtime'>): Promise<number | null> {
    return await this.batch.use(BigInt(ino), async (file) => {
      const hasCrtime = file.posix.type === 'file' || file.posix.type === 'directory';
      if (!hasCrtime || (await file.stat()).crtimeNs !== crtime) return null;
      const acl = await unless(file.getXattr(ACCESS_ACL), 'EOPNOTSUPP');
      const rights = rightsUnder(this.user, { ...file.posix, acl });
      const links = await linksOf(this.batch.volume, file);
      for (const { dirIno } of links) if (await this.directories.mayEnter(dirIno)) return rights;
      return links.length === 0 ? rights : 0;
    });
  }

  private async inoAt(path: readonly Buffer[]): Promise<bigint | undefined> {
    await using file =
      await inParent(this.root, path, (dir, name) => dir.openEntry(name)).catch(() => null);
    return (await file?.inode())?.ino;
  }
}
