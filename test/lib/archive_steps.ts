/**
 * What archive operations do to files, transaction by transaction.
 *
 * `watchArchive` reports each transaction of such an operation in the tick in which it happens,
 * with all blocks of the files before and after it. `wrongIn` validates that against the
 * specification. An operation may stop after any transaction (a crash, an error), so each block in
 * its range is either done or unchanged. After success, all are done (`undone`). Source: data.md 3
 * and 8.
 */
import { SEF_OFFLINE, SEF_UNWRITTEN } from '../../host/core/constants.js';
import type { LockPtr } from '../../host/core/items.js';
import type { U64 } from '../../host/core/u64.js';
import { toU64 } from '../../host/core/u64.js';
import type { BatchRequest } from '../../host/fs/batch/format.js';
import type { DataContext } from '../../host/fs/data_context.js';
import { extEnd, newExt } from '../../host/fs/ext.js';
import type { FileSystem } from '../../host/fs/fs.js';
import type { InodeRec } from '../../host/fs/inode_item.js';
import type { BatchDeps } from '../../host/fs/ioctl/batch.js';
import type { ArgOf, IoctlName } from '../../host/fs/ioctl/table.js';
import { IOCTLS } from '../../host/fs/ioctl/table.js';
import type { IoctlIn } from '../../host/fs/vfs.js';
import type { Op } from '../../host/mount/op.js';
import { MODE_READ, MODE_WRITE, Wait } from '../../host/mount/op.js';
import type { SimMount } from './simmount.js';

const BLOCK = 4096;

/** Where a block of a file is; blkno 0 without flags: nowhere. */
interface Place {
  blkno: number;
  flags: number;
}

/** A file at one moment. */
export interface Layout {
  size: number;
  version: U64;
  blocks: ReadonlyMap<number, Place>;
}

/** Blocks `first .. last` of a file. */
export interface Blocks {
  first: number;
  last: number;
}

/** A call that changes where data is. */
export type ArchiveCall =
  | { name: 'RELEASE' | 'STAGE' | 'PUNCH_OFFLINE'; ino: number; version: U64; range: Blocks;
    /** the last byte that is staged, and one */
    end: number;
    /** The request's body, if it is part of a batch call. Its range is the whole file. */
    body?: Buffer }
  | { name: 'MOVE_BLOCKS'; ino: number; from: number; range: Blocks; toBlock: number; len: number;
    stage: boolean; version: U64 }
  | { name: 'SETATTR_MORE'; ino: number; size: number; version: U64; offline: boolean;
    crtimeSec: U64 };

export interface Change {
  before: Layout;
  after: Layout;
}

/** One transaction of a call. */
export interface ArchiveStep {
  call: ArchiveCall;
  file: Change;
  /** The source of moved blocks. */
  source: Change | null;
  /** What was staged. */
  staged: { range: Blocks; bytes: Uint8Array } | null;
  /** The call's transaction before this one. */
  previous: ArchiveStep | null;
}

export interface ArchiveWatcher {
  step(s: ArchiveStep): void;
  /** @param last the call's last transaction, null without one */
  succeeded(call: ArchiveCall, result: number, last: ArchiveStep | null): void;
  /** Follows `succeeded` if a request of a batch call has taken one tick. */
  doneAtOnce?(call: ArchiveCall, last: ArchiveStep | null): void;
  failed(call: ArchiveCall, error: unknown): void;
  /** An answer of STAT_MORE, in its tick. */
  stat(ino: number, bytes: Uint8Array): void;
  /** Any operation stored this inode. */
  stored(inode: InodeRec): void;
}

const HOLE: Place = { blkno: 0, flags: 0 };
const AWAY: Place = { blkno: 0, flags: SEF_OFFLINE };

export function offlineBlocks({ blocks }: Layout): Set<number> {
  return new Set([...blocks].filter(([, p]) => (p.flags & SEF_OFFLINE) !== 0).map(([b]) => b));
}

function rangeOf(offset: bigint, length: bigint): Blocks {
  const first = Number(offset) / BLOCK;
  return { first, last: first + Math.ceil(Number(length) / BLOCK) - 1 };
}

function callOf(ino: number, req: IoctlIn): ArchiveCall | null {
  const arg = <N extends IoctlName>(name: N): ArgOf<N> | null => {
    const { cmd, arg: struct } = IOCTLS[name];
    return req.cmd === cmd ? struct.decode(req.input) as unknown as ArgOf<N> : null;
  };
  const release = arg('RELEASE');
  const stage = arg('STAGE');
  const punch = arg('PUNCH_OFFLINE');
  const move = arg('MOVE_BLOCKS');
  const attrs = arg('SETATTR_MORE');
  const ranged = (name: 'RELEASE' | 'STAGE' | 'PUNCH_OFFLINE', offset: bigint, len: bigint,
    version: bigint): ArchiveCall => ({
    name, ino, version: toU64(version), range: rangeOf(offset, len), end: Number(offset + len),
  });
  if (release !== null) {
    return ranged('RELEASE', release.offset, release.length, release.dataVersion);
  }
  if (stage !== null) return ranged('STAGE', stage.offset, BigInt(stage.length), stage.dataVersion);
  if (punch !== null) return ranged('PUNCH_OFFLINE', punch.offset, punch.len, punch.dataVersion);
  if (move !== null) {
    return {
      name: 'MOVE_BLOCKS', ino, from: Number(move.fromFd), range: rangeOf(move.fromOff, move.len),
      toBlock: Number(move.toOff) / BLOCK, len: Number(move.len), stage: move.flags !== 0n,
      version: toU64(move.dataVersion),
    };
  }
  return attrs === null ? null : {
    name: 'SETATTR_MORE', ino, size: Number(attrs.iSize), version: toU64(attrs.dataVersion),
    offline: attrs.flags !== 0n, crtimeSec: toU64(attrs.crtimeSec),
  };
}

/** A call at work. */
interface Running {
  call: ArchiveCall;
  last: ArchiveStep | null;
}

/** The transaction that is being made in this tick. */
interface Open {
  running: Running;
  before: Map<number, Layout>;
  after: Map<number, Layout>;
}

/** The parts of a mount that every change of a file goes through. */
interface Inside {
  data: { d: DataContext };
  ioctl: FileSystem['ioctl'];
  ioctls: { d: BatchDeps };
}

export function dataContextOf(m: SimMount): DataContext {
  return (m.client.fs as unknown as Inside).data.d;
}

/** Every step of an operation that changes inodes calls `begin` on this, and stores them here. */
export function indexHoldOf(m: SimMount): DataContext['cx']['hold'] {
  return dataContextOf(m).cx.hold;
}

/** Reports all archive operations of a mount to `w`. */
export function watchArchive(m: SimMount, w: ArchiveWatcher): void {
  new Watch(m, w).install();
}

class Watch {
  private readonly running = new Map<Op, Running>();
  private open: Open | null = null;
  private readonly fs: Inside;

  constructor(private readonly m: SimMount, private readonly w: ArchiveWatcher) {
    this.fs = m.client.fs as unknown as Inside;
  }

  install(): void {
    this.watchCalls();
    this.watchBatch('release', 'RELEASE');
    this.watchBatch('stage', 'STAGE');
    const { cx: { hold }, writer } = this.fs.data.d;
    const begin = hold.begin.bind(hold);
    hold.begin = (op): void => {
      this.open = null;
      const running = this.running.get(op);
      // Before anything is changed: what is not known yet can be waited for.
      if (running !== undefined) this.open = this.begun(op, running);
      begin(op);
    };
    const update = hold.update.bind(hold);
    hold.update = (lock, inode): void => {
      update(lock, inode);
      this.w.stored(inode);
      this.stored(lock, inode);
    };
    const send = writer.send.bind(writer);
    writer.send = (ino, writes): ReturnType<typeof send> => {
      const place = writes[0]?.offset ?? 0;
      if (this.open?.running.call.name === 'STAGE') this.staged(ino, place / BLOCK, writes);
      return send(ino, writes);
    };
  }

  /** The whole of it lies in one piece of the file, which begins at `blkno`. */
  private staged(ino: number, blkno: number, writes: readonly { bytes: Uint8Array }[]): void {
    const after = this.open?.after.get(ino);
    if (after === undefined) return;
    const bytes = Buffer.concat(writes.map((w) => w.bytes));
    const first = [...after.blocks].find(([, p]) => p.blkno === blkno)?.[0] ?? -1;
    this.reportStep({ range: { first, last: first + bytes.length / BLOCK - 1 }, bytes });
  }

  private watchCalls(): void {
    const { fs, w, m } = this;
    const real = fs.ioctl.bind(fs);
    fs.ioctl = (op, call, ino, req, out): undefined => {
      const known = this.running.get(op);
      const what = known?.call ?? callOf(ino, req);
      if (what === null) {
        real(op, call, ino, req, out);
        if (req.cmd === IOCTLS.STAT_MORE.cmd && m.process.alive()) w.stat(ino, out.data);
        return;
      }
      const running = known ?? { call: what, last: null };
      this.running.set(op, running);
      const failed = (e: unknown): void => {
        this.running.delete(op);
        if (m.process.alive()) w.failed(what, e);
      };
      try {
        real(op, call, ino, req, out);
      } catch (e) {
        if (e instanceof Wait) e.ready.catch(failed);
        else failed(e);
        throw e;
      }
      this.running.delete(op);
      if (m.process.alive()) w.succeeded(what, out.result, running.last);
    };
  }

  /** Reports each request of a batch call as a call of its own. */
  private watchBatch(method: 'release' | 'stage', name: 'RELEASE' | 'STAGE'): void {
    const { fs: { ioctls: { d: { batch: { changes } } } }, w, m } = this;
    const real = changes[method].bind(changes);
    changes[method] = (op: Op, request: BatchRequest, flags?: number) => {
      const { ino, dataVersion, body } = request;
      const range = rangeOf(0n, BigInt(body.length));
      const call = { name, ino, version: toU64(dataVersion), range, end: body.length, body };
      const running: Running = { call, last: null };
      const succeeded = (): void => {
        this.running.delete(op);
        if (m.process.alive()) w.succeeded(call, body.length, running.last);
      };
      const failed = (e: unknown): never => {
        this.running.delete(op);
        if (m.process.alive()) w.failed(call, e);
        throw e;
      };

      this.running.set(op, running);
      try {
        const rest = real(op, request, flags ?? 0);
        if (rest !== undefined) return rest.then(succeeded, failed);
      } catch (e) {
        failed(e);
      }
      succeeded();
      if (m.process.alive()) w.doneAtOnce?.(call, running.last);
      return undefined;
    };
  }

  private begun(op: Op, running: Running): Open {
    const { inodes } = this.fs.data.d;
    const { call } = running;
    const before = new Map<number, Layout>();
    for (const ino of call.name === 'MOVE_BLOCKS' ? [call.from, call.ino].sort((a, b) => a - b)
      : [call.ino]) {
      const lock = op.lockInode(ino, MODE_WRITE);
      const inode = inodes.read(lock, ino);
      if (call.name === 'RELEASE' && 'body' in call && running.last === null) {
        call.range = rangeOf(0n, BigInt(inode.size));
      }
      // What it does first is to end an earlier truncation.
      if (!inode.truncating) before.set(ino, this.layout(lock, inode));
    }
    return { running, before, after: new Map() };
  }

  private stored(lock: LockPtr, inode: InodeRec): void {
    const { open } = this;
    if (open?.before.has(inode.ino) !== true) return;
    open.after.set(inode.ino, this.layout(lock, inode));
    if (open.running.call.name !== 'STAGE' && open.after.size === open.before.size) {
      this.reportStep(null);
    }
  }

  private reportStep(staged: ArchiveStep['staged']): void {
    const { open } = this;
    this.open = null;
    if (open === null || !this.m.process.alive()) return;
    const { call } = open.running;
    const change = (ino: number): Change | null => {
      const before = open.before.get(ino);
      const after = open.after.get(ino);
      return before === undefined || after === undefined ? null : { before, after };
    };
    const file = change(call.ino);
    const source = call.name === 'MOVE_BLOCKS' ? change(call.from) : null;
    if (file === null || (call.name === 'MOVE_BLOCKS' && source === null)) return;
    const step = { call, file, source, staged, previous: open.running.last };
    open.running.last = step;
    this.w.step(step);
  }

  /** @throws Wait before the transaction; behind it everything is known */
  private layout(lock: LockPtr, inode: InodeRec): Layout {
    return readLayout(this.fs.data.d, lock, inode);
  }
}

export function readLayout({ extents }: DataContext, lock: LockPtr, inode: InodeRec): Layout {
  const blocks = new Map<number, Place>();
  const e = newExt();
  let more = extents.find(lock, inode.ino, 0, e);
  for (; more; more = extents.after(lock, inode.ino, e, e)) {
    for (let b = e.start; b < extEnd(e); b++) {
      blocks.set(b, { blkno: e.blkno === 0 ? 0 : e.blkno + (b - e.start), flags: e.flags });
    }
  }
  return { size: Number(inode.size), version: inode.dataVersion, blocks };
}

/** The file as a mount has it now. */
export function layoutOf(m: SimMount, ino: number): Promise<Layout> {
  const d = dataContextOf(m);
  return m.kernel.run((op) => {
    const lock = op.lockInode(ino, MODE_READ);
    return readLayout(d, lock, d.inodes.read(lock, ino));
  });
}

// ---- the rules ----

function same(a: Place, b: Place): boolean {
  return a.blkno === b.blkno && a.flags === b.flags;
}

function within(b: number, { first, last }: Blocks): boolean {
  return b >= first && b <= last;
}

export function isOnline(p: Place): boolean {
  return p.blkno !== 0 && (p.flags & SEF_UNWRITTEN) === 0;
}

/** Whether a block may change from `was` to `is`. */
type Rule = (b: number, was: Place, is: Place) => boolean;

export function wrongBlock({ before, after }: Change, rule: Rule): string | null {
  for (const b of new Set([...before.blocks.keys(), ...after.blocks.keys()])) {
    const was = before.blocks.get(b) ?? HOLE;
    const is = after.blocks.get(b) ?? HOLE;
    if (!same(was, is) && !rule(b, was, is)) {
      return `block ${b} was at ${was.blkno} with flags ${was.flags} and is at ${is.blkno} with ${
        is.flags}`;
    }
  }
  return null;
}

function wrongAttributes({ before, after }: Change, size: number, changes: boolean): string | null {
  if (after.size !== size) return `size ${after.size} instead of ${size}`;
  if ((after.version !== before.version) === changes) return null;
  return `data version ${before.version} became ${after.version}`;
}

function wrongMove(s: ArchiveStep & { call: { name: 'MOVE_BLOCKS' } }): string | null {
  const { call: { range, toBlock, stage, len }, file, source } = s;
  if (source === null) return 'no source';
  const moved = new Map<number, Place>();
  const wrong = wrongBlock(source, (b, was, is) => {
    moved.set(b - range.first + toBlock, was);
    return within(b, range) && was.blkno !== 0 && same(is, HOLE);
  });
  const last = Math.max(-1, ...moved.keys()) - toBlock + range.first;
  const end = Math.min((last + 1) * BLOCK, range.first * BLOCK + len, source.before.size);
  const size = moved.size === 0 ? file.before.size
    : Math.max(file.before.size, end + (toBlock - range.first) * BLOCK);
  return wrong ?? wrongBlock(file, (b, was, is) => {
    const place = moved.get(b);
    moved.delete(b);
    return place !== undefined && same(is, place)
      && (stage ? (was.flags & SEF_OFFLINE) !== 0 : same(was, HOLE));
  }) ?? (moved.size > 0 ? `block ${[...moved.keys()].join(' ')} did not arrive` : null)
    ?? wrongAttributes(source, source.before.size, true) ?? wrongAttributes(file, size, !stage);
}

/** Why the call had to be refused when the transaction began; null when it had not. */
function forbidden({ call, file, source }: ArchiveStep): string | null {
  const { version } = file.before;
  const given = call.name === 'SETATTR_MORE' ? 0 : call.version;
  const moves = call.name === 'MOVE_BLOCKS' && !call.stage;
  if (!moves && version !== given) return `data version ${version} was taken for ${given}`;
  const away = source === null ? 0
    : offlineBlocks(source.before).size + (moves ? offlineBlocks(file.before).size : 0);
  return away === 0 ? null : `${away} blocks were offline`;
}

/** What a transaction did that it may not do; null when it was right. */
export function wrongIn(s: ArchiveStep): string | null {
  return forbidden(s) ?? wrongChange(s);
}

function wrongChange(s: ArchiveStep): string | null {
  const { call, file, staged } = s;
  const { before, after } = file;
  const kept = (rule: Rule): string | null =>
    wrongBlock(file, rule) ?? wrongAttributes(file, before.size, false);
  switch (call.name) {
    case 'RELEASE': {
      const empty = ![...after.blocks.values()].some(isOnline);
      const end = Math.ceil(before.size / BLOCK);
      return kept((b, was, is) => (within(b, call.range) && was.blkno !== 0 && same(is, AWAY))
        || (b >= end && empty && same(is, HOLE)));
    }
    case 'STAGE': {
      if (staged === null) return 'nothing was staged';
      for (let b = staged.range.first; b <= staged.range.last; b++) {
        const is = after.blocks.get(b) ?? HOLE;
        if (is.blkno === 0 || is.flags !== 0) return `staged block ${b} has flags ${is.flags}`;
      }
      const given = call.body?.subarray(staged.range.first * BLOCK, (staged.range.last + 1) * BLOCK);
      if (given?.equals(staged.bytes.subarray(0, given.length)) === false) return 'wrong bytes';
      // Space may be reserved around, which changes nothing else.
      return kept((b, was, is) => (within(b, staged.range) && !isOnline(was))
        || (was.blkno === 0 && is.blkno !== 0 && is.flags === (was.flags | SEF_UNWRITTEN)));
    }
    case 'PUNCH_OFFLINE':
      return kept((b, was, is) => within(b, call.range) && same(was, AWAY) && same(is, HOLE));
    case 'MOVE_BLOCKS':
      return wrongMove(s as ArchiveStep & { call: { name: 'MOVE_BLOCKS' } });
    case 'SETATTR_MORE': {
      const want = call.offline ? Math.ceil(call.size / BLOCK) : 0;
      const away = offlineBlocks(after);
      if (before.blocks.size > 0 && call.offline) return 'it had blocks already';
      if (away.size !== want || after.blocks.size !== want || Math.max(-1, ...away) !== want - 1) {
        return `blocks ${[...after.blocks.keys()].join(' ')} instead of ${want} offline ones`;
      }
      return after.size === call.size && after.version === call.version ? null
        : `size ${after.size}, data version ${after.version}`;
    }
  }
}

/** An fallocate can reserve a block between two transactions of the release that has freed it. */
function isReservedAgain(b: number, place: Place, last: ArchiveStep): boolean {
  if (isOnline(place)) return false;

  for (let s = last.previous; s !== null; s = s.previous) {
    if ((s.file.after.blocks.get(b) ?? HOLE).blkno === 0) return true;
  }
  return false;
}

/** What a call has left undone that says it is done; null when that is nothing. */
export function undone(call: ArchiveCall, result: number, last: ArchiveStep | null): string | null {
  if (call.name === 'STAGE') {
    const want = call.end - call.range.first * BLOCK;
    return result === want ? null : `${result} bytes instead of ${want}`;
  }
  if (last === null || call.name === 'SETATTR_MORE') return null;
  const { blocks, size } = (last.source ?? last.file).after;
  // There is nothing to move past EOF.
  const end = call.name === 'MOVE_BLOCKS' ? Math.ceil(size / BLOCK) : Infinity;
  const left = [...blocks].filter(([b, p]) => within(b, call.range) && b < end
    && !(call.name === 'RELEASE' && isReservedAgain(b, p, last))
    && (call.name === 'PUNCH_OFFLINE' ? (p.flags & SEF_OFFLINE) !== 0 : p.blkno !== 0));
  return left.length === 0 ? null : `blocks ${left.map(([b]) => b).join(' ')} are as they were`;
}
