/**
 * What users do in the simulation: random file operations on one mount.
 *
 * The directory decides the rule: `tmp` is never copied, `one` has one copy, `pin` is never
 * released, and everything else has all copies.
 */
import { asScoutfsError } from '../../../host/observe/errors.js';
import type { SimCluster, SimMount, SimNode } from '../sim_cluster.js';
import { countBlocks, isFile } from '../sim_cluster.js';
import type { Oracles } from './oracles.js';

export const DIRECTORIES = ['a', 'a/b', 'c', 'one', 'pin', 'tmp'];
const PLACES = ['a', 'a', 'a', 'a/b', 'a/b', 'c', 'c', 'one', 'pin', 'tmp'];
const NAMES = ['f', 'g', 'h\n', '\xff\xfe'];
const FLAGS = 'scoutfs.hide.sam_flags';
/** Errors that concurrent users and crashes cause. */
const EXPECTED = ['ENOENT', 'ESTALE', 'EEXIST', 'ENOSPC', 'ENOTCONN', 'ENOTEMPTY'];

export function userFiles(cluster: SimCluster): { path: string; node: SimNode }[] {
  return [...cluster.nodes.values()].filter(isFile)
    .map((node) => ({ path: cluster.pathsOf(node.ino)[0] ?? '.', node }))
    .filter(({ path }) => !path.startsWith('.'));
}

export function isOpenInAgent(cluster: SimCluster, ino: bigint): boolean {
  return [...cluster.mounts].some((mount) => mount.isUp && [...mount.processes].some((process) =>
    [...process.openInodes].some((open) => open.ino === ino)));
}

export class Workload {
  /** Operations that have not returned, because they wait for offline data. */
  blocked = 0;
  private fills = 0;

  constructor(private readonly cluster: SimCluster, private readonly oracles: Oracles,
    private readonly below: (n: number) => number) {}

  /** Starts one operation. */
  start(mount: SimMount): void {
    this.track(this.operate(mount));
  }

  startRead(mount: SimMount, path: string): void {
    this.track(mount.read(path));
  }

  private track(operation: Promise<unknown>): void {
    this.blocked++;
    void operation.catch((e: unknown) => {
      const { errno, message } = asScoutfsError(e);
      if (!EXPECTED.includes(errno)) this.oracles.violate(5, `a user got ${errno}: ${message}`);
    }).finally(() => this.blocked--);
  }

  /** Bytes that differ from those of any other call, in every block. */
  private bytes(length: number): Buffer {
    const bytes = Buffer.alloc(length, `${++this.fills};`);
    for (let at = 0; at + 8 <= length; at += 512) bytes.writeUInt32LE(at, at + 4);
    return bytes;
  }

  private pick<T>(items: readonly T[]): T {
    return items[this.below(items.length)] as T;
  }

  private size(): number {
    return 1 + this.below(this.pick([100, 5000, 5000, 12_000, 12_000, 50_000]));
  }

  private newPath(): string {
    return `${this.pick(PLACES)}/${this.pick(NAMES)}`;
  }

  private async operate(mount: SimMount): Promise<void> {
    const files = userFiles(this.cluster);
    const what = this.below(100);
    if (files.length < 4 || what < 22) {
      // A burst, so that containers have several members.
      for (let count = 1 + this.below(4); count > 0; count--) await this.rewrite(mount);
      return;
    }
    const { path, node } = this.pick(files);
    const offset = this.below(node.size + 1);
    if (what < 50) await mount.read(path, this.below(2) * offset);
    else if (what < 58) await mount.write(path, this.bytes(1 + (this.size() >> 2)), offset);
    else if (what < 61) await mount.truncate(path, this.below(node.size + 20_000));
    else if (what < 64) mount.growByFallocate(path, node.size + 1 + this.below(9000));
    else if (what < 68) mount.setXattr(path, 'user.note', this.bytes(10));
    else if (what < 73) this.request(mount, path);
    else if (what < 79) this.tamper(mount, path);
    else this.changeNames(mount, path, what);
  }

  private async rewrite(mount: SimMount): Promise<void> {
    const path = this.newPath();
    if (mount.lookup(path) !== undefined) await mount.truncate(path, 0);
    await mount.write(path, this.bytes(this.size()));
    // A hole of more than a segment.
    if (this.below(8) === 0) await mount.write(path, this.bytes(3000), 60_000 + this.below(30_000));
  }

  private changeNames(mount: SimMount, path: string, what: number): void {
    this.oracles.noteNames();
    if (what < 88) {
      mount.unlink(path);
    } else if (what < 95) {
      mount.rename(path, this.newPath());
    } else if (what < 98) {
      mount.link(path, this.newPath());
    } else {
      // Brings files under another rule without changing their inodes.
      const [a, b] = [this.pick(['c', 'one']), this.pick(['tmp', 'pin'])];
      for (const [from, to] of [[a, 'x'], [b, a], ['x', b]] as const) mount.rename(from, to);
    }
  }

  /** RestoreObject of the S3 gateway. Bit 8 is one that the agent must keep. */
  private request(mount: SimMount, path: string): void {
    const node = mount.find(path);
    this.oracles.requested.add(node.ino);
    mount.setXattr(path, FLAGS, String(Number(node.xattrs.get(FLAGS) ?? 8) | 1));
  }

  /** STAGE by the file's owner changes bytes and keeps the version. */
  private tamper(mount: SimMount, path: string): void {
    const { ino, blocks, size } = mount.find(path);
    const nr = this.pick([...blocks.keys()]) as number | undefined;
    // Between an agent's checksum and its release, nothing could detect it.
    if (nr === undefined || (nr + 1) * 4096 > size || isOpenInAgent(this.cluster, ino) ||
      countBlocks(mount.find(path), 'offline') > 0) return;
    this.oracles.tampered.add(ino);
    mount.dirty(ino).blocks.set(nr, { bytes: this.bytes(4096), state: 'online' });
  }
}
