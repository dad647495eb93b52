/**
 * The workload of a simulated cluster: operations drawn from the seed, in shared directories and in
 * one private directory per mount.
 *
 * A worker is one caller on one mount. It looks up names like a path walk, operates on what it
 * finds, and releases its references. Sometimes it keeps a file open while others delete it. The
 * model validates failures (observe.ts); here an errno only ends the operation.
 *
 * The fsync workload follows every other operation with an fsync. It mostly stays in the private
 * directory and seldom uses tagged xattrs, because lock handovers and those xattrs force commits.
 */
import { ROOT_INO } from '../../host/core/constants.js';
import { SET_SIZE } from '../../host/fs/vfs.js';
import { TAGS, probeIndex } from '../lib/fsync_indexes.js';
import { numberBlocks, overwrite } from '../lib/fsync_load.js';
import { SimArchive, batchesOf } from '../lib/simarchive.js';
import type { SimMount } from '../lib/simmount.js';
import { ZEROING_MODES } from '../lib/zero_steps.js';

const NAMES = ['a', 'b', 'dd', 'eee'];
const SHARED = ['s0', 's1'];
const BLOCK = 4096;
const FILE_MAX_BLOCKS = 6;
const XATTRS = [
  'user.x', 'scoutfs.totl.t.1.2.3', 'scoutfs.totl.u.1.2.4', 'scoutfs.indx.i.7.9', 'scoutfs.srch.s',
];
/** What archives do: the longer ones of it in steps, each with the data version it has seen. */
const ARCHIVE_KINDS = [
  'release', 'release', 'release', 'stage', 'cycle', 'move', 'moveStaging', 'punch', 'restore',
] as const;
/** Xattrs that are indexed, so that there are search files to compact. */
const MARKS = ['scoutfs.srch.s', 'scoutfs.srch.t', 'scoutfs.srch.u'];
const RECORD = Buffer.from('scoutfs.hide.record');
const FSYNC_KINDS = [
  'create', 'create', 'mkdir', 'symlink', 'link', 'unlink', 'unlink', 'rename', 'rename', 'rename',
  'write', 'write', 'write', 'write', 'append', 'append', 'read', 'truncate', 'truncate', 'rmdir',
  'plainXattr', 'plainXattr', 'xattr', 'overwrite', 'overwrite', 'overwrite', 'fallocate',
  'fallocate', 'shortLived', 'shortLived', 'unlinkOpen', 'unlinkOpen', 'probe', 'release', 'stage',
  'move', 'moveStaging', 'releaseAndPunch', 'releaseAndStage', 'restore', 'zero', 'zero', 'zero',
] as const;

export interface WorkerDeps {
  mount: SimMount;
  /** a name for the mount's own directory, and for the trace */
  name: string;
  below: (n: number) => number;
  /** called before and after an operation */
  began(what: string): void;
  ended(outcome: string): void;
  /** whether to run the fsync workload */
  fsyncs: boolean;
  /** whether to make batch calls too */
  batches: boolean;
  /** an index was queried after an fsync */
  probed(violations: string[]): void;
  /** whether the mount is to be unmounted: nothing new is begun */
  leaves(): boolean;
  /** resolves when the process may continue */
  pass(): Promise<void>;
  sleep(ms: number): Promise<void>;
}

export class Worker {
  /** Operations left. */
  left: number;
  private fill = 0;

  constructor(private readonly d: WorkerDeps, operations: number) {
    this.left = operations;
  }

  private get k(): SimMount['kernel'] {
    return this.d.mount.kernel;
  }

  /** Works until nothing is left; never ends when the mount dies. */
  async run(): Promise<void> {
    const { d } = this;
    while (this.left > 0 && !d.leaves()) {
      this.left -= 1;
      await d.sleep(d.below(d.below(d.fsyncs ? 30 : 3) === 0 ? 400 : d.fsyncs ? 4 : 20));
      await d.pass();
      await this.one();
    }
  }

  private async one(): Promise<void> {
    const { d } = this;
    const isPrivate = d.fsyncs ? d.below(12) !== 0 : d.below(4) === 0;
    const dirName = isPrivate ? `p${d.name}` : this.pick(SHARED);
    const kinds = [
      'create', 'create', 'mkdir', 'symlink', 'link', 'unlink', 'unlink', 'rename', 'rename',
      'write', 'write', 'append', 'append', 'read', 'read', 'truncate', 'xattr', 'xattr', 'xattr',
      'readdir', 'fsync', 'keep', 'keep', 'keep', 'rmdir', 'mark', 'mark', 'mark', 'zero', 'zero',
      'scan', 'scan', ...ARCHIVE_KINDS,
    ] as const;
    const kind = d.batches && d.below(3) === 0 ? 'batch'
      : this.pick<string>(d.fsyncs ? FSYNC_KINDS : kinds);
    d.began(`${kind} in ${dirName}`);
    const known: number[] = [];
    let outcome = 'ok';
    try {
      const dir = await this.dir(dirName, known);
      outcome = await this.act(kind, dir, known);
      if (d.fsyncs && d.below(2) === 0) {
        await this.sync(d.below(30) === 0 ? ROOT_INO : this.pick(known));
      }
    } catch (e) {
      outcome = e instanceof Error ? e.message : String(e);
    }
    for (const ino of known) this.k.forget(ino);
    d.ended(outcome);
  }

  private pick<T>(from: readonly T[]): T {
    const one = from[this.d.below(from.length)];
    if (one === undefined) throw new Error('nothing to pick from');
    return one;
  }

  private async dir(name: string, known: number[]): Promise<number> {
    const found = await this.k.lookup(ROOT_INO, name);
    const dir = found ?? await this.k.mkdir(ROOT_INO, name);
    known.push(dir.ino);
    return dir.ino;
  }

  /** A file under some name, mostly made when there is none; null for none and for others. */
  private async file(dir: number, known: number[], name = this.pick(NAMES)):
  Promise<number | null> {
    const { k } = this;
    let attr = await k.lookup(dir, name);
    if (attr === null && this.d.below(4) !== 0) {
      attr = await k.create(dir, name);
      k.release(attr.ino);
    }
    if (attr === null) return null;
    known.push(attr.ino);
    return (attr.mode & 0o170000) === 0o100000 ? attr.ino : null;
  }

  private async act(kind: string, dir: number, known: number[]): Promise<string> {
    const { k } = this;
    const name = this.pick(NAMES);
    switch (kind) {
      case 'create': {
        const { ino } = await k.create(dir, name);
        known.push(ino);
        if (this.d.below(2) === 0) await k.write(ino, 0, this.bytes());
        k.release(ino);
        return `inode ${ino}`;
      }
      case 'mkdir':
        known.push((await k.mkdir(dir, name)).ino);
        return 'ok';
      case 'symlink':
        known.push((await k.symlink(dir, name, `to ${this.d.below(100)}`)).ino);
        return 'ok';
      case 'unlink':
        await k.unlink(dir, name);
        return name;
      case 'rmdir':
        await k.rmdir(dir, name);
        return name;
      case 'rename': {
        const stays = this.d.fsyncs ? this.d.below(6) !== 0 : this.d.below(2) === 0;
        const other = stays ? dir : await this.dir(this.pick(SHARED), known);
        const name2 = this.pick(NAMES);
        await k.rename(dir, name, other, name2);
        return `${name} to ${name2} in ${other}`;
      }
      case 'readdir':
        return String((await k.readdir(dir)).length);
      case 'fsync':
        await this.sync(dir);
        return 'ok';
      case 'batch':
        return this.batch(dir, known);
      case 'shortLived':
      case 'probe':
        return this.temporary(dir, kind === 'probe');
      case 'unlinkOpen':
        return this.unlinkOpen(dir, name, known);
      default:
        return this.onFile(kind, dir, name, known);
    }
  }

  /** Describes files of two directories, and changes them with the versions that it has seen. */
  private async batch(dir: number, known: number[]): Promise<string> {
    const { d } = this;
    const inos = new Set<bigint>();
    for (const from of [dir, dir, await this.dir(this.pick(SHARED), known)]) {
      const ino = await this.file(from, known);
      if (ino === null) continue;
      if (d.below(3) === 0) await this.k.write(ino, 0, this.bytes());
      inos.add(BigInt(ino));
    }

    const calls = batchesOf(d.mount);
    const described = await calls.describe([...inos], { dataBytesMax: FILE_MAX_BLOCKS * BLOCK });
    const files = described.flatMap(({ inode }) => inode ?? []).map(({ ino, size, dataVersion }) =>
      ({ ino, size, dataVersion: d.below(8) === 0 ? dataVersion + 1n : dataVersion }));

    const statuses = await calls.record(files.map((file) => ({
      ...file, set: [{ name: RECORD, value: Buffer.from(`${file.dataVersion} ${d.below(1000)}`) }],
    })));
    if (d.below(4) !== 0) statuses.push(...await calls.release(files));
    if (d.below(4) !== 0) {
      statuses.push(...await calls.stage(files.map((file) =>
        ({ ...file, data: numberBlocks(this.filled(Number(file.size))) }))));
    }
    return statuses.map(({ ino, errno }) => `${ino} ${errno ?? 'ok'}`).join(', ');
  }

  /** Creates and deletes a file that no other worker changes. */
  private async temporary(dir: number, probes: boolean): Promise<string> {
    const { k, d } = this;
    const name = `t${d.below(1000)}`;
    const { ino } = await k.create(dir, name);
    try {
      await k.write(ino, 0, this.bytes());
      if (probes) d.probed(await probeIndex(this.pick([...TAGS, 'unstable']), d.mount, ino));
      else if (d.below(2) === 0) await this.sync(ino);
      await k.unlink(dir, name);
    } finally {
      k.release(ino);
      k.forget(ino);
    }
    return `inode ${ino}`;
  }

  private async unlinkOpen(dir: number, name: string, known: number[]): Promise<string> {
    const { k } = this;
    const ino = await this.file(dir, known, name);
    if (ino === null) return 'nothing there';
    await k.open(ino);
    try {
      await k.unlink(dir, name);
      await k.write(ino, 0, this.bytes());
      await this.sync(ino);
    } finally {
      k.release(ino);
    }
    return `inode ${ino}`;
  }

  private async onFile(kind: string, dir: number, name: string, known: number[]):
  Promise<string> {
    const { k, d } = this;
    // Scans share one name, so that they often change each other's file.
    const ino = await this.file(dir, known, kind === 'scan' ? NAMES[0] : undefined);
    if (ino === null) return 'nothing there';
    const at = d.below(FILE_MAX_BLOCKS * BLOCK);
    switch (kind) {
      case 'link':
        known.push((await k.link(ino, dir, name)).ino);
        break;
      case 'write':
        await k.write(ino, at, this.bytes());
        if (d.below(4) === 0) await this.sync(ino);
        break;
      case 'append':
        await k.write(ino, 0, this.bytes(), undefined, true);
        break;
      case 'read':
        await k.read(ino, d.below(2) === 0 ? 0 : at, FILE_MAX_BLOCKS * BLOCK);
        break;
      case 'scan':
        await this.scan(ino);
        break;
      case 'truncate':
        await k.setattr(ino, { valid: SET_SIZE, size: at });
        break;
      case 'xattr':
        await this.xattr(ino);
        break;
      case 'plainXattr':
        // Up to three items, so that a shorter value removes some.
        if (d.below(4) === 0) await k.removexattr(ino, 'user.x');
        else await k.setxattr(ino, 'user.x', this.filled(d.below(2500)));
        break;
      case 'overwrite':
        await overwrite(d.below, (offset, len) => k.write(ino, offset, this.filled(len)),
          () => this.sync(ino));
        break;
      case 'fallocate':
        await k.fallocate(ino, d.below(2), at, 1 + d.below(FILE_MAX_BLOCKS * BLOCK));
        break;
      case 'zero':
        await this.zero(ino);
        break;
      case 'mark':
        await k.setxattr(ino, this.pick(MARKS), Buffer.from('m'), 0);
        break;
      case 'keep':
        await this.keep(ino);
        break;
      default:
        await k.open(ino);
        try {
          return `inode ${ino}: ${await this.archive(kind, dir, ino, known)}`;
        } finally {
          k.release(ino);
        }
    }
    return `inode ${ino}`;
  }

  /** What an archive agent does to a file that it has open. */
  private async archive(kind: string, dir: number, ino: number, known: number[]):
  Promise<string> {
    const { k, d } = this;
    const a = new SimArchive(d.mount);
    const { dataVersion, offlineBlocks } = await a.stat(ino);
    // Now and then the contents have changed since the archiver read them.
    const version = d.below(8) === 0 ? dataVersion + 1n : dataVersion;
    const size = Number((await k.getattr(ino)).size);
    const blocks = Math.ceil(size / BLOCK);
    const whole = d.below(3) !== 0;
    const first = whole ? 0 : d.below(blocks + 1);
    const len = whole ? blocks : 1 + d.below(3);
    switch (kind) {
      case 'release':
        await a.release(ino, first, len, version);
        return `released ${first} ${len}`;
      case 'stage': {
        const end = Math.min(size, (first + len) * BLOCK);
        const bytes = this.bytes(Math.max(0, end - first * BLOCK));
        return `staged ${await a.stage(ino, first, bytes, version)} of ${bytes.length}`;
      }
      case 'releaseAndPunch':
      case 'releaseAndStage':
        await a.release(ino, 0, blocks, version);
        if (d.below(2) === 0) await this.sync(ino);
        return this.archive(kind === 'releaseAndPunch' ? 'punch' : 'stage', dir, ino, known);
      case 'cycle':
        await k.write(ino, 0, this.bytes());
        await a.release(ino, 0, FILE_MAX_BLOCKS, (await a.stat(ino)).dataVersion);
        return `read ${(await k.read(ino, 0, FILE_MAX_BLOCKS * BLOCK)).length}`;
      case 'punch':
        await a.punch(ino, first, len, version);
        return `punched ${first} ${len}`;
      case 'restore': {
        const made = await k.create(dir, this.pick(NAMES));
        known.push(made.ino);
        try {
          await a.restore(made.ino, d.below(FILE_MAX_BLOCKS * BLOCK), 1n + BigInt(d.below(1 << 30)),
            d.below(1 << 30));
        } finally {
          k.release(made.ino);
        }
        return `inode ${made.ino} restored`;
      }
      default:
        return this.move(a, kind === 'moveStaging' && offlineBlocks > 0n, dir, ino, size, version);
    }
  }

  /** Moves blocks from a temporary file to past EOF, or over offline blocks. */
  private async move(a: SimArchive, staging: boolean, dir: number, ino: number, size: number,
    version: bigint): Promise<string> {
    const { k, d } = this;
    const from = await k.tmpfile(d.fsyncs ? dir : ROOT_INO);
    try {
      const bytes = this.bytes(staging ? size : undefined);
      await k.write(from.ino, 0, bytes);
      const lenBlocks = Math.ceil(bytes.length / BLOCK);
      const toBlock = staging ? 0 : Math.max(0, Math.ceil(size / BLOCK) + d.below(3) - 1);
      await a.move(from.ino, ino,
        { fromBlock: 0, toBlock, lenBlocks, ...staging ? { stageVersion: version } : {} });
      return `moved ${bytes.length} bytes${staging ? ' to stage them' : ''} to ${toBlock}`;
    } finally {
      k.release(from.ino);
      k.forget(from.ino);
    }
  }

  /** Punches or zeroes a range that mostly has data, in a file that may be partly offline. */
  private async zero(ino: number): Promise<void> {
    const { k, d } = this;
    if (d.below(3) !== 0) await k.write(ino, 0, this.filled(3 * BLOCK + d.below(2 * BLOCK)));
    if (d.below(4) === 0) {
      const a = new SimArchive(d.mount);
      await a.release(ino, d.below(3), 1, (await a.stat(ino)).dataVersion);
    }

    const at = d.below(2) === 0 ? BLOCK * d.below(3) : d.below(3 * BLOCK);
    const len = d.below(2) === 0 ? BLOCK * (1 + d.below(3)) : 1 + d.below(3 * BLOCK);
    await k.fallocate(ino, this.pick(ZEROING_MODES), at, len);
    if (d.below(2) === 0) await k.read(ino, 0, FILE_MAX_BLOCKS * BLOCK);
  }

  /** Reads an open file block by block, and pauses while readahead has the rest of it. */
  private async scan(ino: number): Promise<void> {
    const { k, d } = this;
    await k.open(ino);
    try {
      await k.write(ino, 0, this.filled(FILE_MAX_BLOCKS * BLOCK));
      await this.sync(ino);
      for (let block = 0; block < 3; block++) await k.readRdwr(ino, block * BLOCK, BLOCK);

      for (let block = 3; block < FILE_MAX_BLOCKS; block++) {
        if (d.below(4) === 0) {
          await k.write(ino, d.below(FILE_MAX_BLOCKS * BLOCK), this.bytes());
          await this.sync(ino);
        } else {
          await d.sleep(d.below(3000));
          await d.pass();
        }
        await k.readRdwr(ino, block * BLOCK, BLOCK);
      }
    } finally {
      k.release(ino);
    }
  }

  /** Keeps a file open while others may delete it, and uses it. */
  private async keep(ino: number): Promise<void> {
    const { k, d } = this;
    await k.open(ino);
    await d.sleep(d.below(6000));
    await d.pass();
    await k.getattr(ino);
    await k.read(ino, 0, FILE_MAX_BLOCKS * BLOCK);
    await k.write(ino, d.below(2 * BLOCK), this.bytes());
    k.release(ino);
  }

  private async xattr(ino: number): Promise<void> {
    const { k, d } = this;
    const name = this.pick(XATTRS);
    const action = d.below(4);
    if (action === 0) await k.removexattr(ino, name);
    else if (action === 1) await k.getxattr(ino, name);
    else {
      const value = name.includes('indx') ? '' : String(d.below(1000));
      await k.setxattr(ino, name, Buffer.from(value), Math.max(0, d.below(5) - 2));
    }
  }

  private async sync(ino: number): Promise<void> {
    await this.k.fsync(ino, this.d.fsyncs && this.d.below(2) === 0);
  }

  /** Some bytes that identify their writer. */
  private bytes(lenBytes?: number): Uint8Array {
    const { d } = this;
    if (d.fsyncs && lenBytes !== undefined && lenBytes > 0) return this.filled(lenBytes);
    const len = lenBytes ?? d.below(3) === 0 ? BLOCK * (1 + d.below(3)) : 1 + d.below(2 * BLOCK);
    return this.filled(len);
  }

  private filled(lenBytes: number): Uint8Array {
    const { d } = this;
    this.fill = (this.fill + 1) % 26;
    const base = d.below(2) === 0 ? 65 : 97;
    const bytes = new Uint8Array(lenBytes).fill(base + (this.fill + d.below(26)) % 26);
    return d.fsyncs ? numberBlocks(bytes) : bytes;
  }
}
