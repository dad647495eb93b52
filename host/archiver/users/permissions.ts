/**
 * Whether a user could read a file or write to a directory, by its mode and POSIX ACL and those
 * of the directories above it.
 *
 * Invariant: an object serves one request, because it caches the verdicts on directories.
 */
import { decodeAcl } from '../../core/acl.js';
import type { Peer } from '../../env/os/agent_socket.js';
import { MAY_READ, MAY_WRITE, permits } from '../../fs/permission.js';
import { nullIfErrno } from '../expected_errors.js';
import { Row } from '../volume/row.js';
import type { Inode, Link, Volume } from '../volume/volume.js';
import { ROOT_INO } from '../volume/volume.js';

const MAY_SEARCH = 1;
const ACL = 'system.posix_acl_access';

/** The row of a batch call, or an inode that is still to be read. */
export type Subject = Row | Inode;

/** Tests for the `MAY_` bits of one inode. A malformed ACL grants nothing. */
async function rightsTo(peer: Peer, inode: Subject): Promise<(want: number) => boolean> {
  // EOPNOTSUPP: the mount has the option noacl.
  const stored = inode instanceof Row ? inode.xattr(ACL)
    : await inode.getXattr(ACL).catch(nullIfErrno('EOPNOTSUPP'));
  const acl = stored && decodeAcl(stored);
  return (want) => (stored === null || acl !== null) &&
    permits(inode.posix, acl, { ...peer, groups: () => peer.groups }, want);
}

interface Directory {
  uid: number;
  mayRead: boolean;
  /** Its entry in its parent. */
  link: Link | undefined;
}

export class LivePermissions {
  private readonly directories = new Map<bigint, Promise<Directory | null>>();

  constructor(private readonly volume: Volume, readonly peer: Peer) {}

  /** The directories come first, because reading the ACL can break a lease. */
  async mayRead(file: Subject): Promise<boolean> {
    if (this.peer.uid === 0) return true;
    for (const { dirIno } of file instanceof Row ? file.links : await this.volume.links(file.ino)) {
      if (await this.mayEnter(dirIno)) return (await rightsTo(this.peer, file))(MAY_READ);
    }
    return false;
  }

  async mayCreateIn(dir: Subject): Promise<boolean> {
    return [0, dir.posix.uid].includes(this.peer.uid) ||
      ((await rightsTo(this.peer, dir))(MAY_WRITE | MAY_SEARCH) && await this.mayEnter(dir.ino));
  }

  async mayEnter(dirIno: bigint): Promise<boolean> {
    // A set visits the members that are added during the loop. Renames can make a cycle of them.
    const inos = new Set([dirIno]);
    for (const ino of inos) {
      const dir = await this.searchable(ino);
      if (dir === null) break;
      if (ino === ROOT_INO) return true;
      if (dir.link !== undefined) inos.add(dir.link.dirIno);
    }
    return false;
  }

  /** @returns null unless the user may search the directory */
  searchable(ino: bigint): Promise<Directory | null> {
    const dir = this.directories.get(ino) ?? this.read(ino);
    this.directories.set(ino, dir);
    return dir;
  }

  private async read(ino: bigint): Promise<Directory | null> {
    await using dir = await this.volume.open(ino);
    const may = dir && await rightsTo(this.peer, dir);
    if (dir === null || may?.(MAY_SEARCH) !== true) return null;

    const [link] = ino === ROOT_INO ? [] : await this.volume.links(ino);
    return { uid: dir.posix.uid, mayRead: may(MAY_READ), link };
  }
}
