/**
 * The batch calls of a simulated mount (`sim_volume.ts`). Each inode is a step of its own, so a
 * kill can end a call in the middle, and takes no kernel inode lock.
 */
import { withDataSeq } from '../../host/api/batch.js';
import type {
  BatchCalls, Created, Expected, InodeState, NewFile, XattrChange,
} from '../../host/archiver/volume/volume.js';
import { isMountGone } from '../../host/archiver/stop.js';
import { BLOCK_BYTES, ROOT_INO, roundUpToBlock } from '../../host/archiver/volume/volume.js';
import type { SimNode } from './sim_cluster.js';
import { contentsOf, countBlocks, isFile } from './sim_cluster.js';
import type { SimVolume } from './sim_volume.js';
import { isHidden, posixOf, statOf } from './sim_volume.js';

export class SimBatch implements BatchCalls {
  /** Refuses inodes as a daemon may, for example because they are open. */
  refuses: (ino: bigint) => boolean = () => false;
  /** When each inode was last described with its data. */
  private readonly describedMs = new Map<bigint, number>();

  constructor(private readonly volume: SimVolume) {}

  describe(inos: readonly bigint[], dataBytesMax: number, { replyBytesMax = Infinity } = {}):
  Promise<(InodeState | null)[]> {
    const { volume } = this;
    const asked: { ino: bigint }[] = [];
    let replyBytes = 0;
    for (const ino of inos) {
      if (replyBytes >= replyBytesMax) break;
      for (const value of volume.mount.cluster.nodes.get(ino)?.xattrs.values() ?? []) {
        replyBytes += value.length;
      }
      asked.push({ ino });
    }
    return this.each(asked, () => (dataBytesMax > 0 ? 'read' : 'describe'),
      null, (node) => {
        if (dataBytesMax > 0) this.describedMs.set(node.ino, volume.mount.cluster.clock.monotonicMs());
        const hasData = dataBytesMax > 0 && isFile(node) && node.size <= dataBytesMax &&
          countBlocks(node, 'offline') === 0;
        const posix = posixOf(node);
        const unwritten = [...node.blocks].filter(([, { state }]) => state === 'unwritten');
        return {
          preallocBlocks:
            unwritten.some(([nr]) => nr * BLOCK_BYTES < node.size) ? null : unwritten.length,
          posix, stat: statOf(node), links: volume.linksOf(node),
          xattrs: new Map([...node.xattrs].map(([name, value]) =>
            [name, { value, hidden: isHidden(name) }])),
          target: posix.type === 'symlink' ? node.target : null,
          data: hasData ? contentsOf(node) : null,
        };
      });
  }

  record(changes: readonly XattrChange[]): Promise<boolean[]> {
    const stepOf = ({ set, remove }: XattrChange): string =>
      (set === undefined ? `removexattr ${remove?.[0]}` : `setxattr ${set.at(-1)?.name}`);
    return this.each(changes, stepOf, false, (node, { set = [], remove = [], keepCtime }) => {
      if (set.some(({ name, create }) => !isHidden(name) || (create && node.xattrs.has(name)))) {
        return false;
      }
      for (const { name, value } of set) this.volume.changeXattr(node, name, Buffer.from(value), keepCtime);
      for (const name of remove.filter((each) => node.xattrs.has(each))) {
        this.volume.changeXattr(node, name, null, keepCtime);
      }
      return true;
    });
  }

  release(files: readonly Expected[]): Promise<boolean[]> {
    return this.each(files, () => 'release', false, (node) => {
      this.volume.releaseRange(node, 0, roundUpToBlock(node.size), this.describedMs.get(node.ino));
      return true;
    });
  }

  stage(files: readonly (Expected & { data: Uint8Array })[]): Promise<boolean[]> {
    return this.each(files, () => 'stage', false, (node, { data }) => {
      const { cluster } = this.volume.mount;
      const nrs = [...node.blocks].flatMap(([nr, { state }]) => (state === 'offline' ? nr : []));
      const hasRoom = cluster.usedBytes() + nrs.length * BLOCK_BYTES <= cluster.capacityBytes;
      if (data.length !== node.size || !hasRoom) return false;
      for (const nr of nrs) {
        this.volume.stageBlock(node, nr,
          Buffer.concat([data.subarray(nr * BLOCK_BYTES, (nr + 1) * BLOCK_BYTES)], BLOCK_BYTES));
      }
      return true;
    });
  }

  create(files: readonly NewFile[]): Promise<(Created | null)[]> {
    const { mount } = this.volume;
    const requests = files.map((file) => ({ ino: file.dirIno, file }));
    return this.each(requests, () => 'create file', null, (dir, { file }) => {
      const path = [...mount.cluster.pathsOf(dir.ino), file.name.toString('latin1')].join('/');
      const old = mount.lookup(path);
      if (old !== undefined) return { ino: old.ino, isNew: false };
      const { uid, gid, mtimeNs, ctimeNs, crtimeNs, dataVersion, retention } = file;
      const node = Object.assign(mount.create(path, file.mode),
        { uid, gid, mtimeNs, ctimeNs, crtimeNs, dataVersion, retention, size: Number(file.size) });
      const block = { bytes: Buffer.alloc(BLOCK_BYTES), state: 'offline' } as const;
      for (let nr = 0; file.offline && nr * BLOCK_BYTES < node.size; nr++) node.blocks.set(nr, block);
      for (const { name, value, hasDataSeq } of file.xattrs) {
        node.xattrs.set(name.toString('latin1'),
          hasDataSeq === true ? withDataSeq(value, node.dataSeq) : value);
      }
      return { ino: node.ino, isNew: true };
    });
  }

  private async each<R extends Partial<Expected> & { ino: bigint }, T>(requests: readonly R[],
    stepOf: (request: R) => string, refusal: T, apply: (node: SimNode, request: R) => T):
  Promise<T[]> {
    const results: T[] = [];
    for (const request of requests) {
      const isReadable = await this.volume.step(stepOf(request)).then(() => true, (e: unknown) => {
        if (isMountGone(e)) throw e;
        return false;
      });
      const node = this.volume.mount.get(request.ino);
      const isAccepted = isReadable && node !== undefined &&
        (node.links.length > 0 || node.ino === ROOT_INO) &&
        (['dataVersion', 'metaSeq', 'ctimeNs'] as const).every((key) =>
          (request[key] ?? node[key]) === node[key]) && !this.refuses(request.ino);
      results.push(isAccepted ? apply(node, request) : refusal);
    }
    return results;
  }
}
