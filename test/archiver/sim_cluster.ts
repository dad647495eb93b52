/**
 * A model of a scoutfs cluster for the archive manager's simulations, and what applications do on
 * it. `sim_volume.ts` is the agent's view of one mount.
 *
 * Each mount has one open transaction. Using an inode that another mount has changed commits that
 * mount, as the cluster lock does. A crash undoes the mount's open transaction. An offline block
 * remembers its bytes, so that an oracle can compare what is staged.
 */
import type { QuotaRule } from '../../host/api/quota.js';
import type { Position } from '../../host/archiver/volume/volume.js';
import { BLOCK_BYTES, ROOT_INO, isBefore } from '../../host/archiver/volume/volume.js';
import type { Clock } from '../../host/env/clock.js';
import type { DataMismatch } from '../../host/observe/data_mismatches.js';
import type { ErrnoName } from '../../host/observe/errors.js';
import { errnoError } from '../../host/observe/errors.js';
import { SimSpace } from './sim_space.js';
import { SimVolume } from './sim_volume.js';

export const S_IFMT = 0o170000;
export const S_IFREG = 0o100000;
export const S_IFDIR = 0o040000;
export const S_IFLNK = 0o120000;
const COMMIT_MS = 5000;

/** Immutable. `bytes` has 4096 bytes. */
export interface Block {
  readonly bytes: Buffer;
  readonly state: 'online' | 'offline' | 'unwritten';
}

/** Names are latin1 strings. */
export interface SimNode {
  ino: bigint;
  mode: number;
  uid: number;
  gid: number;
  size: number;
  mtimeNs: bigint;
  ctimeNs: bigint;
  crtimeNs: bigint;
  metaSeq: bigint;
  dataSeq: bigint;
  dataVersion: bigint;
  retention: boolean;
  /** No call changes these three; a test can. */
  rdev?: bigint;
  atimeNs?: bigint;
  projectId?: bigint;
  target: Buffer;
  links: { dirIno: bigint; name: string }[];
  entries: Map<string, { ino: bigint; position: bigint }>;
  nextPosition: bigint;
  xattrs: Map<string, Buffer>;
  blocks: Map<number, Block>;
}

export interface SimWaiter {
  ino: bigint;
  block: number;
  /** null for an application */
  process: SimVolume | null;
  needsAll: boolean;
  wake(errno?: ErrnoName): void;
}

/** What agents do, reported before it takes effect. */
export interface Observer {
  /** @param describedMs for a batch call: when the agent has read the file */
  release?(node: SimNode, blocks: readonly number[], by: SimVolume, describedMs?: number): void;
  stage?(node: SimNode, block: number, bytes: Buffer, by: SimVolume): void;
  xattr?(node: SimNode, name: string, value: Buffer | null, by: SimVolume, keepsCtime: boolean): void;
  failWaiter?(node: SimNode, block: number, errno: ErrnoName, by: SimVolume): void;
}

function cloneNode(node: SimNode): SimNode {
  return { ...node, links: [...node.links], entries: new Map(node.entries),
    xattrs: new Map(node.xattrs), blocks: new Map(node.blocks) };
}

export function isFile(node: SimNode): boolean {
  return (node.mode & S_IFMT) === S_IFREG;
}

/** A file's bytes, including those of its offline blocks. */
export function contentsOf(node: SimNode, offset = 0, length = Infinity): Buffer {
  const bytes = Buffer.alloc(Math.max(0, Math.min(length, node.size - offset)));
  for (let at = -(offset % BLOCK_BYTES); at < bytes.length; at += BLOCK_BYTES) {
    node.blocks.get((offset + at) / BLOCK_BYTES)?.bytes.copy(bytes, Math.max(0, at), Math.max(0, -at));
  }
  return bytes;
}

export function countBlocks(node: SimNode, state: Block['state']): number {
  let count = 0;
  for (const block of node.blocks.values()) if (block.state === state) count++;
  return count;
}

/** The five groups of inode numbers that `newNode` fills together. */
const INO_ROUND = 5 * 1024;

export class SimCluster {
  readonly nodes = new Map<bigint, SimNode>();
  readonly mounts = new Set<SimMount>();
  /** By their text. They are durable at once, and not enforced. */
  readonly quotaRules = new Map<string, QuotaRule>();
  /** False for format 1. */
  hasQuotas = true;
  observer: Observer = {};
  capacityBytes = 2 ** 30;
  /** Whether writers wait for space, and how often one has. */
  writersWait = false;
  spaceWaits = 0;
  /** Whether its mounts have the control file `next_ino`, unlike those of upstream's module. */
  skipsInos = false;
  /** Called after each commit. */
  onCommit: (() => void) | null = null;
  private lastSeq = 1n;
  private lastRid = 0n;
  private inodesMade = 0n;

  constructor(readonly clock: Clock, readonly fsid = 1n) {
    this.nodes.set(ROOT_INO, { ...this.newNode(S_IFDIR | 0o755), ino: ROOT_INO, metaSeq: 1n });
  }

  mount(): SimMount {
    const mount = new SimMount(this, ++this.lastRid);
    this.mounts.add(mount);
    return mount;
  }

  nowNs(): bigint {
    const { sec, nsec } = this.clock.now();
    return BigInt(sec) * 1_000_000_000n + BigInt(nsec);
  }

  nextSeq(): bigint {
    return ++this.lastSeq;
  }

  /** Inode numbers are spread over several groups of 1024, as several directories would do. */
  newNode(mode: number): SimNode {
    const nr = this.inodesMade++;
    const [lane, inLane] = [nr % 5n, nr / 5n];
    const now = this.nowNs();
    return {
      ino: (1n + lane + 5n * (inLane / 1024n)) * 1024n + inLane % 1024n, mode, uid: 0, gid: 0,
      size: 0, mtimeNs: now, ctimeNs: now, crtimeNs: now, metaSeq: 0n, dataSeq: 0n, dataVersion: 0n,
      retention: false, target: Buffer.alloc(0), links: [], entries: new Map(), nextPosition: 2n,
      xattrs: new Map(), blocks: new Map(),
    };
  }

  get nextIno(): number {
    return 1024 + Math.ceil(Number(this.inodesMade) / INO_ROUND) * INO_ROUND;
  }

  skipInos(first: number): void {
    if (first > this.nextIno) this.inodesMade = BigInt(Math.ceil(first / INO_ROUND) * INO_ROUND);
  }

  get committedSeq(): bigint {
    let seq = this.lastSeq;
    for (const { seq: open } of this.mounts) if (open !== null && open <= seq) seq = open - 1n;
    return seq;
  }

  commitAll(): void {
    for (const mount of this.mounts) mount.commit();
  }

  /** The inodes as they would be after a crash of all mounts. */
  committedNodes(): Map<bigint, SimNode> {
    const nodes = new Map(this.nodes);
    for (const mount of this.mounts) {
      for (const [ino, before] of mount.undo) {
        if (before === null) nodes.delete(ino);
        else nodes.set(ino, before);
      }
    }
    return nodes;
  }

  /** An unmounted copy of the committed state, as from a metadata dump. */
  clone(clock = this.clock): SimCluster {
    const copy = new SimCluster(clock, this.fsid);
    for (const [ino, node] of this.committedNodes()) copy.nodes.set(ino, cloneNode(node));
    for (const [text, rule] of this.quotaRules) copy.quotaRules.set(text, rule);
    const { capacityBytes, lastSeq, lastRid, inodesMade, skipsInos } = this;
    return Object.assign(copy, { capacityBytes, lastSeq, lastRid, inodesMade, skipsInos });
  }

  /** The committed meta index. */
  index(after: Position, lastSeq: bigint): Position[] {
    const limit = lastSeq < this.committedSeq ? lastSeq : this.committedSeq;
    if (after.seq > limit) return [];
    return [...this.committedNodes().values()].filter(({ metaSeq }) => metaSeq >= after.seq)
      .map((node) => ({ seq: node.metaSeq, ino: node.ino }))
      .filter((at) => at.seq <= limit && isBefore(after, at))
      .sort((a, b) => (isBefore(a, b) ? -1 : 1));
  }

  /** Freed blocks count as used until they are committed. */
  usedBytes(): number {
    const used = (node: SimNode | null | undefined): number =>
      (node === null || node === undefined ? 0 : node.blocks.size - countBlocks(node, 'offline'));
    let blocks = 0;
    for (const node of this.nodes.values()) blocks += used(node);
    for (const mount of this.mounts) {
      for (const [ino, before] of mount.undo) {
        blocks += Math.max(0, used(before) - used(this.nodes.get(ino)));
      }
      for (const process of mount.processes) blocks += process.tempBlocks;
    }
    return blocks * BLOCK_BYTES;
  }

  /** @throws ENOSPC */
  reserve(blocks: number): void {
    if (blocks > 0 && this.usedBytes() + blocks * BLOCK_BYTES > this.capacityBytes) {
      throw errnoError('ENOSPC', 'No space left on device');
    }
  }

  /** Wakes the waiters of all mounts whose block is not offline any more. */
  wakeWaiters(): void {
    for (const mount of this.mounts) {
      for (const waiter of [...mount.waiters]) {
        const block = this.nodes.get(waiter.ino)?.blocks.get(waiter.block);
        if (block?.state !== 'offline') waiter.wake();
      }
    }
  }

  /** All paths of an inode, without committing anything. */
  pathsOf(ino: bigint): string[] {
    return (this.nodes.get(ino)?.links ?? []).map(({ dirIno, name }) =>
      (dirIno === ROOT_INO ? name : `${this.pathsOf(dirIno)[0] ?? ''}/${name}`));
  }
}

export class SimMount {
  /** of the open transaction */
  seq: bigint | null = null;
  /** The inodes as they were before the open transaction; null for new ones. */
  readonly undo = new Map<bigint, SimNode | null>();
  readonly waiters = new Set<SimWaiter>();
  readonly processes = new Set<SimVolume>();
  readonly opens: bigint[] = [];
  readonly mismatches: DataMismatch[] = [];
  readonly space: SimSpace;
  isUp = true;

  constructor(readonly cluster: SimCluster, readonly rid: bigint) {
    this.space = new SimSpace(this);
  }

  /** The view of a new process on this mount. */
  volume(): SimVolume {
    const volume = new SimVolume(this);
    this.processes.add(volume);
    return volume;
  }

  commit(): void {
    if (this.seq === null) return;
    this.seq = null;
    this.undo.clear();
    this.cluster.onCommit?.();
  }

  /**
   * Loses the open transaction. Blocked applications get ENOTCONN; agents find their mount gone.
   * @param keepsOverwrites whether data that was overwritten in place in this file is on the disk
   */
  crash(keepsOverwrites: (ino: bigint) => boolean = () => false): void {
    const { nodes, mounts } = this.cluster;
    for (const [ino, before] of this.undo) {
      const after = nodes.get(ino);
      if (before === null) {
        nodes.delete(ino);
        continue;
      }
      if (after !== undefined && after.dataVersion !== before.dataVersion && keepsOverwrites(ino)) {
        for (const [nr, block] of before.blocks) {
          const written = after.blocks.get(nr);
          if (block.state !== 'online' || written?.state !== 'online') continue;
          const bytes = Buffer.from(written.bytes)
            .fill(0, Math.min(BLOCK_BYTES, Math.max(0, before.size - nr * BLOCK_BYTES)));
          before.blocks.set(nr, { bytes, state: 'online' });
        }
      }
      nodes.set(ino, before);
    }
    this.undo.clear();
    this.seq = null;
    this.isUp = false;
    mounts.delete(this);
    for (const waiter of [...this.waiters]) waiter.wake('ENOTCONN');
  }

  /** An inode for reading. */
  get(ino: bigint): SimNode | undefined {
    if (!this.isUp) throw errnoError('ENOTCONN');
    for (const other of this.cluster.mounts) {
      if (other !== this && other.undo.has(ino)) other.commit();
    }
    return this.cluster.nodes.get(ino);
  }

  /** An inode for changing. @throws ESTALE */
  dirty(ino: bigint, created?: SimNode): SimNode {
    const node = created ?? this.get(ino);
    if (node === undefined) throw errnoError('ESTALE');
    if (this.seq === null) {
      const seq = this.seq = this.cluster.nextSeq();
      this.cluster.clock.after(COMMIT_MS, () => { if (this.seq === seq) this.commit(); });
    }
    if (!this.undo.has(ino)) this.undo.set(ino, created === undefined ? cloneNode(node) : null);
    this.cluster.nodes.set(ino, node);
    node.metaSeq = this.seq;
    return node;
  }

  lookup(path: string): SimNode | undefined {
    let node = this.get(ROOT_INO);
    for (const name of path.split('/').filter((part) => part !== '' && part !== '.')) {
      const ino = node?.entries.get(name)?.ino;
      node = ino === undefined ? undefined : this.get(ino);
    }
    return node;
  }

  /** @throws ENOENT */
  find(path: string): SimNode {
    const node = this.lookup(path);
    if (node === undefined) throw errnoError('ENOENT', `${path} not found`);
    return node;
  }

  /** @throws EEXIST */
  create(path: string, mode = S_IFREG | 0o644): SimNode {
    if (this.lookup(path) !== undefined) throw errnoError('EEXIST');
    this.parentOf(path);
    const made = this.cluster.newNode(mode);
    const node = this.dirty(made.ino, made);
    node.dataSeq = node.metaSeq;
    this.addName(node.ino, path);
    return node;
  }

  mkdir(path: string): SimNode {
    return this.create(path, S_IFDIR | 0o755);
  }

  symlink(target: string, path: string): void {
    const node = this.create(path, S_IFLNK | 0o777);
    node.target = Buffer.from(target, 'latin1');
    node.size = node.target.length;
  }

  link(from: string, to: string): void {
    if (this.lookup(to) !== undefined) throw errnoError('EEXIST');
    this.addName(this.find(from).ino, to);
  }

  /** Also removes an empty directory. */
  unlink(path: string): void {
    const { ino, entries } = this.find(path);
    if (entries.size > 0) throw errnoError('ENOTEMPTY');
    if (this.removeName(path).links.length === 0) this.cluster.nodes.delete(ino);
    this.cluster.wakeWaiters();
  }

  rename(from: string, to: string): void {
    const { ino } = this.find(from);
    this.parentOf(to);
    if (to.startsWith(`${from}/`)) throw errnoError('EINVAL');
    const replaced = this.lookup(to);
    if (replaced?.ino === ino) return;
    if (replaced !== undefined) this.unlink(to);
    this.removeName(from);
    this.addName(ino, to);
  }

  setXattr(path: string, name: string, value: string | Buffer | null): void {
    const node = this.dirty(this.find(path).ino);
    if (value === null) node.xattrs.delete(name);
    else node.xattrs.set(name, Buffer.from(value));
    node.ctimeNs = this.cluster.nowNs();
  }

  /** Creates the file if necessary. Waits until it is online. */
  async write(path: string, bytes: Uint8Array, offset = 0): Promise<void> {
    const { ino } = this.lookup(path) ?? this.create(path);
    await this.space.write(ino, () => this.whenOnline(ino, 0, Infinity, null, ({ blocks }) => {
      const [first, end] = [Math.floor(offset / BLOCK_BYTES), offset + bytes.length];
      const nrs = Array.from({ length: Math.ceil(end / BLOCK_BYTES) - first }, (_, i) => first + i);
      const needed = nrs.filter((nr) => !blocks.has(nr)).length;
      if (this.cluster.writersWait) this.space.admit(ino, needed, blocks.size > 0);
      this.cluster.reserve(needed);
      const node = this.changeData(ino);
      for (const nr of nrs) {
        const block = Buffer.from(node.blocks.get(nr)?.bytes ?? Buffer.alloc(BLOCK_BYTES));
        const start = Math.max(offset, nr * BLOCK_BYTES);
        block.set(bytes.subarray(start - offset, (nr + 1) * BLOCK_BYTES - offset),
          start % BLOCK_BYTES);
        node.blocks.set(nr, { bytes: block, state: 'online' });
      }
      node.size = Math.max(node.size, end);
    }, true));
  }

  async truncate(path: string, size: number): Promise<void> {
    const { ino } = this.find(path);
    await this.whenOnline(ino, 0, size, null, () => {
      const node = this.changeData(ino);
      for (const [nr, block] of [...node.blocks]) {
        const kept = size - nr * BLOCK_BYTES;
        if (kept <= 0) node.blocks.delete(nr);
        else if (kept < BLOCK_BYTES) {
          node.blocks.set(nr, { ...block, bytes: Buffer.from(block.bytes).fill(0, kept) });
        }
      }
      node.size = size;
    }, true);
    this.cluster.wakeWaiters();
  }

  /** As on a mount of the kernel module: changes the version, and does not wait. */
  growByFallocate(path: string, size: number): void {
    const { ino, size: before } = this.find(path);
    if (size <= before) return;
    const [first, end] = [Math.ceil(before / BLOCK_BYTES), Math.ceil(size / BLOCK_BYTES)];
    this.cluster.reserve(end - first);
    const node = this.dirty(ino);
    for (let nr = first; nr < end; nr++) {
      node.blocks.set(nr, { bytes: Buffer.alloc(BLOCK_BYTES), state: 'unwritten' });
    }
    node.size = size;
    node.dataVersion++;
  }

  /** Reads as an application does. @throws the errno that an agent fails the wait with */
  async read(path: string, offset = 0, length = Infinity): Promise<Buffer> {
    const { ino } = this.find(path);
    this.opens.push(ino);
    return this.whenOnline(ino, offset, length, null, (node) => contentsOf(node, offset, length));
  }

  /** Runs `then` at a moment at which no block of a range is offline. */
  async whenOnline<T>(ino: bigint, offset: number, length: number, process: SimVolume | null,
    then: (node: SimNode) => T, needsAll = false): Promise<T> {
    for (;;) {
      const node = this.get(ino);
      if (node === undefined) throw errnoError('ESTALE');
      const block = Math.min(...[...node.blocks].filter(([nr, { state }]) => state === 'offline' &&
        (nr + 1) * BLOCK_BYTES > offset && nr * BLOCK_BYTES < offset + length).map(([nr]) => nr));
      if (block === Infinity) return then(node);
      await new Promise<void>((resolve, reject) => {
        const waiter: SimWaiter = { ino, block, process, needsAll, wake: (errno) => {
          this.waiters.delete(waiter);
          if (errno === undefined) resolve();
          else reject(errnoError(errno));
        } };
        this.waiters.add(waiter);
      });
    }
  }

  private changeData(ino: bigint): SimNode {
    const node = this.dirty(ino);
    node.dataVersion++;
    node.dataSeq = node.metaSeq;
    node.mtimeNs = node.ctimeNs = this.cluster.nowNs();
    return node;
  }

  private parentOf(path: string): { dir: SimNode; name: string } {
    const slash = path.lastIndexOf('/');
    const dir = this.find(path.slice(0, Math.max(0, slash)));
    if ((dir.mode & S_IFMT) !== S_IFDIR) throw errnoError('ENOTDIR');
    return { dir, name: path.slice(slash + 1) };
  }

  addName(ino: bigint, path: string): void {
    const { dir: { ino: dirIno }, name } = this.parentOf(path);
    const [dir, node] = [this.dirty(dirIno), this.dirty(ino)];
    dir.entries.set(name, { ino, position: dir.nextPosition++ });
    dir.size += name.length;
    node.links.push({ dirIno, name });
    dir.mtimeNs = dir.ctimeNs = node.ctimeNs = this.cluster.nowNs();
  }

  private removeName(path: string): SimNode {
    const { dir: { ino: dirIno }, name } = this.parentOf(path);
    const [node, dir] = [this.dirty(this.find(path).ino), this.dirty(dirIno)];
    dir.entries.delete(name);
    dir.size -= name.length;
    node.links = node.links.filter((link) => link.dirIno !== dirIno || link.name !== name);
    dir.mtimeNs = dir.ctimeNs = node.ctimeNs = this.cluster.nowNs();
    return node;
  }
}
