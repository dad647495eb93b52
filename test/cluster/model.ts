/**
 * The expected contents of a simulated cluster's file system.
 *
 * An operation changes the model in the same tick as the real file system (observe.ts). Every mount
 * must see that state in that tick: cluster locks must make the cluster behave like one machine.
 * Each change is recorded with its undo and its step, which is one tick of an operation.
 *
 * A prefix of a dead mount's steps survives. It may end within a transaction, and must include all
 * that was promised: by an acknowledged fsync, a clean unmount, a commit, or by showing it to
 * another mount.
 *
 *   mount killed  -->  undecided: recovery may still add changes to its log tree
 *   first access by others to a change that is not there (its lock kept it hidden until the mount
 *   was recovered)  -->  decided: the rest is undone, and may never appear
 *
 * If a lost change overwrote file data in place (data.md), each block may have the old or the
 * new contents until it is first read.
 */
import type { U64 } from '../../host/core/u64.js';
import type { Committed, Journal } from './journal.js';

export const BLOCK_BYTES = 4096;
const EMPTY = Buffer.alloc(0);

export type Kind = 'file' | 'dir' | 'link';

export class ModelInode {
  nlink: number;
  data: Buffer = EMPTY;
  /** other contents that single blocks may have */
  readonly maybe = new Map<number, Buffer[]>();
  /** contents that blocks may have again when what was read was not flushed */
  readonly doubt = new Map<number, Buffer[]>();
  readonly xattrs = new Map<string, string>();
  readonly entries = new Map<string, number>();
  subdirs = 0;
  /** blocks whose contents are in the archive */
  offline: ReadonlySet<number> = new Set();
  /** Offline blocks for which a stage has ever preallocated space (data.md 2). */
  reserved?: Set<number>;
  /** the data version */
  version: U64 = 0;
  /** when the archive says that it was created */
  crtimeSec: U64 | null = null;
  lastChange: Change | null = null;
  /** contents since the oldest read at work began */
  readers = 0;
  versions: Buffer[] = [];

  constructor(readonly ino: number, readonly kind: Kind, readonly target = '') {
    this.nlink = kind === 'dir' ? 2 : 1;
  }

  get sizeBytes(): number {
    if (this.kind === 'file') return this.data.length;
    if (this.kind === 'link') return this.target.length + 1;
    let n = 0;
    for (const name of this.entries.keys()) n += name.length;
    return n;
  }
}

/** One life of a mount. */
export class ModelMount {
  /** The last step in which it stored an inode. */
  step = 0;
  /** Its changes up to this step may never be lost. */
  promisedStep = 0;
  /** The first step that was found lost. */
  lostStep = Infinity;

  /** `alive`: whether its process still runs */
  constructor(readonly rid: bigint, readonly name: string, private readonly alive: () => boolean) {}

  /** It writes nothing any more. */
  get dead(): boolean {
    return !this.alive();
  }
}

interface Change {
  mount: ModelMount;
  /** seq of the transaction */
  seq: number;
  step: number;
  /** power cuts before it */
  cuts: number;
  what: string;
  touched: ModelInode[];
  undo: () => void;
}

export class Model {
  readonly inodes = new Map<number, ModelInode>();
  readonly violations: string[] = [];
  /** Steps that all mounts together have begun. */
  steps = 0;
  private cuts = 0;
  private readonly writers = new Set<ModelMount>();
  private changes: Change[] = [];
  /** writes of file data that are under way, with the transaction that refers to them */
  private readonly dataWrites = new Map<Promise<unknown>, { mount: ModelMount; seq: number }>();

  constructor(private readonly journal: Journal, private readonly note: (text: string) => void,
    rootIno: number) {
    this.inodes.set(rootIno, new ModelInode(rootIno, 'dir'));
  }

  violated(text: string): void {
    this.violations.push(text);
    this.note(`VIOLATION ${text}`);
  }

  /** The inode as every mount must see it now. The caller's mount must hold the inode's lock. */
  get(ino: number): ModelInode | undefined {
    const last = this.inodes.get(ino)?.lastChange;
    if (last?.mount.dead === true && last.step > this.journal.lastStep(last.mount.rid)) {
      // A committed change can lack its stamp (see `decide`), and its lock may have moved on.
      if (last.seq > this.journal.committed(last.mount.rid)) this.decide(last.mount);
    }
    return this.inodes.get(ino);
  }

  /** Notes a change that was just made. */
  changed(mount: ModelMount, seq: number, what: string, touched: ModelInode[],
    undo: () => void): void {
    const before = touched.map((i) => i.lastChange);
    const change: Change = {
      mount, seq, step: mount.step, cuts: this.cuts, what, touched,
      undo: () => {
        undo();
        touched.forEach((i, n) => { i.lastChange = before[n] ?? null; });
      },
    };
    for (const i of touched) {
      this.observed(mount, i);
      i.lastChange = change;
    }
    this.writers.add(mount);
    this.changes.push(change);
  }

  /** A mount has seen the inode. If another mount changed it, that change must survive. */
  observed(by: ModelMount, { lastChange: last }: ModelInode): void {
    if (last === null || last.mount === by) return;
    last.mount.promisedStep = Math.max(last.mount.promisedStep, last.step);
  }

  /** An fsync or unmount that began after `step` has succeeded. */
  synced(mount: ModelMount, step: number, mustCommit: boolean, what = 'synced'): void {
    mount.promisedStep = Math.max(mount.promisedStep, step);
    if (!mustCommit) return;
    const seq = this.changes.findLast((c) => c.mount === mount && c.step <= step)?.seq ?? 0;
    const committed = this.journal.committed(mount.rid);
    if (committed < seq) {
      this.violated(`${mount.name}: ${what} transaction ${seq}, but ${committed} is committed`);
    }
  }

  /** All power is gone. Which changes survive is known only after recovery. */
  powerLost(): void {
    this.cuts += 1;
    for (const i of this.inodes.values()) allowUnflushed(i);
  }

  /** Decides about all dead mounts, which must have been recovered. */
  decideAll(): void {
    for (const mount of this.writers) if (mount.dead) this.decide(mount);
  }

  private decide(mount: ModelMount): void {
    const lastStep = this.journal.lastStep(mount.rid);
    const committed = this.journal.committed(mount.rid);
    if (lastStep >= mount.lostStep) {
      this.violated(`${mount.name}: step ${mount.lostStep} was recovered after others missed it`);
    }
    const isPromised = (c: Change): boolean => c.step <= mount.promisedStep || c.seq <= committed;
    const missing = this.changes.filter((c) => c.mount === mount && c.step > lastStep);
    // A deleted inode takes its stamp with it, so only inodes with a name prove a loss here.
    const broken = missing.find((c) => isPromised(c) && c.touched.some((i) => i.nlink > 0));
    if (broken !== undefined) {
      this.violated(`lost although synced, committed or seen by another mount: ${mount.name} ${
        broken.what} (step ${broken.step}, transaction ${broken.seq})`);
    }
    const lost = missing.filter((c) => broken !== undefined || !isPromised(c)).reverse();
    if (lost.length === 0) return;
    for (const c of lost) {
      c.undo();
      mount.lostStep = c.step;
    }
    new Set(lost.flatMap((c) => c.cuts < this.cuts ? c.touched : [])).forEach(allowUnflushed);
    this.changes = this.changes.filter((c) => !lost.includes(c));
    this.note(`${mount.name}: steps up to ${lastStep} survive, ${lost.length} changes lost`);
  }

  // ---- file data ----

  /** The mount writes data that its transaction `seq` refers to. */
  dataBegun(mount: ModelMount, seq: number, done: Promise<unknown>): void {
    this.dataWrites.set(done, { mount, seq });
    const ended = (): void => { this.dataWrites.delete(done); };
    done.then(ended, ended);
  }

  /** These transactions are about to be committed: their data has to be there. */
  superBegun(committed: Committed): void {
    for (const { mount, seq } of this.dataWrites.values()) {
      if (!mount.dead && (committed.get(mount.rid) ?? 0) >= seq) {
        this.violated(`${mount.name}: transaction ${seq} is committed before its data is written`);
      }
    }
  }

  /** Contents that reads at work may see. */
  contents(inode: ModelInode, data: Buffer): void {
    inode.data = data;
    if (inode.readers > 0) inode.versions.push(data);
  }

  /** New contents of a file; @returns the undo. */
  setData(inode: ModelInode, data: Buffer, at: number, to: number): () => void {
    const old = inode.data;
    // Bytes past EOF become zeros when the size changes.
    const from = Math.min(at, old.length);
    const before = new Map(inode.maybe);
    this.contents(inode, data);
    const first = Math.floor(from / BLOCK_BYTES);
    const last = Math.floor(Math.max(from, to - 1) / BLOCK_BYTES);
    for (let b = first; b <= last; b++) {
      const whole = from <= b * BLOCK_BYTES && to >= Math.min(old.length, (b + 1) * BLOCK_BYTES);
      // A block written in part keeps of the rest what was there, whatever that is.
      const alts = whole ? undefined
        : inode.maybe.get(b)?.map((alt) => overlaid(alt, data, b, from, to));
      if (alts === undefined) inode.maybe.delete(b);
      else inode.maybe.set(b, alts);
      if (whole) inode.doubt.delete(b);
    }
    const after = new Map(inode.maybe);
    return () => {
      inode.data = old;
      for (let b = first; b <= last; b++) {
        // What later changes left, which are undone already, may be there as well.
        const now = inode.maybe.get(b) ?? [];
        inode.maybe.delete(b);
        if (b * BLOCK_BYTES >= old.length) continue;
        inode.maybe.set(b, [
          ...before.get(b) ?? [], blockOf(data, b), ...after.get(b) ?? [], ...now,
        ]);
      }
    };
  }

  /** A read is about to begin; its result is compared by `endRead`. */
  beginRead(inode: ModelInode): number {
    if (inode.readers++ === 0) inode.versions = [inode.data];
    // a crash has set the contents back, and reads of the dead do not end
    else if (inode.versions.at(-1) !== inode.data) inode.versions.push(inode.data);
    return inode.versions.length - 1;
  }

  /**
   * The end of the file is looked up before its data: a read may stop at an earlier end than
   * that of the contents, as in a kernel.
   * @returns whether some contents since the read began explain what was read
   */
  endRead(inode: ModelInode, since: number, offset: number, size: number, got: Uint8Array):
  boolean {
    inode.readers -= 1;
    const ends: number[] = [];
    const ok = inode.versions.slice(since).some((v) => {
      ends.push(Math.max(0, Math.min(size, v.length - offset)));
      return ends.includes(got.length) && this.explains(inode, v, offset, got);
    });
    if (inode.readers === 0) inode.versions = [];
    return ok;
  }

  private explains(inode: ModelInode, v: Buffer, offset: number, got: Uint8Array): boolean {
    if (offset + got.length > v.length && got.length > 0) return false;
    const found = new Map<number, Buffer[]>();
    for (let at = 0; at < got.length;) {
      const b = Math.floor((offset + at) / BLOCK_BYTES);
      const end = Math.min(got.length, (b + 1) * BLOCK_BYTES - offset);
      const from = offset + at - b * BLOCK_BYTES;
      const part = got.subarray(at, end);
      const alts = inode.maybe.get(b) ?? [];
      const fit = [blockOf(v, b), ...alts].filter((a) => same(part, a, from));
      if (fit.length === 0) return false;
      if (alts.length > 0) found.set(b, fit);
      at = end;
    }
    this.learn(inode, v, found);
    return true;
  }

  /** What was read once is what is there: `found` are the contents of blocks that fit it. */
  private learn(inode: ModelInode, v: Buffer, found: Map<number, Buffer[]>): void {
    if (found.size === 0 || v !== inode.data) return;
    const data = Buffer.from(inode.data);
    for (const [b, [bytes = EMPTY, ...rest]] of found) {
      const others = [blockOf(data, b), ...inode.maybe.get(b) ?? []];
      inode.doubt.set(b, [...inode.doubt.get(b) ?? [], ...others]);
      data.set(bytes.subarray(0, data.length - b * BLOCK_BYTES), b * BLOCK_BYTES);
      const differ = rest.filter((a) => !a.equals(bytes));
      if (differ.length > 0) inode.maybe.set(b, differ);
      else inode.maybe.delete(b);
    }
    inode.data = data;
    inode.versions = inode.versions.map((x) => x === v ? data : x);
  }
}

/** After a power cut, blocks that were read but never flushed may have other contents again. */
function allowUnflushed({ doubt, maybe }: ModelInode): void {
  for (const [b, alts] of doubt) maybe.set(b, [...new Set([...maybe.get(b) ?? [], ...alts])]);
}

/** A block after the bytes `from .. to` of a file's contents were written over it. */
function overlaid(block: Buffer, data: Buffer, b: number, from: number, to: number): Buffer {
  const out = Buffer.from(block);
  const start = b * BLOCK_BYTES;
  const at = Math.max(from, start);
  const end = Math.min(to, start + BLOCK_BYTES);
  // Contents that became shorter read as zeros behind their end.
  out.fill(0, at - start, end - start);
  if (at < data.length) data.copy(out, at - start, at, end);
  return out;
}

/** One block of contents, padded with zeros. */
function blockOf(data: Buffer, b: number): Buffer {
  const out = Buffer.alloc(BLOCK_BYTES);
  out.set(data.subarray(b * BLOCK_BYTES, (b + 1) * BLOCK_BYTES));
  return out;
}

function same(part: Uint8Array, block: Buffer, from: number): boolean {
  return block.compare(part, 0, part.length, from, from + part.length) === 0;
}
