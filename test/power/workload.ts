/**
 * Random file system operations on one mount, and what they do to the model.
 *
 * Several workers issue system calls concurrently. Each picks an operation and a target from the
 * current model. If another worker gets there first, the call fails and nothing is recorded. Every
 * change is recorded in the tick in which the mount made it. Calls may fail only with errnos that a
 * race, a full volume or a failing device explains.
 *
 * The fsync workload draws its operations without replacement, so that a short run has every kind,
 * and follows many of them with an fsync or fdatasync of a file or a directory.
 */
import { ROOT_INO } from '../../host/core/constants.js';
import {
  RENAME_EXCHANGE, RENAME_NOREPLACE, SET_GID, SET_MODE, SET_MTIME_NOW, SET_SIZE, SET_UID,
} from '../../host/fs/vfs.js';
import { asScoutfsError } from '../../host/observe/errors.js';
import { numberBlocks, overwrite } from '../lib/fsync_load.js';
import type { SimMount } from '../lib/simmount.js';
import { ZEROING_MODES } from '../lib/zero_steps.js';
import { Archive } from './archive.js';
import type { Change, Inode, Model } from './model.js';
import { BLOCK } from './model.js';

const NAMES = 14;
const DIRS_MAX = 8;
const FILE_BYTES_MAX = 200_000;
const FALLOC_KEEP_SIZE = 1;
/** What a lost race, or a device that fails, makes of a call. */
const EXPECTED = new Set([
  'ENOENT', 'EEXIST', 'ENOTEMPTY', 'ENOTDIR', 'EISDIR', 'EINVAL', 'ESTALE', 'ENODATA', 'EMLINK',
  'EOPNOTSUPP', 'ENOSPC',
]);

/** Names of xattrs; the hidden ones have to be asked for by name. */
export const HIDDEN_XATTRS: readonly string[] = [
  'scoutfs.hide.totl.size.1.2.3', 'scoutfs.hide.srch.topic', 'scoutfs.hide.indx.colour.3.4',
];
const XATTRS: readonly string[] = [
  'user.a', 'user.long', 'scoutfs.totl.size.1.2.4', 'scoutfs.srch.plain', 'scoutfs.indx.kind.1.9',
  ...HIDDEN_XATTRS,
];

export interface WorkOptions {
  below: (n: number) => number;
  ops: number;
  workers: number;
  /** Devices fail: EIO is an answer too. */
  failing?: boolean;
  /** The fsync workload. */
  fsyncs?: boolean;
}

/** Chances of the operations; the sum does not matter. */
type Step = (w: Work) => Promise<void>;
const STEPS: readonly (readonly [weight: number, step: Step])[] = [
  [14, (w) => w.create()], [5, (w) => w.mkdir()], [3, (w) => w.symlink()], [4, (w) => w.link()],
  [10, (w) => w.rename()], [7, (w) => w.unlink()], [3, (w) => w.rmdir()], [26, (w) => w.write()],
  [8, (w) => w.truncate()], [4, (w) => w.fallocate()], [4, (w) => w.setattr()],
  [8, (w) => w.xattr()], [3, (w) => w.tmpfile()], [7, (w) => w.sync()], [4, (w) => w.drop()],
  [8, (w) => w.release()], [3, (w) => w.stage()], [2, (w) => w.punch()], [4, (w) => w.move()],
  [2, (w) => w.restore()], [9, (w) => w.zero()],
];
const WEIGHTS = STEPS.reduce((sum, [weight]) => sum + weight, 0);
export const FSYNC_STEPS: readonly Step[] = [
  ...STEPS.map(([, step]) => step),
  (w) => w.create(), (w) => w.write(), (w) => w.write(), (w) => w.xattr(['user.long']),
  (w) => w.overwrite(), (w) => w.shortLived(), (w) => w.unlinkOpen(), (w) => w.releaseAndPunch(),
  (w) => w.xattr(HIDDEN_XATTRS), (w) => w.fallocate(false), (w) => w.zero(true),
];

export class Work {
  /** Calls that succeeded, by what they were. */
  readonly done = new Map<string, number>();
  /** Operations of the fsync workload that have not been drawn yet. */
  private readonly deck: Step[] = [];
  private left: number;
  /** Inodes that stay open, with or without a name. */
  private readonly open: number[] = [];
  private readonly below: (n: number) => number;
  private readonly archive: Archive;

  constructor(private readonly m: SimMount, private readonly model: Model,
    private readonly o: WorkOptions) {
    this.left = o.ops;
    this.below = o.below;
    this.archive = Archive.of(m, model);
  }

  /** Resolves when all operations are done. @throws what no race explains */
  async run(): Promise<void> {
    const worker = async (): Promise<void> => {
      while (this.left > 0) {
        this.left -= 1;
        await this.step();
      }
    };
    await Promise.all(Array.from({ length: this.o.workers }, worker));
    await this.archive.idle();
    const [wrong] = this.archive.wrong;
    if (wrong !== undefined) throw new Error(wrong);
  }

  /** Closes what is open. */
  close(): void {
    for (const ino of this.open.splice(0)) this.letGo(ino);
  }

  private async step(): Promise<void> {
    try {
      await this.draw()?.(this);
      if (this.o.fsyncs === true && this.below(2) === 0) await this.syncAny();
    } catch (e) {
      const { errno } = asScoutfsError(e);
      if (!EXPECTED.has(errno) && !(this.o.failing === true && errno === 'EIO')) throw e;
    }
  }

  private draw(): Step | undefined {
    const { deck } = this;
    if (this.o.fsyncs === true) {
      if (deck.length === 0) deck.push(...FSYNC_STEPS);
      return deck.splice(this.below(deck.length), 1)[0];
    }
    let at = this.below(WEIGHTS);
    return STEPS.find(([weight]) => (at -= weight) < 0)?.[1];
  }

  /** Makes a directory and a few files, so that the first operations find something. */
  async populate(): Promise<void> {
    await this.mkdir();
    for (const name of ['f0', 'f1', 'f2']) {
      const ino = await this.createAs(this.dir(), name);
      await this.writeTo(ino);
      this.letGo(ino);
    }
  }

  // --- the operations ---------------------------------------------------------

  async create(): Promise<void> {
    const ino = await this.createAs(this.dir(), this.name());
    if (this.below(3) > 0) await this.writeTo(ino);
    this.keepOrDrop(ino);
  }

  /** A file that is created and deleted within a transaction, unless its fsync commits. */
  async shortLived(): Promise<void> {
    const [dir, name] = [this.dir(), this.name()];
    const ino = await this.createAs(dir, name);
    try {
      await this.writeTo(ino);
      if (this.below(2) === 0) await this.sync(ino);
      await this.unlinkAt(dir, name);
    } finally {
      this.letGo(ino);
    }
  }

  async unlinkOpen(): Promise<void> {
    await this.onFile(async (ino) => {
      await this.k.open(ino);
      try {
        const at = this.entry((n) => n.ino === ino);
        if (at !== null) await this.unlinkAt(at.dir, at.name);
        await this.writeTo(ino);
        await this.sync(ino);
      } finally {
        this.k.release(ino);
      }
    });
  }

  async overwrite(): Promise<void> {
    await this.onFile((ino) => overwrite(this.below,
      (offset, len) => this.writeAt(ino, offset, this.bytes(len), false), () => this.sync(ino)));
  }

  async mkdir(): Promise<void> {
    const dirs = this.inodes((n) => n.type === 'dir').length;
    if (dirs >= DIRS_MAX) return;
    const dir = this.dir();
    const name = this.name();
    // The reference stays: directories are used by number.
    await this.k.mkdir(dir, name, 0o700, (a) => {
      this.note('mkdir', { what: 'make', ino: a.ino, type: 'dir', mode: a.mode & 0o7777 },
        { what: 'name', dir, name, ino: a.ino });
    });
  }

  async symlink(): Promise<void> {
    const dir = this.dir();
    const name = this.name();
    const target = 't'.repeat(1 + this.below(this.below(3) === 0 ? 4000 : 60));
    const { ino } = await this.k.symlink(dir, name, target, (a) => {
      this.note('symlink',
        { what: 'make', ino: a.ino, type: 'symlink', mode: a.mode & 0o7777, target },
        { what: 'name', dir, name, ino: a.ino });
    });
    this.k.forget(ino);
  }

  async link(): Promise<void> {
    await this.onFile(async (ino) => {
      const dir = this.dir();
      const name = this.name();
      const a = await this.k.link(ino, dir, name, () => {
        this.note('link', { what: 'name', dir, name, ino });
      });
      this.k.forget(a.ino);
    });
  }

  async rename(): Promise<void> {
    const from = this.entry();
    if (from === null) return;
    const newDir = this.dir();
    const newName = this.name();
    const flags = [0, 0, 0, RENAME_NOREPLACE, RENAME_EXCHANGE][this.below(5)] ?? 0;
    await this.k.rename(from.dir, from.name, newDir, newName, flags, () => {
      this.note('rename', { what: 'rename', dir: from.dir, name: from.name, newDir, newName,
        exchange: flags === RENAME_EXCHANGE });
    });
  }

  async unlink(): Promise<void> {
    const at = this.entry((n) => n.type !== 'dir');
    if (at !== null) await this.unlinkAt(at.dir, at.name);
  }

  async rmdir(): Promise<void> {
    const at = this.entry((n) => n.type === 'dir' && (n.names.size === 0 || this.below(4) === 0));
    if (at === null) return;
    await this.k.rmdir(at.dir, at.name, () => {
      this.note('rmdir', { what: 'unname', dir: at.dir, name: at.name });
    });
  }

  async write(): Promise<void> {
    await this.onFile((ino) => this.writeTo(ino));
  }

  async truncate(): Promise<void> {
    await this.onFile(async (ino) => {
      const now = this.model.now.get(ino)?.size ?? 0;
      const size = [this.below(FILE_BYTES_MAX), this.below(now + 1), this.below(9000), 0,
        now + this.below(5000), this.below(30) * 4096][this.below(6)] ?? 0;
      await this.k.setattr(ino, { valid: SET_SIZE, size }, () => {
        this.note('truncate', { what: 'size', ino, size });
      });
    });
  }

  async fallocate(mayKeepSize = true): Promise<void> {
    await this.onFile(async (ino) => {
      const offset = this.below(FILE_BYTES_MAX);
      const len = 1 + this.below(100_000);
      const keep = mayKeepSize && this.below(2) === 0;
      await this.k.fallocate(ino, keep ? FALLOC_KEEP_SIZE : 0, offset, len);
      if (!keep) this.count('fallocate');
    });
  }

  /** @param reuses also writes to the range, before and after, with an fsync after each call */
  async zero(reuses = false): Promise<void> {
    const { calls } = this.archive;
    await this.onFile(async (ino) => {
      const at = this.below((this.model.now.get(ino)?.size ?? 0) + 1);
      const offset = this.below(2) === 0 ? at : at - at % BLOCK;
      const len = [1 + this.below(200), BLOCK * (1 + this.below(4)), 1 + this.below(100_000)][
        this.below(3)] ?? 1;
      const rewrite = async (): Promise<void> => {
        await this.writeAt(ino, offset, this.bytes(3 * BLOCK + 1), false);
        await this.sync(ino);
      };

      if (reuses) await rewrite();
      if (this.below(3) === 0) await calls.release(ino, 0, 1, (await calls.stat(ino)).dataVersion);

      const mode = ZEROING_MODES[this.below(ZEROING_MODES.length)] ?? 0;
      await this.k.fallocate(ino, mode, offset, len);
      this.count('zero');
      if (!reuses) return;

      await this.sync(ino);
      await rewrite();
    });
  }

  async setattr(): Promise<void> {
    await this.onFile(async (ino) => {
      if (this.below(2) === 0) {
        const mode = 0o400 + this.below(0o377);
        await this.k.setattr(ino, { valid: SET_MODE | SET_MTIME_NOW, mode }, () => {
          this.note('chmod', { what: 'mode', ino, mode });
        });
        return;
      }
      const uid = this.below(5);
      const gid = this.below(5);
      await this.k.setattr(ino, { valid: SET_UID | SET_GID, uid, gid }, () => {
        this.note('chown', { what: 'owner', ino, uid, gid });
      });
    });
  }

  async xattr(names = XATTRS): Promise<void> {
    await this.onFile(async (ino) => {
      const name = names[this.below(names.length)] ?? '';
      const mayRemove =
        this.o.fsyncs !== true || this.model.now.get(ino)?.xattrs.has(name) === true;
      if (mayRemove && this.below(3) === 0) {
        await this.k.removexattr(ino, name, () => {
          this.note('removexattr', { what: 'xattr', ino, name, value: null });
        });
        return;
      }
      const value = name.includes('totl') ? Buffer.from(String(this.below(1000)))
        : name.includes('indx') && this.o.fsyncs === true ? Buffer.alloc(0)
          : Buffer.alloc(this.below(name === 'user.long' ? 3000 : 40), this.below(256));
      await this.k.setxattr(ino, name, value, 0, () => {
        this.note('setxattr', { what: 'xattr', ino, name, value });
      });
    });
  }

  async tmpfile(): Promise<void> {
    const { ino } = await this.k.tmpfile(this.dir(), 0o600, (a) => {
      this.note('tmpfile', { what: 'make', ino: a.ino, type: 'file', mode: a.mode & 0o7777 });
    });
    try {
      if (this.below(2) === 0) await this.writeTo(ino);
      if (this.below(3) === 0) return;
      const dir = this.dir();
      const name = this.name();
      const a = await this.k.link(ino, dir, name, () => {
        this.note('linktmp', { what: 'name', dir, name, ino });
      });
      this.k.forget(a.ino);
    } finally {
      this.keepOrDrop(ino);
    }
  }

  async release(): Promise<void> {
    await this.onArchived('release', async ({ ino, version, first, len }) => {
      await this.archive.calls.release(ino, first, len, version);
    });
  }

  async stage(): Promise<void> {
    await this.onArchived('stage', async ({ ino, version, first, len, size }) => {
      const bytes = Math.min(size - first * BLOCK, len * BLOCK);
      if (bytes <= 0) return;
      const fill = 1 + this.below(255);
      await this.archive.calls.stage(ino, first, new Uint8Array(bytes).fill(fill), version);
    });
  }

  async punch(): Promise<void> {
    await this.onArchived('punch', async ({ ino, version, first, len }) => {
      await this.archive.calls.punch(ino, first, len, version);
    });
  }

  async releaseAndPunch(): Promise<void> {
    await this.onArchived('punch', async ({ ino, version, first, len }) => {
      await this.archive.calls.release(ino, first, len, version);
      await this.archive.calls.punch(ino, first, 1 + this.below(len), version);
    });
  }

  /** Moves blocks of a temporary file to past EOF of a file, or over its offline blocks. */
  async move(): Promise<void> {
    await this.onArchived('move', async ({ ino, version, size }) => {
      const { ino: from } = await this.k.tmpfile(ROOT_INO, 0o600, (a) => {
        this.note('tmpfile', { what: 'make', ino: a.ino, type: 'file', mode: a.mode & 0o7777 });
      });
      try {
        await this.writeTo(from);
        const away = [...this.model.now.get(ino)?.offline ?? []].sort((a, b) => a - b);
        const [toBlock = Math.ceil(size / BLOCK) + this.below(3)] = away;
        const lenBlocks = away.length === 0 ? 1 + this.below(80)
          : 1 + away.findLastIndex((b, i) => b === toBlock + i);
        await this.archive.calls.move(from, ino, { fromBlock: 0, toBlock, lenBlocks,
          ...away.length > 0 ? { stageVersion: version } : {} });
      } finally {
        this.letGo(from);
      }
    });
  }

  async restore(): Promise<void> {
    const dir = this.dir();
    const name = this.name();
    const { ino } = await this.k.create(dir, name, 0o600, (a) => {
      this.note('create', { what: 'make', ino: a.ino, type: 'file', mode: a.mode & 0o7777 },
        { what: 'name', dir, name, ino: a.ino });
    });
    try {
      const version = 1n + BigInt(this.below(99));
      await this.archive.calls.restore(ino, this.below(FILE_BYTES_MAX), version, 1);
      this.count('restore');
    } finally {
      this.letGo(ino);
    }
  }

  /** An archive's call on some blocks of a file, mostly all; it may know an old version. */
  private async onArchived(what: string, call: (f: { ino: number; version: bigint; size: number;
    first: number; len: number; }) => Promise<void>): Promise<void> {
    await this.onFile(async (ino) => {
      const { dataVersion } = await this.archive.calls.stat(ino);
      const version = this.below(10) === 0 ? dataVersion + 1n : dataVersion;
      const size = this.model.now.get(ino)?.size ?? 0;
      const blocks = Math.ceil(size / BLOCK);
      const whole = this.below(3) > 0;
      await call({
        ino, version, size, first: whole ? 0 : this.below(blocks + 1),
        len: whole ? Math.max(1, blocks) : 1 + this.below(20),
      });
      this.count(what);
    });
  }

  async sync(ino = ROOT_INO): Promise<void> {
    // All that was noted until now is covered when the sync has completed.
    const { lastStep } = this.model;
    await this.k.fsync(ino, ino !== ROOT_INO && this.below(2) === 0);
    this.model.synced(lastStep);
    this.count(ino === ROOT_INO ? 'sync' : 'fsync');
  }

  /** Avoids the root, whose fsync always commits. */
  private syncAny(): Promise<void> {
    const dir = this.dir();
    return dir === ROOT_INO ? this.onFile((ino) => this.sync(ino)) : this.sync(dir);
  }

  drop(): Promise<void> {
    const [ino] = this.open.splice(this.below(Math.max(1, this.open.length)), 1);
    if (ino !== undefined) this.letGo(ino);
    return Promise.resolve();
  }

  // --- what they need ---------------------------------------------------------

  private get k(): SimMount['kernel'] {
    return this.m.kernel;
  }

  private async createAs(dir: number, name: string): Promise<number> {
    const { ino } = await this.k.create(dir, name, 0o600 + this.below(64), (a) => {
      this.note('create', { what: 'make', ino: a.ino, type: 'file', mode: a.mode & 0o7777 },
        { what: 'name', dir, name, ino: a.ino });
    });
    return ino;
  }

  private unlinkAt(dir: number, name: string): Promise<void> {
    return this.k.unlink(dir, name, () => { this.note('unlink', { what: 'unname', dir, name }); });
  }

  private async writeTo(ino: number): Promise<void> {
    const now = this.model.now.get(ino)?.size ?? 0;
    const offset = [this.below(FILE_BYTES_MAX), this.below(now + 1), now, 4096 * this.below(20),
      now + this.below(6000)][this.below(5)] ?? 0;
    const len = 1 + ([this.below(200), this.below(9000), 4095 + 4096 * this.below(4),
      this.below(this.below(4) === 0 ? 300_000 : 30_000)][this.below(4)] ?? 0);
    await this.writeAt(ino, offset, this.bytes(len), this.below(5) === 0);
  }

  private bytes(lenBytes: number): Uint8Array {
    const bytes = new Uint8Array(lenBytes).fill(1 + this.below(255));
    return this.o.fsyncs === true ? numberBlocks(bytes) : bytes;
  }

  private async writeAt(ino: number, offset: number, bytes: Uint8Array, append: boolean):
  Promise<void> {
    const len = bytes.length;
    // A direct write that fails has still changed the file, which the model does not allow.
    const direct = len % 4096 === 0 && this.o.failing !== true;
    const n = await this.k.write(ino, offset, bytes, () => {
      this.note('write', { what: 'write', ino, offset: append ? 'append' : offset, bytes });
    }, append, direct);
    if (n !== len) throw new Error(`a write of ${len} bytes wrote ${n}`);
  }

  private note(what: string, ...changes: Change[]): void {
    for (const c of changes) this.model.note(c);
    this.count(what);
  }

  private count(what: string): void {
    this.done.set(what, (this.done.get(what) ?? 0) + 1);
  }

  private inodes(which: (n: Inode) => boolean): Inode[] {
    return [...this.model.now.values()].filter((n) => which(n) && (n.nlink > 0 ||
      n.ino === ROOT_INO));
  }

  private dir(): number {
    const dirs = this.inodes((n) => n.type === 'dir');
    return this.below(3) === 0 ? ROOT_INO : dirs[this.below(dirs.length)]?.ino ?? ROOT_INO;
  }

  private name(): string {
    const n = this.below(NAMES);
    return n === 0 ? `${'long'.repeat(60)}${this.below(3)}` : `n${n}`;
  }

  /** A random name in use. */
  private entry(which: (n: Inode) => boolean = () => true):
  { dir: number; name: string; ino: number } | null {
    const all: { dir: number; name: string; ino: number }[] = [];
    for (const d of this.inodes((n) => n.type === 'dir')) {
      for (const [name, ino] of d.names) {
        const n = this.model.now.get(ino);
        if (n !== undefined && which(n)) all.push({ dir: d.ino, name, ino });
      }
    }
    return all[this.below(Math.max(1, all.length))] ?? null;
  }

  /** Looks a file up by a name of it, or takes an open one, and runs `fn` on it. */
  private async onFile(fn: (ino: number) => Promise<void>): Promise<void> {
    if (this.open.length > 0 && this.below(4) === 0) {
      const ino = this.open[this.below(this.open.length)] ?? 0;
      await this.k.open(ino);
      try {
        await fn(ino);
      } finally {
        this.k.release(ino);
      }
      return;
    }
    const at = this.entry((n) => n.type === 'file');
    if (at === null) return;
    const a = await this.k.lookup(at.dir, at.name);
    if (a === null) return;
    try {
      if (this.model.now.get(a.ino)?.type === 'file') await fn(a.ino);
    } finally {
      this.k.forget(a.ino);
    }
  }

  private keepOrDrop(ino: number): void {
    if (this.below(3) === 0) this.open.push(ino);
    else this.letGo(ino);
  }

  private letGo(ino: number): void {
    this.k.release(ino);
    this.k.forget(ino);
  }
}
