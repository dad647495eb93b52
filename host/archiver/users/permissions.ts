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
import type { Inode, Volume } from '../volume/volume.js';
import { ROOT_INO } from '../volume/volume.js';

export const MAY_SEARCH = 1;
const ACL = 'system.posix_acl_access';

/** The row of a batch call, or an inode that is still to be read. */
export type Subject = Row | Inode;

/** Tests for the `MAY_` bits of one inode. A malformed ACL grants nothing. */
export async function rightsTo(peer: Peer, inode: Subject): Promise<(want: number) => boolean> {
  // EOPNOTSUPP: the mount has the option noacl.
  const stored = inode instanceof Row ? inode.xattr(ACL)
    : await inode.getXattr(ACL).catch(nullIfErrno('EOPNOTSUPP'));
  const acl = stored && decodeAcl(stored);
  return (want) => (stored === null || acl !== null) &&
    permits(inode.posix, acl, { ...peer, groups: () => peer.groups }, want);
}

export class LivePermissions {
  /** The parent of each directory that the user may search, else null. */
  private readonly parents = new Map<bigint, Promise<bigint | null>>();

  constructor(private readonly volume: Volume, private readonly peer: Peer) {}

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
      const pending = this.parents.get(ino) ?? this.parentIfSearchable(ino);
      this.parents.set(ino, pending);
      const parent = await pending;
      if (parent === null) break;
      if (ino === ROOT_INO) return true;
      inos.add(parent);
    }
    return false;
  }

  private async parentIfSearchable(ino: bigint): Promise<bigint | null> {
    await using dir = await this.volume.open(ino);
    if (dir === null || !(await rightsTo(this.peer, dir))(MAY_SEARCH)) return null;
    return ino === ROOT_INO ? ino : (await this.volume.links(ino))[0]?.dirIno ?? null;
  }
}
