/**
 * A model of a file system that knows what a crash may leave.
 *
 * Every change is recorded with its step, which is one tick of an operation (steps.ts). A crash
 * must leave a prefix: all changes up to some step S and none after it, S being at least what the
 * last acknowledged fsync covered. Without the sync log, S must also end a transaction.
 * `stateAt(S)` is that state.
 *
 * As in upstream, one thing is not transactional: a committed file's blocks are overwritten in
 * place. For every block that existed at S, any whole 4 KiB version that a later step wrote
 * to it is therefore also acceptable (`Block.later`), until the file frees the block. A moved block
 * keeps its identity: data written to it in the other file is acceptable in the first. So does a
 * block that zero range makes unwritten. Source: trans.md 8, data.md 5, 7 and 8.
 */
import type { U64 } from '../../host/core/u64.js';

export const BLOCK = 4096;

export type FileType = 'file' | 'dir' | 'symlink' | 'other';

export type Change =
  | { what: 'make'; ino: number; type: FileType; mode: number; target?: string }
  | { what: 'name'; dir: number; name: string; ino: number }
  | { what: 'unname'; dir: number; name: string }
  | { what: 'rename'; dir: number; name: string; newDir: number; newName: string;
    exchange: boolean }
  | { what: 'mode'; ino: number; mode: number }
  | { what: 'owner'; ino: number; uid: number; gid: number }
  | { what: 'write'; ino: number; offset: number | 'append'; bytes: Uint8Array }
  | { what: 'size'; ino: number; size: number }
  | { what: 'grow'; ino: number; size: number }
  | { what: 'version'; ino: number; version: U64 }
  | { what: 'release' | 'punch'; ino: number; blocks: readonly number[] }
  | { what: 'unwrite'; ino: number; blocks: readonly number[] }
  | { what: 'stage'; ino: number; offset: number; bytes: Uint8Array }
  | { what: 'restore'; ino: number; size: number; blocks: readonly number[] }
  | { what: 'move'; ino: number; from: number; blocks: readonly number[]; shift: number;
    size: number }
  | { what: 'xattr'; ino: number; name: string; value: Uint8Array | null };

/** A block that holds data: what it holds, and what was written into it later. */
export interface Block {
  bytes: Uint8Array;
  later: Uint8Array[];
}

export interface Inode {
  ino: number;
  type: FileType;
  mode: number;
  uid: number;
  gid: number;
  nlink: number;
  size: number;
  target: string;
  /** The blocks that are mapped and written; others read as zeros. */
  blocks: Map<number, Block>;
  /** Blocks that are in the archive; what `blocks` has of them does not count. */
  offline: Set<number>;
  version: U64;
  xattrs: Map<string, Uint8Array>;
  /** Of directories. */
  names: Map<string, number>;
}

export type State = Map<number, Inode>;

interface Noted {
  step: number;
  unit: number;
  change: Change;
}

/** An operation that may have taken several steps, seen from `firstStep` on. */
interface Spread {
  ino: number;
  firstStep: number;
  lastStep: number;
}

function cloneInode(n: Inode): Inode {
  return {
    ...n,
    blocks: new Map([...n.blocks].map(([nr, b]) => [nr, { bytes: b.bytes, later: [...b.later] }])),
    offline: new Set(n.offline), xattrs: new Map(n.xattrs), names: new Map(n.names),
  };
}

export function cloneState(s: State): State {
  return new Map([...s].map(([ino, n]) => [ino, cloneInode(n)]));
}

export function newInode(ino: number, type: FileType, mode: number, target = ''): Inode {
  return {
    ino, type, mode, uid: 0, gid: 0, nlink: 0, size: Buffer.byteLength(target), target,
    blocks: new Map(), offline: new Set(), version: 0, xattrs: new Map(), names: new Map(),
  };
}

function need(s: State, ino: number): Inode {
  const n = s.get(ino);
  if (n === undefined) throw new Error(`the model has no inode ${ino}`);
  return n;
}

/** Bytes `from ..` of block `nr` become `part`; the rest stays or is zero. */
function patched(n: Inode, nr: number, from: number, part: Uint8Array): Uint8Array {
  const bytes = new Uint8Array(BLOCK);
  const old = n.blocks.get(nr)?.bytes;
  if (old !== undefined) bytes.set(old);
  bytes.set(part, from);
  return bytes;
}

/** The parts of a write by block. */
function* partsOf(offset: number, bytes: Uint8Array):
Iterable<{ nr: number; from: number; part: Uint8Array }> {
  for (let at = 0; at < bytes.length;) {
    const nr = Math.floor((offset + at) / BLOCK);
    const from = (offset + at) % BLOCK;
    const len = Math.min(BLOCK - from, bytes.length - at);
    yield { nr, from, part: bytes.subarray(at, at + len) };
    at += len;
  }
}

function write(n: Inode, offset: number, bytes: Uint8Array): void {
  for (const { nr, from, part } of partsOf(offset, bytes)) {
    n.blocks.set(nr, { bytes: patched(n, nr, from, part), later: [] });
    n.offline.delete(nr);
  }
  n.size = Math.max(n.size, offset + bytes.length);
}

function setSize(n: Inode, size: number): void {
  if (size < n.size) {
    const keep = Math.ceil(size / BLOCK);
    for (const nr of [...n.blocks.keys()]) if (nr >= keep) n.blocks.delete(nr);
    const tail = n.blocks.get(keep - 1);
    if (tail !== undefined && size % BLOCK !== 0) tail.bytes = cutTail(tail.bytes, size % BLOCK);
  }
  if (size <= n.size) for (const nr of n.offline) if (nr * BLOCK >= size) n.offline.delete(nr);
  n.size = size;
}

/** Whole blocks come back from the archive. */
function stage(n: Inode, offset: number, bytes: Uint8Array): void {
  const { size } = n;
  write(n, offset, bytes);
  n.size = size;
}

function move(s: State, c: Change & { what: 'move' }): void {
  const from = need(s, c.from);
  const to = need(s, c.ino);
  for (const nr of c.blocks) {
    const block = from.blocks.get(nr);
    from.blocks.delete(nr);
    to.offline.delete(nr + c.shift);
    if (block === undefined) to.blocks.delete(nr + c.shift);
    else to.blocks.set(nr + c.shift, block);
  }
  to.size = c.size;
}

function cutTail(bytes: Uint8Array, keep: number): Uint8Array {
  const cut = new Uint8Array(BLOCK);
  cut.set(bytes.subarray(0, keep));
  return cut;
}

function unname(s: State, dir: number, name: string): void {
  const d = need(s, dir);
  const ino = d.names.get(name);
  if (ino === undefined) throw new Error(`the model has no ${name} in ${dir}`);
  d.names.delete(name);
  const n = need(s, ino);
  n.nlink -= 1;
}

function name(s: State, dir: number, as: string, ino: number): void {
  const d = need(s, dir);
  if (d.names.has(as)) throw new Error(`the model has ${as} in ${dir} already`);
  d.names.set(as, ino);
  need(s, ino).nlink += 1;
}

/** Makes a change. */
export function apply(s: State, c: Change): void {
  switch (c.what) {
    case 'make': s.set(c.ino, newInode(c.ino, c.type, c.mode, c.target)); break;
    case 'name': name(s, c.dir, c.name, c.ino); break;
    case 'unname': unname(s, c.dir, c.name); break;
    case 'rename': rename(s, c); break;
    case 'mode': need(s, c.ino).mode = c.mode; break;
    case 'owner': Object.assign(need(s, c.ino), { uid: c.uid, gid: c.gid }); break;
    case 'write': {
      const n = need(s, c.ino);
      write(n, c.offset === 'append' ? n.size : c.offset, c.bytes);
      break;
    }
    case 'size': setSize(need(s, c.ino), c.size); break;
    case 'grow': {
      const n = need(s, c.ino);
      n.size = Math.max(n.size, c.size);
      break;
    }
    case 'version': need(s, c.ino).version = c.version; break;
    case 'release': for (const nr of c.blocks) need(s, c.ino).offline.add(nr); break;
    case 'punch':
    case 'unwrite':
      for (const nr of c.blocks) {
        need(s, c.ino).offline.delete(nr);
        need(s, c.ino).blocks.delete(nr);
      }
      break;
    case 'stage': stage(need(s, c.ino), c.offset, c.bytes); break;
    case 'restore':
      Object.assign(need(s, c.ino), { size: c.size, offline: new Set(c.blocks) });
      break;
    case 'move': move(s, c); break;
    case 'xattr':
      if (c.value === null) need(s, c.ino).xattrs.delete(c.name);
      else need(s, c.ino).xattrs.set(c.name, c.value);
      break;
  }
}

function rename(s: State, c: Change & { what: 'rename' }): void {
  const ino = need(s, c.dir).names.get(c.name);
  const other = need(s, c.newDir).names.get(c.newName);
  if (ino === undefined) throw new Error(`the model has no ${c.name} in ${c.dir}`);
  unname(s, c.dir, c.name);
  if (other !== undefined) unname(s, c.newDir, c.newName);
  name(s, c.newDir, c.newName, ino);
  if (c.exchange && other !== undefined) name(s, c.dir, c.name, other);
}

/** A rename between two names of one inode changes nothing, and need not be committed. */
function isNothing(s: State, c: Change): boolean {
  return c.what === 'rename' &&
    s.get(c.dir)?.names.get(c.name) === s.get(c.newDir)?.names.get(c.newName);
}

/** Where a block was at a boundary, by where it is now; null: it is not the same any more. */
type Origins = Map<string, { ino: number; nr: number } | null>;

/**
 * Adds to the blocks of `s` what a change after its boundary may have put there in place.
 * `now` is the state just before the change.
 */
function noteLater(s: State, now: State, c: Change, origins: Origins): void {
  if (!('ino' in c)) return;
  const { ino } = c;
  const originOf = (at: number, nr: number): { ino: number; nr: number } | null => {
    const known = origins.get(`${at} ${nr}`);
    return known === undefined ? { ino: at, nr } : known;
  };
  const put = (nr: number, bytes: Uint8Array): void => {
    const was = originOf(ino, nr);
    if (was !== null) s.get(was.ino)?.blocks.get(was.nr)?.later.push(bytes);
  };
  const gone = (nr: number): void => { origins.set(`${ino} ${nr}`, null); };
  const n = now.get(ino);
  if (n === undefined) return;
  if (c.what === 'write' || c.what === 'stage') {
    const offset = c.offset === 'append' ? n.size : c.offset;
    for (const { nr, from, part } of partsOf(offset, c.bytes)) put(nr, patched(n, nr, from, part));
  } else if (c.what === 'release' || c.what === 'punch') {
    for (const nr of c.blocks) gone(nr);
  } else if (c.what === 'move') {
    for (const nr of c.blocks) {
      origins.set(`${ino} ${nr + c.shift}`, originOf(c.from, nr));
      origins.set(`${c.from} ${nr}`, null);
    }
  } else if (c.what === 'size' && c.size < n.size) {
    const keep = Math.ceil(c.size / BLOCK);
    const tail = n.blocks.get(keep - 1);
    if (tail !== undefined && c.size % BLOCK !== 0) {
      put(keep - 1, cutTail(tail.bytes, c.size % BLOCK));
    }
    for (const nr of n.blocks.keys()) if (nr >= keep) gone(nr);
  }
}

/** What was true at one moment, for a later comparison. */
export interface Moment {
  readonly changes: number;
  readonly floorStep: number;
}

export class Model {
  /** The state after all changes, which a running mount must show. */
  readonly now: State;
  /** The step that the mount began last. */
  step = 0;
  /** Identifies the current unit of changes that a crash cannot split. */
  atomicUnit = (): number => this.step;
  private readonly base: State;
  private readonly noted: Noted[] = [];
  private readonly spreads: Spread[] = [];
  private floorStep = 0;

  /** Starts with a state that is durable. */
  constructor(start: State) {
    this.base = cloneState(start);
    this.now = cloneState(start);
  }

  /** The mount made a change, in the current step. */
  note(change: Change): void {
    if (isNothing(this.now, change)) return;
    apply(this.now, change);
    this.noted.push({ step: this.step, unit: this.atomicUnit(), change });
  }

  /** A change of `ino` may have been completed only in a later step. */
  noteSpread(ino: number, firstStep: number, lastStep: number): void {
    if (lastStep > firstStep) this.spreads.push({ ino, firstStep, lastStep });
  }

  /** What a sync that begins now covers; to be handed to `synced` when it has completed. */
  get lastStep(): number {
    return this.noted.at(-1)?.step ?? 0;
  }

  /** Everything up to a `lastStep` is durable. */
  synced(step: number): void {
    this.floorStep = Math.max(this.floorStep, step);
  }

  moment(): Moment {
    return { changes: this.noted.length, floorStep: this.floorStep };
  }

  /** The boundaries at which a crash at that moment may leave the volume, ascending. */
  boundaries(m: Moment): number[] {
    const steps = new Set(m.floorStep === 0 ? [0] : []);
    const changes = this.noted.slice(0, m.changes);
    for (const [i, { step, unit }] of changes.entries()) {
      if (step >= m.floorStep && unit !== changes[i + 1]?.unit) steps.add(step);
    }
    return [...steps].sort((a, b) => a - b);
  }

  /** The state at a boundary, with what was written in place later. */
  stateAt(step: number, m: Moment): State {
    const s = cloneState(this.base);
    const changes = this.noted.slice(0, m.changes);
    for (const n of changes) if (n.step <= step) apply(s, n.change);
    const now = cloneState(s);
    const origins: Origins = new Map();
    for (const n of changes) {
      if (n.step <= step) continue;
      noteLater(s, now, n.change, origins);
      apply(now, n.change);
    }
    return s;
  }

  /** What was done to an inode, one line each, for messages. */
  history(ino: number, m: Moment): string[] {
    return this.noted.slice(0, m.changes).flatMap(({ step, change: c }) => {
      if (!('ino' in c) || (c.ino !== ino && !(c.what === 'move' && c.from === ino))) return [];
      const { what, ...rest } = c;
      const text = Object.entries(rest).map(([k, v]) =>
        `${k} ${v instanceof Uint8Array ? `${v[0]}x${v.length}` : v}`).join(', ');
      return [`step ${step}: ${what} ${text}`];
    });
  }

  /** Inodes of which an operation was under way over that boundary: any of its parts may be. */
  spreadOver(step: number): Set<number> {
    return new Set(this.spreads.filter((s) => s.firstStep <= step && step < s.lastStep)
      .map((s) => s.ino));
  }
}
