/**
 * What users do in the simulation: random file operations on one mount. Every change is entered in
 * the history before an agent can see it.
 *
 * The top directory decides the rule: `tmp` is never copied, `one` has one copy, `pin` is never
 * released, and everything else has all copies.
 */
import { shareOf } from '../../../host/archiver/state/cursor.js';
import { asScoutfsError } from '../../../host/observe/errors.js';
import type { SimMount } from '../sim_cluster.js';
import { S_IFREG, countBlocks } from '../sim_cluster.js';
import { NOTE, linksOf, userFiles } from './history.js';
import type { Site } from './site.js';
import type { Stream } from './streams.js';

export const FLAGS = 'scoutfs.hide.sam_flags';
const DIRECTORIES = ['a', 'a/b', 'c', 'one', 'pin', 'tmp'];
const PLACES = ['a', 'a', 'a', 'a/b', 'a/b', 'c', 'c', 'one', 'one', 'pin', 'tmp'];
const NAMES = ['f', 'g', 'h\n', '\xff\xfe'];
/** Errors that concurrent users and crashes cause. The oracles judge EIO when an agent sends it. */
const EXPECTED = ['ENOENT', 'ESTALE', 'EEXIST', 'ENOSPC', 'ENOTCONN', 'ENOTEMPTY', 'EIO'];
/** Shorter contents would not be unique. */
const BYTES_MIN = 12;
/** A site with slow links gets these files at once, when its agents have seen each other. */
const BACKLOG = { atMs: 4500, sizes: [80_000, 4100, 4100, 4100, 4100, 4100, 4100] };

export class Workload {
  /** Operations that have not returned, because they wait for offline data. */
  blocked = 0;
  /** The uids of the files with a stage request. */
  readonly requested = new Set<number>();
  private fills = 0;
  private hadBacklog = false;

  constructor(private readonly site: Site) {}

  private get random(): Stream {
    return this.site.random.workload;
  }

  /** Creates those of the workload's directories that do not exist. */
  makeDirectories(): void {
    const { history, mounts: [mount] } = this.site;
    for (const path of DIRECTORIES) {
      if (mount !== undefined && !mount.lookup(path)) mount.mkdir(path).uid = history.newUid();
    }
    this.observe();
  }

  async writeFiles(count: number): Promise<void> {
    for (let i = 0; i < count; i++) await this.rewrite(this.site.mounts[0] as SimMount, this.newPath());
  }

  /** Starts one operation. */
  start(): void {
    this.track(this.operate(this.random.pick(this.site.mounts)));
  }

  startRead(path: string): void {
    this.track(this.random.pick(this.site.mounts).read(path));
  }

  /** Brings files under another rule without changing their inodes. */
  swapDirectories(a: string, b: string): void {
    const mount = this.random.pick(this.site.mounts);
    this.site.trace(`user swaps ${a} and ${b}`);
    if (!mount.lookup(a) || !mount.lookup(b)) return;
    for (const [from, to] of [[a, 'x'], [b, a], ['x', b]] as const) {
      mount.rename(from, to);
      this.observe();
    }
    this.site.count('directory renames');
  }

  private observe(): void {
    this.site.history.observe(this.site.cluster);
  }

  private track(operation: Promise<unknown>): void {
    this.blocked++;
    void operation.catch((e: unknown) => {
      const { errno, message } = asScoutfsError(e);
      if (!EXPECTED.includes(errno)) this.site.violate('read', `a user got ${errno}: ${message}`);
    }).finally(() => {
      this.blocked--;
      this.observe();
    });
  }

  /** Bytes that differ from those of any other call, in every block. */
  private bytes(length: number): Buffer {
    const bytes = Buffer.alloc(length, `${++this.fills};`);
    for (let at = 0; at + BYTES_MIN <= length; at += 512) bytes.writeUInt32LE(at, at + 8);
    return bytes;
  }

  private size(): number {
    return BYTES_MIN + this.random.below(this.random.pick([100, 5000, 5000, 12_000, 12_000, 50_000]));
  }

  private newPath(): string {
    return `${this.random.pick(PLACES)}/${this.random.pick(NAMES)}`;
  }

  private async operate(mount: SimMount): Promise<void> {
    const { site, random: { below } } = this;
    if (site.hasSlowLinks && !this.hadBacklog && site.nowMs >= BACKLOG.atMs) {
      return this.writeBacklog(mount);
    }
    const files = userFiles(site.cluster);
    const what = below(100);
    if (files.length < 4 || what < 22) {
      // A burst, so that containers have several members.
      for (let count = 1 + below(4); count > 0; count--) await this.rewrite(mount, this.newPath());
      return;
    }
    const { path, node } = this.random.pick(files);
    const offset = below(node.size + 1);
    site.trace(`user operation ${what} on ${JSON.stringify(path)}, uid ${node.uid}`);
    if (what < 26 && site.settings.maxDelay !== undefined) await this.keepWriting(mount, path);
    else if (what < 38 && site.hasRangeReads) await this.readRanges(mount, path, offset);
    else if (what < 46) await mount.read(path, below(2) * offset);
    else if (what < 55) await mount.write(path, this.bytes(BYTES_MIN + (this.size() >> 2)), offset);
    else if (what < 58) await mount.truncate(path, BYTES_MIN + below(node.size + 20_000));
    else if (what < 61) mount.growByFallocate(path, node.size + 1 + below(9000));
    else if (what < 64) mount.setXattr(path, NOTE, this.bytes(BYTES_MIN));
    else if (what < 67) this.changeOwner(mount, path);
    else if (what < 71) this.request(mount, path);
    else if (what < 79) await this.saveByRename(mount, path);
    else if (what < 87) mount.unlink(path);
    else if (what < 94) mount.rename(path, this.newPath());
    else if (what < 97) mount.link(path, this.newPath());
    else this.swapDirectories(this.random.pick(['c', 'one', 'a/b']), this.random.pick(['tmp', 'pin']));
  }

  /** A single block, or a few in sequence, so that a window opens. */
  private async readRanges(mount: SimMount, path: string, offset: number): Promise<void> {
    const { site } = this;
    const count = this.random.pick([1, 1, 5]);
    for (let nr = 0; nr < count; nr++) await mount.read(path, offset + nr * 4096, 100);

    const node = mount.lookup(path);
    const isPartial = node !== undefined && countBlocks(node, 'offline') > 0;
    if (isPartial && countBlocks(node, 'online') > 0) site.count('partly online files');
  }

  private async rewrite(mount: SimMount, path: string): Promise<void> {
    const { site, random: { below } } = this;
    if (mount.lookup(path) === undefined) mount.create(path).uid = site.history.newUid();
    else await mount.truncate(path, 0);
    site.trace(`user writes ${JSON.stringify(path)}, uid ${mount.find(path).uid}`);
    await mount.write(path, this.bytes(this.size()));
    // A hole of more than a segment.
    if (below(8) === 0) await mount.write(path, this.bytes(3000), 60_000 + below(30_000));
    this.observe();
  }

  /** The files are in one share, as those of one directory are on a real volume. */
  private async writeBacklog(mount: SimMount): Promise<void> {
    const { site } = this;
    const share = 1 + this.random.below(2);
    this.hadBacklog = true;
    for (const [i, size] of BACKLOG.sizes.entries()) {
      const path = `a/backlog${i}`;
      while (shareOf(mount.create(path).ino) !== share) mount.unlink(path);
      mount.find(path).uid = site.history.newUid();
      await mount.write(path, this.bytes(size));
      this.observe();
    }
  }

  /** As to a log or a database, for longer than `max_delay`. */
  private async keepWriting(mount: SimMount, path: string): Promise<void> {
    const { site, random: { below } } = this;
    for (let count = 0; count < 12; count++) {
      const { size } = mount.find(path);
      await mount.write(path, this.bytes(100), this.random.pick([size, below(size + 1)]));
      this.observe();
      await site.clock.sleep(1500);
    }
  }

  /** As an editor does it. Sometimes the temporary name lasts long enough to be catalogued. */
  private async saveByRename(mount: SimMount, path: string): Promise<void> {
    const { site, site: { history }, random: { below } } = this;
    const temporary = `${path}~`;
    await this.rewrite(mount, temporary);
    if (below(3) === 0) await site.clock.sleep(below(8000));
    const [old, saved] = [mount.find(path), mount.find(temporary)];
    mount.rename(temporary, path);
    this.observe();
    if (old.links.length > 0) return;
    history.of(old).savedAs = { entry: history.of(saved), atMs: site.nowMs,
      link: linksOf(site.cluster, saved).at(-1) ?? '' };
    site.count('saves by rename');
  }

  private changeOwner(mount: SimMount, path: string): void {
    const node = mount.dirty(mount.find(path).ino);
    node.gid = ++this.fills;
    node.mode = S_IFREG | this.random.below(0o1000);
    node.ctimeNs = mount.cluster.nowNs();
  }

  /** RestoreObject of the S3 gateway. Bit 8 is one that the agent must keep. */
  private request(mount: SimMount, path: string): void {
    const node = mount.find(path);
    this.requested.add(node.uid);
    mount.setXattr(path, FLAGS, String(Number(node.xattrs.get(FLAGS) ?? 8) | 1));
  }
}
