/**
 * A simulated mount as the destination of `restore`, `adopt` and `rebuild`. Every call passes the
 * `onStep` of its process.
 */
import type { FileStat, NewAttributes } from '../../host/api/file.js';
import { timestampOf } from '../../host/api/file.js';
import type { InodeLine } from '../../host/archiver/catalogue/line.js';
import type {
  TreeDirectory, TreeFile, TreeFileSystem, TreeStat,
} from '../../host/archiver/restore/tree.js';
import { UNFINISHED_MODE } from '../../host/archiver/restore/tree.js';
import type { Extent, Inode } from '../../host/archiver/volume/volume.js';
import { BLOCK_BYTES, ROOT_INO } from '../../host/archiver/volume/volume.js';
import { encodePath } from '../../host/env/os/path_bytes.js';
import { counterAfterLoad } from '../../host/core/load_gap.js';
import { errnoError } from '../../host/observe/errors.js';
import type { SimCluster, SimNode } from './sim_cluster.js';
import { S_IFDIR, S_IFLNK, S_IFMT, S_IFREG } from './sim_cluster.js';
import { SimVolume } from './sim_volume.js';
import { isHidden, posixOf, statOf } from './sim_volume.js';

/** The bytes of an offline block are unknown until it is staged. */
const OFFLINE = { bytes: Buffer.alloc(BLOCK_BYTES), state: 'offline' } as const;

const latin1 = (name: string | Uint8Array): string => Buffer.from(name).toString('latin1');
const nsOf = ({ sec, nsec }: FileStat['crtime']): bigint => sec * 1_000_000_000n + BigInt(nsec);
const isDirectory = (node?: SimNode): boolean => ((node?.mode ?? 0) & S_IFMT) === S_IFDIR;

class SimFile implements TreeFile {
  constructor(private readonly volume: SimVolume, readonly ino: bigint,
    readonly mode: TreeFile['mode']) {}

  inode(): Promise<TreeStat> {
    return this.get('fstat', (node) => {
      const { mode, nlink, uid, gid, size, ...rest } = posixOf(node);
      return { ...rest, dev: 1n, ino: node.ino, mode: BigInt(mode), nlink: BigInt(nlink),
        uid: BigInt(uid), gid: BigInt(gid), size: BigInt(size) };
    });
  }

  async stat(): Promise<FileStat> {
    const stat = await this.get('stat', statOf);
    return { ...stat, onlineBlocks: BigInt(stat.onlineBlocks),
      offlineBlocks: BigInt(stat.offlineBlocks), crtime: timestampOf(stat.crtimeNs) };
  }

  attributes(): Promise<{ retention: boolean }> {
    return this.get('stat', statOf);
  }

  setAttributes(a: NewAttributes): Promise<void> {
    return this.change('set attributes', (node) => {
      if (a.ctime !== undefined) node.ctimeNs = nsOf(a.ctime);
      if (a.crtime !== undefined) node.crtimeNs = nsOf(a.crtime);
      node.retention = a.retention ?? node.retention;
      node.dataVersion = a.dataVersion ?? node.dataVersion;
      node.size = Number(a.size ?? node.size);
      if (a.offline !== true) return;
      for (let nr = 0; nr * BLOCK_BYTES < node.size; nr++) node.blocks.set(nr, OFFLINE);
    });
  }

  punchOffline(r: Parameters<TreeFile['punchOffline']>[0]): Promise<void> {
    return this.with((file) => file.punch(Number(r.offset), Number(r.length), r.dataVersion));
  }

  async *read(from: bigint | number = 0, length: bigint | number = Infinity):
  AsyncGenerator<Uint8Array, void, undefined> {
    yield await this.with((file) => file.read(Number(from), Number(length)));
  }

  write(bytes: Uint8Array, offset: bigint | number): Promise<void> {
    const [start, end] = [Number(offset), Number(offset) + bytes.length];
    return this.changeData('write', (node) => {
      this.volume.mount.cluster.reserve(Math.ceil(bytes.length / BLOCK_BYTES));
      for (let at = start; at < end; at += BLOCK_BYTES - at % BLOCK_BYTES) {
        const nr = Math.floor(at / BLOCK_BYTES);
        const block = Buffer.from((node.blocks.get(nr) ?? OFFLINE).bytes);
        block.set(bytes.subarray(at - start, (nr + 1) * BLOCK_BYTES - start), at % BLOCK_BYTES);
        node.blocks.set(nr, { bytes: block, state: 'online' });
      }
      node.size = Math.max(node.size, end);
    });
  }

  truncate(bytes: number | bigint): Promise<void> {
    const size = Number(bytes);
    return this.changeData('truncate', (node) => {
      for (const nr of node.blocks.keys()) if (nr * BLOCK_BYTES >= size) node.blocks.delete(nr);
      node.size = size;
    });
  }

  chown(uid: number, gid: number): Promise<void> {
    return this.change('chown', (node) => { Object.assign(node, { uid, gid }); });
  }

  chmod(mode: number): Promise<void> {
    return this.change('chmod', (node) => { node.mode = (node.mode & S_IFMT) | mode; });
  }

  setTimes(_: bigint, mtimeNs: bigint): Promise<void> {
    return this.change('utimes', (node) => { node.mtimeNs = mtimeNs; });
  }

  getXattr(name: string | Uint8Array): Promise<Buffer | null> {
    return this.get('getxattr', (node) => node.xattrs.get(latin1(name)) ?? null);
  }

  setXattr(name: string | Uint8Array, value: string | Uint8Array): Promise<void> {
    return this.change(`setxattr ${latin1(name)}`,
      (node) => { node.xattrs.set(latin1(name), Buffer.from(value)); });
  }

  removeXattr(name: string | Uint8Array): Promise<boolean> {
    return this.change('removexattr', (node) => node.xattrs.delete(latin1(name)));
  }

  listXattrs(hidden = false): Promise<Buffer[]> {
    return this.get('listxattr', (node) => [...node.xattrs.keys()]
      .filter((name) => isHidden(name) === hidden).map((name) => Buffer.from(name, 'latin1')));
  }

  async *hiddenXattrs(): AsyncGenerator<Buffer, void, undefined> {
    yield* await this.listXattrs(true);
  }

  listExtents(): Promise<Extent[]> { return this.with((file) => file.extents()); }
  readLink(): Promise<Buffer> { return this.get('readlink', (node) => node.target); }
  reopen(): Promise<TreeFile> { return Promise.resolve(new SimFile(this.volume, this.ino, 'r')); }
  sync(): Promise<void> { return this.volume.sync(); }
  close(): Promise<void> { return Promise.resolve(); }
  [Symbol.asyncDispose](): Promise<void> { return this.close(); }

  private async with<T>(use: (file: Inode) => Promise<T>): Promise<T> {
    await using file = await this.volume.open(this.ino);
    if (file === null) throw errnoError('ESTALE');
    return await use(file);
  }

  private async get<T>(op: string, use: (node: SimNode) => T): Promise<T> {
    await this.volume.step(op);
    const node = this.volume.mount.get(this.ino);
    if (node === undefined) throw errnoError('ESTALE');
    return use(node);
  }

  private change<T>(op: string, use: (node: SimNode) => T): Promise<T> {
    const { mount } = this.volume;
    return this.get(op, () => {
      const node = mount.dirty(this.ino);
      if (op !== 'set attributes') node.ctimeNs = mount.cluster.nowNs();
      return use(node);
    });
  }

  private changeData(op: string, use: (node: SimNode) => void): Promise<void> {
    return this.change(op, (node) => {
      use(node);
      node.dataVersion++;
      node.dataSeq = node.metaSeq;
    });
  }
}

/** The files without a name that each process has open. A kill frees them. */
const unnamed = new WeakMap<SimVolume, Set<bigint>>();

function freeIfUnnamed({ mount }: SimVolume, ino: bigint): void {
  if (mount.cluster.nodes.get(ino)?.links.length !== 0) return;
  if (mount.isUp) mount.dirty(ino);
  mount.cluster.nodes.delete(ino);
}

function unnamedOf(volume: SimVolume): Set<bigint> {
  const known = unnamed.get(volume);
  if (known !== undefined) return known;
  const [inos, kill] = [new Set<bigint>(), volume.kill.bind(volume)];
  volume.kill = () => {
    for (const ino of inos) freeIfUnnamed(volume, ino);
    kill();
  };
  unnamed.set(volume, inos);
  return inos;
}

class SimDirectory implements TreeDirectory {
  readonly creatorUid = 0;
  readonly file: SimFile;

  constructor(private readonly volume: SimVolume, ino: bigint) {
    this.file = new SimFile(volume, ino, 'r');
  }

  async openDirectory(name: Buffer): Promise<TreeDirectory> {
    const node = this.volume.mount.find(await this.pathOf('open', name));
    if (!isDirectory(node)) throw errnoError('ENOTDIR');
    return new SimDirectory(this.volume, node.ino);
  }

  async openEntry(name: Buffer): Promise<TreeFile> {
    const { ino } = this.volume.mount.find(await this.pathOf('open', name));
    return new SimFile(this.volume, ino, 'path');
  }

  async makeDirectory(name: Buffer): Promise<boolean> {
    const path = await this.pathOf('mkdir', name);
    if (this.volume.mount.lookup(path) !== undefined) return false;
    this.volume.mount.create(path, S_IFDIR | UNFINISHED_MODE);
    return true;
  }

  async makeNode(name: Buffer, { mode, target }: InodeLine): Promise<TreeFile> {
    const path = await this.pathOf('mknod', name);
    if ((mode & S_IFMT) === S_IFLNK) this.volume.mount.symlink(latin1(target), path);
    else this.volume.mount.create(path, mode & S_IFMT);
    return this.openEntry(name);
  }

  async makeFile(name: Buffer, fill: (file: TreeFile) => Promise<void>): Promise<TreeFile> {
    const { volume, volume: { mount } } = this;
    await volume.step('create file');
    const node = mount.cluster.newNode(S_IFREG | 0o600);
    node.dataSeq = mount.dirty(node.ino, node).metaSeq;
    unnamedOf(volume).add(node.ino);
    try {
      const file = new SimFile(volume, node.ino, 'r+');
      await fill(file);
      await this.link(file, name);
      return file;
    } finally {
      freeIfUnnamed(volume, node.ino);
    }
  }

  async link(file: SimFile, name: Buffer): Promise<void> {
    const path = await this.pathOf('link', name);
    if (this.volume.mount.lookup(path) !== undefined) throw errnoError('EEXIST');
    this.volume.mount.addName(file.ino, path);
  }

  async rename(from: Buffer, into: SimDirectory, to: Buffer): Promise<void> {
    const { mount } = this.volume;
    const [source, path] = [await this.pathOf('lookup', from), await into.pathOf('rename', to)];
    if (isDirectory(mount.lookup(path))) throw errnoError('EISDIR');
    mount.rename(source, path);
  }

  async unlink(name: Buffer): Promise<void> {
    const path = await this.pathOf('unlink', name);
    if (this.volume.mount.lookup(path) !== undefined) this.volume.mount.unlink(path);
  }

  removeDirectory(name: Buffer): Promise<void> { return this.unlink(name); }
  syncAll(): Promise<void> { return this.volume.sync(); }
  [Symbol.asyncDispose](): Promise<void> { return Promise.resolve(); }

  private async pathOf(op: string, name: Buffer): Promise<string> {
    await this.volume.step(op);
    const paths = this.volume.mount.cluster.pathsOf(this.file.ino);
    if (paths.length === 0 && this.file.ino !== ROOT_INO) throw errnoError('ENOENT');
    return [...paths, latin1(name)].join('/');
  }
}

export const simRoot = (volume: SimVolume): TreeDirectory => new SimDirectory(volume, ROOT_INO);

/** The root of the volume of a context. */
export function simRootOf({ volume }: { volume: object }): TreeDirectory {
  if (!(volume instanceof SimVolume)) throw new Error('the volume is not simulated');
  return simRoot(volume);
}

/** The volume is mounted at `/`. */
export function simFileSystem(volume: SimVolume): TreeFileSystem {
  const { mount } = volume;
  const inside = (path: string): string => latin1(encodePath(path));
  return {
    open: async (path) => new SimDirectory(volume, mount.find(inside(path)).ino),
    isDirectory: async (path) => isDirectory(mount.lookup(inside(path))),
    mkdir: async (path) => { mount.mkdir(inside(path)); },
  };
}

/** `load-metadata`, which advances the seq and the inode numbers. */
export function loadDump(dump: SimCluster, { offline = false, clock = dump.clock } = {}): SimCluster {
  const cluster = dump.clone(clock);
  for (const { blocks } of offline ? cluster.nodes.values() : []) {
    for (const [nr, { bytes, state }] of blocks) {
      if (state === 'online') blocks.set(nr, { bytes, state: 'offline' });
    }
  }
  const afterLoad = (counter: bigint): bigint =>
    BigInt(counterAfterLoad(Number(counter), clock.now()));
  Object.assign(cluster,
    { inodesMade: afterLoad(cluster['inodesMade']), lastSeq: afterLoad(cluster['lastSeq']) });
  return cluster;
}
