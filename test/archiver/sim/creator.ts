/** Creates the inodes of a rebuild in a simulated volume, as the command does on a mount. */
import type { InodeLine } from '../../../host/archiver/catalogue/line.js';
import type { Entry } from '../../../host/archiver/catalogue/snapshot.js';
import { isManagerXattr } from '../../../host/archiver/state/record.js';
import { holesOf } from '../../../host/archiver/restore/contents.js';
import type { InodeCreator } from '../../../host/archiver/restore/rebuild.js';
import type { Leaf } from '../../../host/archiver/restore/versions.js';
import type { SimMount, SimNode } from '../sim_cluster.js';
import { BLOCK } from './history.js';
import type { Manager } from './manager.js';

/** The bytes of an offline block are unknown until it is staged. */
const OFFLINE = { bytes: Buffer.alloc(BLOCK), state: 'offline' } as const;

/** A directory's handle is its path with a final slash. */
export class SimCreator implements InodeCreator<string> {
  private readonly firstPaths = new Map<string, string>();

  constructor(private readonly manager: Manager, private readonly mount: SimMount) {}

  begin(): Promise<string> {
    return Promise.resolve('');
  }

  enter(parent: string, { name }: Entry): Promise<string> {
    const path = parent + name.toString('latin1');
    if (this.mount.lookup(path) === undefined) this.mount.mkdir(path);
    return Promise.resolve(`${path}/`);
  }

  leave(directory: string, { inode }: Pick<Entry, 'inode'>): Promise<void> {
    setAttributes(this.mount.dirty(this.mount.find(directory).ino), inode);
    return Promise.resolve();
  }

  leaf(parent: string, leaf: Leaf): Promise<void> {
    const path = parent + leaf.name.toString('latin1');
    const first = this.firstPaths.get(leaf.id);
    if (first === undefined) this.fill(this.mount.create(path), leaf);
    else this.mount.link(first, path);
    this.firstPaths.set(leaf.id, first ?? path);
    return Promise.resolve();
  }

  drain(): Promise<void> {
    return Promise.resolve();
  }

  private fill(node: SimNode, { inode, contents }: Leaf): void {
    setAttributes(node, inode);
    node.size = Number(inode.size);
    if (contents === null) return;
    node.dataVersion = inode.version;
    const holes = [...holesOf(inode, contents.record)];
    for (let at = 0; at < node.size; at += BLOCK) {
      if (holes.some(([offset, length]) => at >= offset && at < offset + length)) continue;
      node.blocks.set(at / BLOCK, OFFLINE);
    }
    for (const [name, value] of this.manager.recordXattrs(contents, node.dataSeq)) {
      node.xattrs.set(name, value);
    }
  }
}

function setAttributes(node: SimNode, inode: InodeLine): void {
  const { mode, uid, gid, mtime: mtimeNs, ctime: ctimeNs, crtime: crtimeNs } = inode;
  Object.assign(node, { mode, uid, gid, mtimeNs, ctimeNs, crtimeNs });
  for (const { name, value } of inode.xattrs) {
    if (!isManagerXattr(name.toString('latin1'))) node.xattrs.set(name.toString('latin1'), value);
  }
}
