/**
 * The path of a file as a user may see it. A file that a user waits for can have a hard link in a
 * private directory of someone else, or can have been moved there.
 *
 * Invariant: each name is in a directory that the user can reach and list. The exception is the
 * user's own entry in a directory of root that allows only lookups, such as /home with mode 711.
 */
import type { Peer } from '../../env/os/agent_socket.js';
import { isFatal } from '../stop.js';
import type { Link, Volume } from '../volume/volume.js';
import { ROOT_INO } from '../volume/volume.js';
import { LivePermissions } from './permissions.js';

/** These bound the work for one file. Beyond them it has no path. */
const LINKS_MAX = 100;
const DEPTH_MAX = 256;

/** It caches directories, so use it for one request. */
export class VisiblePaths {
  private readonly user: LivePermissions | null;

  /** @param peer null for root */
  constructor(private readonly volume: Volume, peer: Peer | null) {
    this.user = peer && new LivePermissions(volume, peer);
  }

  /** @returns a path from the root, in latin1 */
  async of(ino: bigint): Promise<string | undefined> {
    const { user, volume } = this;
    try {
      if (user === null) return (await volume.paths(ino, 1))[0]?.toString('latin1');
      await using file = await volume.open(ino);
      if (file === null || file.posix.nlink > LINKS_MAX) return undefined;
      for (const link of await volume.links(ino)) {
        const path = await this.climb(user, link, file.posix.uid);
        if (path !== undefined) return path;
      }
    } catch (e) {
      if (isFatal(e)) throw e;
    }
    return undefined;
  }

  private async climb(user: LivePermissions, first: Link, fileUid: number):
  Promise<string | undefined> {
    const names: string[] = [];
    let [link, uid]: [Link | undefined, number] = [first, fileUid];
    while (link !== undefined && names.unshift(link.name.toString('latin1')) <= DEPTH_MAX) {
      const dirIno: bigint = link.dirIno;
      const dir = await user.searchable(dirIno);
      if (dir === null || !(dir.mayRead || (dir.uid === 0 && uid === user.peer.uid))) break;
      if (dirIno === ROOT_INO) return names.join('/');
      ({ link, uid } = dir);
    }
    return undefined;
  }
}
