/**
 * The path of a file as a user may see it. A file that a user waits for can have a hard link in a
 * private directory of someone else, or can have been moved there.
 *
 * Invariant: each name is in a directory that the user can reach and list. The exception is the
 * user's own entry in a directory of root that allows only lookups, such as /home with mode 711.
 */
import type { Peer } from '../../env/os/agent_socket.js';
import { MAY_READ } from '../../fs/permission.js';
import { isFatal } from '../stop.js';
import type { Link, Volume } from '../volume/volume.js';
import { ROOT_INO } from '../volume/volume.js';
import { MAY_SEARCH, rightsTo } from './permissions.js';

/** These bound the work for one file. Beyond them it has no path. */
const LINKS_MAX = 100;
const DEPTH_MAX = 256;

interface Directory {
  uid: number;
  maySearch: boolean;
  mayRead: boolean;
  link: Link | undefined;
}

/** It caches directories, so use it for one request. */
export class VisiblePaths {
  private readonly directories = new Map<bigint, Promise<Directory | null>>();

  /** @param peer null for root */
  constructor(private readonly volume: Volume, private readonly peer: Peer | null) {}

  /** @returns a path from the root, in latin1 */
  async of(ino: bigint): Promise<string | undefined> {
    const { peer, volume } = this;
    try {
      if (peer === null) return (await volume.paths(ino, 1))[0]?.toString('latin1');
      await using file = await volume.open(ino);
      if (file === null || file.posix.nlink > LINKS_MAX) return undefined;
      for (const link of await volume.links(ino)) {
        const path = await this.climb(peer, link, file.posix.uid);
        if (path !== undefined) return path;
      }
    } catch (e) {
      if (isFatal(e)) throw e;
    }
    return undefined;
  }

  private async climb(peer: Peer, first: Link, fileUid: number): Promise<string | undefined> {
    const names: string[] = [];
    let [link, uid]: [Link | undefined, number] = [first, fileUid];
    while (link !== undefined && names.unshift(link.name.toString('latin1')) <= DEPTH_MAX) {
      const dirIno: bigint = link.dirIno;
      if (!this.directories.has(dirIno)) this.directories.set(dirIno, this.read(peer, dirIno));
      const dir = await this.directories.get(dirIno);
      if (!dir?.maySearch || !(dir.mayRead || (dir.uid === 0 && uid === peer.uid))) break;
      if (dirIno === ROOT_INO) return names.join('/');
      ({ link, uid } = dir);
    }
    return undefined;
  }

  private async read(peer: Peer, ino: bigint): Promise<Directory | null> {
    await using dir = await this.volume.open(ino);
    if (dir === null) return null;
    const may = await rightsTo(peer, dir);
    return { uid: dir.posix.uid, maySearch: may(MAY_SEARCH), mayRead: may(MAY_READ),
      link: (await this.volume.links(ino))[0] };
  }
}
