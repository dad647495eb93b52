/**
 * One process's view of a simulated mount (`sim_cluster.ts`), as the archive manager's `Volume`.
 *
 * Every call first passes `onStep`, where a simulation lets time pass, injects an error or kills
 * the process. The calls of a killed process never return.
 */
import type { QuotaRule } from '../../host/api/quota.js';
import { quotaRuleText } from '../../host/api/quota.js';
import type {
  DirEntry, Extent, Inode, InodeStat, Link, Position, PosixStat, Space, TempFile, Volume,
  VolumeStat, Waiter, WaiterErrno,
} from '../../host/archiver/volume/volume.js';
import { MOUNT_GONE } from '../../host/archiver/stop.js';
import { BLOCK_BYTES } from '../../host/archiver/volume/volume.js';
import type { DataMismatch } from '../../host/observe/data_mismatches.js';
import { ScoutfsError, errnoError } from '../../host/observe/errors.js';
import { SimBatch } from './sim_batch.js';
import type { SimMount, SimNode } from './sim_cluster.js';
import {
  S_IFDIR, S_IFLNK, S_IFMT, S_IFREG, contentsOf, countBlocks, isFile,
} from './sim_cluster.js';

const XATTR_VALUE_MAX = 65535;
const TOTALS_STALE_MS = 10_000;
const BATCH_ENTRIES = 50;

function latin1(path: string | Buffer): string {
  return Buffer.from(path).toString('latin1');
}

export function isHidden(name: string): boolean {
  return /^scoutfs\.((srch|totl|indx)\.)*hide\./.test(name);
}

export function posixOf(node: SimNode): PosixStat {
  const { mode, uid, gid, size, mtimeNs, ctimeNs } = node;
  const type = isFile(node) ? 'file' : (mode & S_IFMT) === S_IFDIR ? 'directory'
    : (mode & S_IFMT) === S_IFLNK ? 'symlink' : 'other';
  return {
    type, mode, uid, gid, size, mtimeNs, ctimeNs, rdev: node.rdev ?? 0n,
    // The model has no atime. A recovery keeps crtime, except that of a symlink.
    atimeNs: node.atimeNs ?? (type === 'symlink' ? 0n : node.crtimeNs),
    nlink: type === 'directory' ? 2 : node.links.length,
  };
}

export function statOf(node: SimNode): InodeStat {
  return {
    metaSeq: node.metaSeq, dataSeq: node.dataSeq, dataVersion: node.dataVersion, size: node.size,
    onlineBlocks: countBlocks(node, 'online'), offlineBlocks: countBlocks(node, 'offline'),
    crtimeNs: node.crtimeNs, retention: node.retention, projectId: node.projectId ?? 0n,
  };
}

class SimInode implements Inode {
  readonly ino: bigint;
  readonly posix: PosixStat;
  readonly openedMs: number;
  private isClosed = false;

  constructor(private readonly volume: SimVolume, node: SimNode) {
    this.ino = node.ino;
    this.openedMs = volume.mount.cluster.clock.monotonicMs();
    this.posix = posixOf(node);
    volume.openInodes.add(this);
  }

  /** Runs `fn` on the inode, atomically. */
  async call<T>(op: string, fn: (node: SimNode) => T): Promise<T> {
    await this.volume.step(op);
    return this.apply(fn);
  }

  /** The same under the kernel's inode lock. */
  private async callLocked<T>(op: string, fn: (node: SimNode) => T): Promise<T> {
    const { volume, ino } = this;
    await volume.step(op);
    if (volume.mount.space.isLocked(ino)) {
      const call = { ino };
      volume.locking.add(call);
      await volume.mount.space.unlocked(ino);
      volume.locking.delete(call);
      await volume.step('inode lock');
    }
    return this.apply(fn);
  }

  private apply<T>(fn: (node: SimNode) => T): T {
    if (this.isClosed) throw errnoError('EBADF');
    const node = this.volume.mount.get(this.ino);
    if (node === undefined) throw errnoError('ESTALE');
    return fn(node);
  }

  stat(): Promise<InodeStat> {
    return this.call('stat', statOf);
  }

  xattrNames(): Promise<string[]> {
    return this.call('listxattr', (node) => [...node.xattrs.keys()].filter((n) => !isHidden(n)));
  }

  hiddenXattrNames(): Promise<string[]> {
    return this.call('list hidden', (node) => [...node.xattrs.keys()].filter(isHidden).sort());
  }

  async *eachHiddenXattrName(): AsyncGenerator<string> {
    yield* await this.hiddenXattrNames();
  }

  getXattr(name: string): Promise<Buffer | null> {
    return this.call(`getxattr ${name}`, (node) => node.xattrs.get(name) ?? null);
  }

  setXattr(name: string, value: Uint8Array, only?: 'create' | 'replace'): Promise<boolean> {
    return this.callLocked(`setxattr ${name}`, (node) => {
      if (value.length > XATTR_VALUE_MAX) throw errnoError('E2BIG');
      if (only !== undefined && node.xattrs.has(name) === (only === 'create')) return false;
      this.volume.changeXattr(node, name, Buffer.from(value));
      return true;
    });
  }

  removeXattr(name: string): Promise<boolean> {
    return this.callLocked(`removexattr ${name}`, (node) => {
      if (!node.xattrs.has(name)) return false;
      this.volume.changeXattr(node, name, null);
      return true;
    });
  }

  touch(): Promise<void> {
    return this.call('touch', (node) => {
      if (node.retention) throw errnoError('EPERM');
      this.volume.mount.dirty(this.ino);
    });
  }

  async read(offset: number, length: number): Promise<Uint8Array> {
    await this.volume.step('read');
    try {
      return await this.volume.mount.whenOnline(this.ino, offset, length, this.volume, (node) =>
        contentsOf(node, offset, length));
    } finally {
      await this.volume.step('read done');
    }
  }

  async readInto(buffer: Uint8Array, offset: number): Promise<number> {
    const bytes = await this.read(offset, buffer.length);
    buffer.set(bytes);
    return bytes.length;
  }

  /** The model has no page cache. */
  sync(): Promise<void> { return this.volume.sync(); }
  dropCache(): Promise<void> { return Promise.resolve(); }

  extents({ offset, length } = { offset: 0, length: Infinity }): Promise<Extent[]> {
    return this.call('extents', (node) => {
      const extents: Extent[] = [];
      for (const [nr, { state }] of [...node.blocks].sort(([a], [b]) => a - b)) {
        const last = extents.at(-1);
        if (last?.state === state && last.offset + last.length === nr * BLOCK_BYTES) {
          last.length += BLOCK_BYTES;
        } else {
          extents.push({ offset: nr * BLOCK_BYTES, length: BLOCK_BYTES, state });
        }
      }
      return extents.filter((e) => e.offset < offset + length && e.offset + e.length > offset);
    });
  }

  async release(offset: number, length: number, version: bigint): Promise<void> {
    if (offset % BLOCK_BYTES !== 0 || length % BLOCK_BYTES !== 0) throw errnoError('EINVAL');
    await this.call('release', (node) => {
      if (node.dataVersion !== version) throw errnoError('ESTALE');
      this.volume.releaseRange(node, offset, length);
    });
  }

  trim(offset: number, length: number, version: bigint): Promise<void> {
    return this.call('release', (node) => {
      if (node.dataVersion !== version) throw errnoError('ESTALE');
      const { blocks } = this.volume.mount.dirty(this.ino);
      for (let at = offset; at < offset + length; at += BLOCK_BYTES) blocks.delete(at / BLOCK_BYTES);
    });
  }

  punch(offset: number, length: number, version: bigint): Promise<void> {
    return this.call('punch', (node) => {
      if (node.dataVersion !== version) throw errnoError('ESTALE');
      if (node.retention) throw errnoError('EPERM');
      const { mount } = this.volume;
      const blocks = [...node.blocks].filter(([nr]) =>
        nr * BLOCK_BYTES >= offset && nr * BLOCK_BYTES < offset + length);
      if (blocks.some(([, { state }]) => state !== 'offline')) throw errnoError('EINVAL');
      for (const [nr] of blocks) mount.dirty(this.ino).blocks.delete(nr);
      mount.cluster.wakeWaiters();
    });
  }

  stage(bytes: Uint8Array, offset: number, version: bigint): Promise<void> {
    return this.call('stage', (node) => {
      const end = offset + bytes.length;
      if (node.dataVersion !== version) throw errnoError('ESTALE');
      if (offset % BLOCK_BYTES !== 0 || end > node.size ||
        (end % BLOCK_BYTES !== 0 && end !== node.size)) throw errnoError('EINVAL');
      this.volume.mount.cluster.reserve(Math.ceil(bytes.length / BLOCK_BYTES));
      for (let at = 0; at < bytes.length; at += BLOCK_BYTES) {
        this.volume.stageBlock(node, (offset + at) / BLOCK_BYTES,
          Buffer.concat([bytes.subarray(at, at + BLOCK_BYTES)], BLOCK_BYTES));
      }
    });
  }

  readlink(): Promise<Buffer> {
    return this.call('readlink', (node) => node.target);
  }

  async *entries(from = 0n): AsyncGenerator<DirEntry> {
    for (let next = from; ;) {
      const { nodes } = this.volume.mount.cluster;
      const batch = await this.call('readdir', (node) =>
        [...node.entries].filter(([, entry]) => entry.position >= next).slice(0, BATCH_ENTRIES)
          .map(([name, entry]) => ({ ...entry, name, node: nodes.get(entry.ino) as SimNode })));
      if (batch.length === 0) return;
      for (const { name, ino, node, position } of batch) {
        next = position + 1n;
        yield { name: Buffer.from(name, 'latin1'), ino, isFile: isFile(node), next };
      }
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    this.isClosed = true;
    this.volume.openInodes.delete(this);
    return Promise.resolve();
  }
}

class SimTempFile implements TempFile {
  private readonly blocks = new Map<number, Buffer>();
  private size = 0;

  constructor(private readonly volume: SimVolume) {}

  ino(): Promise<bigint> {
    return Promise.resolve(this.volume.mount.cluster.newNode(0).ino);
  }

  async write(bytes: Uint8Array, offset: number): Promise<void> {
    await this.volume.step('write temp');
    for (let at = offset; at < offset + bytes.length; at += BLOCK_BYTES - at % BLOCK_BYTES) {
      const nr = Math.floor(at / BLOCK_BYTES);
      let block = this.blocks.get(nr);
      if (block === undefined) {
        this.volume.mount.cluster.reserve(1);
        this.blocks.set(nr, block = Buffer.alloc(BLOCK_BYTES));
        this.volume.tempBlocks++;
      }
      block.set(bytes.subarray(at - offset, (nr + 1) * BLOCK_BYTES - offset), at % BLOCK_BYTES);
    }
    this.size = Math.max(this.size, offset + bytes.length);
  }

  async truncate(size: number): Promise<void> {
    await this.volume.step('truncate temp');
    this.size = size;
  }

  /** Moves two blocks at a time, so that a kill can leave part of a range offline. */
  async stageInto(to: Inode, move: { from: number; offset: number; length: number },
    version: bigint): Promise<void> {
    if (!(to instanceof SimInode)) throw errnoError('EXDEV');
    if (move.from % BLOCK_BYTES !== 0 || move.offset % BLOCK_BYTES !== 0 ||
      (move.length % BLOCK_BYTES !== 0 && move.from + move.length !== this.size)) {
      throw errnoError('EINVAL');
    }
    for (let start = 0; start < move.length; start += 2 * BLOCK_BYTES) {
      await to.call('move', (node) => {
        if (node.dataVersion !== version) throw errnoError('ESTALE');
        for (const at of [start, start + BLOCK_BYTES].filter((a) => a < move.length)) {
          const [fromNr, nr] = [(move.from + at) / BLOCK_BYTES, (move.offset + at) / BLOCK_BYTES];
          const bytes = this.blocks.get(fromNr);
          if (bytes === undefined) continue;
          if (node.blocks.get(nr)?.state !== 'offline') throw errnoError('EINVAL');
          this.volume.stageBlock(node, nr, bytes);
          node.size = Math.max(node.size,
            nr * BLOCK_BYTES + Math.min(BLOCK_BYTES, this.size - fromNr * BLOCK_BYTES));
          this.blocks.delete(fromNr);
          this.volume.tempBlocks--;
        }
      });
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    this.volume.tempBlocks -= this.blocks.size;
    this.blocks.clear();
    return Promise.resolve();
  }
}

export class SimVolume implements Volume {
  onStep: ((op: string) => void | Promise<void>) | null = null;
  isKilled = false;
  batch: SimBatch | null = new SimBatch(this);
  tempBlocks = 0;
  readonly openInodes = new Set<{ ino: bigint; openedMs: number }>();
  readonly locking = new Set<{ ino: bigint }>();
  private cachedTotals = { atMs: -Infinity, nodes: [] as [string, number][] };

  nextIno?: () => Promise<number | null>;
  skipInos?: (first: number) => Promise<boolean>;

  constructor(readonly mount: SimMount) {
    const { cluster } = mount;
    if (!cluster.skipsInos) return;

    this.nextIno = () => Promise.resolve(cluster.nextIno);
    this.skipInos = async (first) => {
      await this.step('skip inodes');
      cluster.skipInos(first);
      return true;
    };
  }

  kill(): void {
    this.isKilled = true;
    this.mount.processes.delete(this);
    for (const waiter of this.mount.waiters) {
      if (waiter.process === this) this.mount.waiters.delete(waiter);
    }
  }

  /** Never returns once the process is killed. @throws MOUNT_GONE */
  async step(op: string): Promise<void> {
    if (!this.isKilled) await this.onStep?.(op);
    if (this.isKilled) await new Promise(() => undefined);
    if (!this.mount.isUp) throw new ScoutfsError(MOUNT_GONE, 'ENOTCONN');
  }

  async stat(): Promise<VolumeStat> {
    await this.step('statfs');
    const { fsid, committedSeq } = this.mount.cluster;
    return { fsid, rid: this.mount.rid, committedSeq };
  }

  membership(): Promise<string | null> {
    return Promise.resolve([...this.mount.cluster.mounts].map(({ rid }) => rid).join());
  }

  /** The model checks no data, so only tests list any. */
  dataMismatches(): Promise<DataMismatch[]> {
    return Promise.resolve([...this.mount.mismatches]);
  }

  async space(): Promise<Space> {
    await this.step('space');
    const { cluster } = this.mount;
    return {
      totalBytes: cluster.capacityBytes,
      freeBytes: Math.max(0, cluster.capacityBytes - cluster.usedBytes()),
    };
  }

  async sync(): Promise<void> {
    await this.step('sync');
    this.mount.commit();
  }

  async *inodes(after: Position, lastSeq: bigint): AsyncGenerator<Position> {
    for (let at: Position | undefined = after; at !== undefined;) {
      await this.step('walk');
      const batch: Position[] = this.mount.cluster.index(at, lastSeq).slice(0, BATCH_ENTRIES);
      yield* batch;
      at = batch.at(-1);
    }
  }

  async *recentInodes(seq: bigint): AsyncGenerator<Position> {
    await this.step('walk');
    yield* [...this.mount.cluster.committedNodes().values()].filter((node) => node.metaSeq > seq)
      .map((node) => ({ seq: node.metaSeq, ino: node.ino }));
  }

  unlinkedInodes(): Promise<bigint[]> { return Promise.resolve([]); }

  private get rules(): Map<string, QuotaRule> {
    if (!this.mount.cluster.hasQuotas) throw errnoError('EOPNOTSUPP');
    return this.mount.cluster.quotaRules;
  }

  async quotaRules(): Promise<QuotaRule[]> {
    return [...this.rules.values()];
  }

  async addQuotaRule(rule: QuotaRule): Promise<void> {
    await this.step('quota');
    this.rules.set(quotaRuleText(rule).trim(), rule);
  }

  async deleteQuotaRule(rule: QuotaRule): Promise<void> {
    await this.step('quota');
    this.rules.delete(quotaRuleText(rule).trim());
  }

  async *search(name: string): AsyncGenerator<bigint> {
    await this.step('search');
    yield* [...this.mount.cluster.committedNodes().values()].filter((node) => node.xattrs.has(name))
      .map((node) => node.ino).sort((a, b) => (a < b ? -1 : 1));
  }

  async *totals(first: bigint): AsyncGenerator<{ id: bigint; total: number; count: number }> {
    await this.step('totals');
    const { cluster } = this.mount;
    if (cluster.clock.monotonicMs() - this.cachedTotals.atMs >= TOTALS_STALE_MS) {
      const nodes = [...cluster.committedNodes().values()].flatMap((node) => [...node.xattrs]
        .filter(([name]) => name.includes('.totl.'))
        .map(([name, value]): [string, number] => [name, Number(value)]));
      this.cachedTotals = { atMs: cluster.clock.monotonicMs(), nodes };
    }
    const totals = new Map<string, { id: bigint; total: number; count: number }>();
    for (const [name, value] of this.cachedTotals.nodes) {
      const [a, id = ''] = name.split('.').slice(-3);
      if (a !== String(first)) continue;
      const sum = totals.get(id) ?? { id: BigInt(id), total: 0, count: 0 };
      totals.set(id, { ...sum, total: sum.total + value, count: sum.count + 1 });
    }
    yield* totals.values();
  }

  async open(ino: bigint): Promise<Inode | null> {
    await this.step('open');
    const node = this.mount.get(ino);
    return node === undefined ? null : new SimInode(this, node);
  }

  async openPath(path: string | Buffer): Promise<Inode | null> {
    await this.step('open');
    const node = this.mount.lookup(latin1(path));
    return node === undefined ? null : new SimInode(this, node);
  }

  async paths(ino: bigint, max = Infinity): Promise<Buffer[]> {
    await this.step('paths');
    const lock = (of: bigint): void => {
      for (const { dirIno } of this.mount.get(of)?.links ?? []) lock(dirIno);
    };
    lock(ino);
    return this.mount.cluster.pathsOf(ino).slice(0, max).map((path) => Buffer.from(path, 'latin1'));
  }

  async links(ino: bigint): Promise<Link[]> {
    await this.step('links');
    return this.linksOf(this.mount.get(ino));
  }

  linksOf(node: SimNode | undefined): Link[] {
    const { nodes } = this.mount.cluster;
    return (node?.links ?? []).map(({ dirIno, name }) => ({ dirIno,
      position: nodes.get(dirIno)?.entries.get(name)?.position ?? 0n,
      name: Buffer.from(name, 'latin1') }));
  }

  changeXattr(node: SimNode, name: string, value: Buffer | null, keepsCtime = false): void {
    const { mount } = this;
    mount.cluster.observer.xattr?.(node, name, value, this, keepsCtime);
    const dirty = mount.dirty(node.ino);
    if (!keepsCtime) dirty.ctimeNs = mount.cluster.nowNs();
    if (value === null) node.xattrs.delete(name);
    else node.xattrs.set(name, value);
  }

  releaseRange(node: SimNode, offset: number, length: number, describedMs?: number): void {
    const { mount } = this;
    const nrs = [...node.blocks].filter(([nr, { state }]) => state !== 'offline' &&
      nr * BLOCK_BYTES >= offset && nr * BLOCK_BYTES < offset + length).map(([nr]) => nr);
    mount.cluster.observer.release?.(node, nrs, this, describedMs);
    mount.dirty(node.ino);
    for (const [nr, { bytes }] of node.blocks) {
      if (nrs.includes(nr)) node.blocks.set(nr, { bytes, state: 'offline' });
    }
    if (countBlocks(node, 'online') > 0 || node.size === 0) return;
    for (const nr of node.blocks.keys()) if (nr * BLOCK_BYTES >= node.size) node.blocks.delete(nr);
  }

  stageBlock(node: SimNode, nr: number, bytes: Buffer): void {
    const { mount } = this;
    mount.cluster.observer.stage?.(node, nr, bytes, this);
    mount.dirty(node.ino).blocks.set(nr, { bytes, state: 'online' });
    mount.cluster.wakeWaiters();
  }

  async allocatedInos(start: bigint): Promise<bigint[]> {
    await this.step('allocated');
    const { cluster } = this.mount;
    const inGroup = (ino: bigint): boolean => ino >= start && ino >> 10n === start >> 10n;
    for (const other of cluster.mounts) {
      if (other !== this.mount && [...other.undo.keys()].some(inGroup)) other.commit();
    }
    return [...cluster.nodes.keys()].filter(inGroup).sort((a, b) => (a < b ? -1 : 1));
  }

  async create(path: string, type: 'file' | 'directory'): Promise<boolean> {
    await this.step('create');
    if (this.mount.lookup(path) !== undefined) return false;
    this.mount.create(path, type === 'file' ? S_IFREG | 0o600 : S_IFDIR | 0o700);
    return true;
  }

  async pad(path: string): Promise<void> {
    await this.step('truncate');
    if (this.mount.lookup(path) !== undefined) await this.mount.truncate(path, 1);
  }

  async unlink(path: string): Promise<void> {
    await this.step('unlink');
    if (this.mount.lookup(path) !== undefined) this.mount.unlink(path);
  }

  async tempFile(): Promise<TempFile> {
    await this.step('create temp');
    return new SimTempFile(this);
  }

  async waiters(): Promise<Waiter[]> {
    await this.step('waiters');
    return [...this.mount.waiters]
      .map(({ ino, block, needsAll }) => ({ ino, offset: block * BLOCK_BYTES, needsAll }));
  }

  lockWaits(inos: ReadonlySet<bigint>): Promise<bigint[]> {
    return Promise.resolve([...this.locking].map(({ ino }) => ino).filter((ino) => inos.has(ino)));
  }

  async failWaiters(ino: bigint, offset: number, length: number, errno: WaiterErrno,
    only?: 'needsAll'): Promise<void> {
    await this.step('fail waiters');
    const node = this.mount.get(ino);
    for (const waiter of [...this.mount.waiters]) {
      const at = waiter.block * BLOCK_BYTES;
      if (node?.ino !== waiter.ino || at < offset || at >= offset + length) continue;
      if (only !== undefined && !waiter.needsAll) continue;
      this.mount.cluster.observer.failWaiter?.(node, waiter.block, errno, this);
      waiter.wake(errno);
    }
  }

  async openedInodes(afterSerial: number): Promise<{ serial: number; ino: bigint }[]> {
    await this.step('reads');
    return this.mount.opens.map((ino, i) => ({ serial: i + 1, ino })).slice(afterSerial);
  }
}
