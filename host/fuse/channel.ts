/**
 * The conversation with the kernel: requests in, one reply each, nothing lost.
 *
 *   read ──> running ──────────────────────────────> replied (same tick: the fast path)
 *               │ throws Wait      returns a promise
 *               ├──> parked ──> running again ...
 *               │       └── INTERRUPT: EINTR if the caller is killed; see `checkSignals`
 *               └──> moving ──> replied when the promise settles; or parked again
 *                       └── INTERRUPT: EINTR if the caller is killed; the work goes on
 *
 * The operation (`Op`) of a request begins before its first run and ends after its
 * reply is written, so the locks it took cover what the reply tells the kernel.
 * Parked and moving requests are found by their unique number; the fast path uses no
 * map, no promise and no allocation that outlives the tick.
 *
 * A request that waits for offline data holds no lock, and no drain waits for it (fuse.md 5.8).
 *
 * Errors become a negative errno here and nowhere else. What is not a known error is
 * logged, answered EIO, and the mount stays up. A reply the kernel refuses would leave its
 * caller waiting for ever: it is answered EIO, and if that fails too the
 * connection is given up (`fatal`).
 */
import { DRAIN_REQUESTS_MAX } from '../env/fuse/device.js';
import type { FuseDevice, FuseEnd } from '../env/fuse/connection.js';
import type { Slot } from '../env/fuse/slots.js';
import { IO_MAX_BYTES } from '../env/fuse/slots.js';
import type { OpSource } from '../fs/vfs.js';
import { Wait } from '../mount/op.js';
import { ERRNO, ScoutfsError, asScoutfsError } from '../observe/errors.js';
import type { OpTimes } from '../observe/op_times.js';
import { KIND_OF_OP } from './op_kinds.js';
import {
  INIT_BIT, INIT_IN, INIT_NEEDED, INIT_OUT_BYTES, KERNEL_MAJOR, KERNEL_MINOR, KERNEL_MINOR_MIN, OP,
  OP_LIMIT, OP_NAMES, OUT_HEADER_BYTES, putU64,
} from './protocol.js';
import { PAGE_BYTES } from './ranges.js';
import { Request } from './request.js';

export const WRITE_MAX_BYTES = IO_MAX_BYTES;
/** INIT's max_pages counts the host's pages. */
const PAGES_MAX = IO_MAX_BYTES / PAGE_BYTES;
const BACKGROUND_MAX = 1024;
const CONGESTION_THRESHOLD = 768;
/** Request objects kept for reuse beside the current one. */
const SPARE_REQUESTS_MAX = 4 * DRAIN_REQUESTS_MAX;
/** With more requests waiting nobody looks what each of them waits for. */
const LOOKED_AT_MAX = 8;
/** How often the caller of a waiting request is looked at once it has got a signal. */
const SIGNAL_POLL_MS = 200;

export interface ChannelOptions {
  /** Negotiate kernel enforcement of POSIX ACLs. */
  acl: boolean;
}

/** What the channel asks of the rows around it. */
export interface ChannelHooks {
  /** Decodes, runs and answers one request; may throw `Wait`. */
  handle(r: Request): Promise<void> | undefined;
  /** Whether the request has to run under the grant that a drain is taking away. */
  admits(r: Request): boolean;
  /**
   * An admitted request has to wait for offline data, so the drain must go on without it.
   * @returns false if it cannot, because a notification is blocked on the request's pages
   */
  dismiss(r: Request): boolean;
  /** Whether the signals that are pending for the caller end its wait for offline data. */
  endsDataWait(r: Request): boolean;
  /** Whether the thread was killed. */
  isDying(pid: number): boolean;
  /** On a clock that never goes back. */
  nowMs(): number;
  /** Calls `fn` once after `delayMs`. */
  after(delayMs: number, fn: () => void): void;
  /** A request that was admitted has ended. */
  finished(r: Request): void;
  forget(ino: number, count: number): void;
  /** As that of `VfsOps`. */
  spareMoment?(): boolean;
  /** INIT was answered: notifications may be sent. */
  ready(): void;
  /** The kernel lacks what no mount can do without; it has been told no. */
  refused(why: string): void;
  /** The connection ended; parked requests are gone already. */
  end(why: FuseEnd): void;
  /** Something that must not happen; the connection cannot go on. */
  fatal(message: string): void;
  log(message: string, err?: unknown): void;
}

/** What went through, by counting. `requests` is indexed by opcode. */
export class ChannelCounters {
  readonly requests = new Float64Array(OP_LIMIT);
  parked = 0;
  /** Requests that returned a promise. */
  moved = 0;
  interrupted = 0;
  errors = 0;
  /** Those answered with EIO that are known. */
  ioErrors = 0;
  unexpected = 0;
  /** File data of READ and WRITE. */
  readBytes = 0;
  writtenBytes = 0;

  /** Non-zero request counts by opcode name. */
  byName(): Record<string, number> {
    const named: Record<string, number> = {};
    this.requests.forEach((n, op) => { if (n > 0) named[OP_NAMES[op] ?? `OP${op}`] = n; });
    return named;
  }
}

export class Channel {
  readonly counters = new ChannelCounters();
  /** Where the times of operations go while somebody wants them. */
  times: OpTimes | null = null;
  /** Protocol minor in use; 0 before INIT. */
  minor = 0;
  /** Agreed INIT flags, both words. */
  flagsLow = 0;
  flagsHigh = 0;
  private readonly waiting = new Map<number, Request>();
  private readonly spares: Request[] = [];
  private current: Request;
  /** The one that was read last, if it was not answered at once. */
  private later: Request | null = null;

  constructor(
    private readonly device: FuseDevice,
    private readonly ops: OpSource,
    private readonly hooks: ChannelHooks,
    private readonly opts: ChannelOptions,
  ) {
    this.current = new Request(device.slots);
  }

  start(): void {
    this.device.start({
      request: (slot, lenBytes) => { this.receive(slot, lenBytes); },
      served: (fromMs, toMs) => { this.served(fromMs, toMs); },
      idle: () => this.isIdle(),
      spareMoment: () => this.hooks.spareMoment?.() === true,
      end: (why) => {
        for (const r of this.waiting.values()) if (r.state === 'parked') this.finish(r);
        this.hooks.end(why);
      },
    });
  }

  /** Whoever waits for offline data does so for long: that alone keeps nothing from resting. */
  private isIdle(): boolean {
    if (this.waiting.size > LOOKED_AT_MAX) return false;
    for (const r of this.waiting.values()) {
      if (r.state !== 'parked' || !r.waitsForData) return false;
    }
    return true;
  }

  /** Whether both sides agreed on an INIT flag. */
  agreed(name: keyof typeof INIT_BIT): boolean {
    const bit = INIT_BIT[name];
    return (bit < 32 ? this.flagsLow >>> bit : this.flagsHigh >>> (bit - 32)) % 2 === 1;
  }

  /** Requests that wait for a lock, a block or a commit now. */
  *parked(): IterableIterator<Request> {
    for (const r of this.waiting.values()) if (r.state === 'parked') yield r;
  }

  /** Runs a parked request now, without waiting for its promise. */
  rerun(r: Request): void {
    if (r.state !== 'parked') return;
    // If the data is still offline, the run registers a new waiter.
    if (r.waitsForData) r.abandon?.();
    this.run(r);
  }

  /** Where reply bodies are composed: at OUT_HEADER_BYTES of this view. */
  get view(): DataView {
    return this.device.replyView;
  }

  get bytes(): Uint8Array {
    return this.device.replyBytes;
  }

  /** Answers with a composed body of `bodyBytes`. @returns false when nobody waits for it */
  reply(r: Request, bodyBytes: number): boolean {
    if (r.replied) return false;
    if (r.opcode === OP.READ) this.counters.readBytes += bodyBytes;
    else if (r.opcode === OP.WRITE) {
      this.counters.writtenBytes += this.device.replyView.getUint32(OUT_HEADER_BYTES, true);
    }
    this.putHeader(r, OUT_HEADER_BYTES + bodyBytes, 0);
    return this.sent(r, this.device.reply(OUT_HEADER_BYTES + bodyBytes));
  }

  /** Answers with bytes that lie somewhere else; they are not copied. */
  replyData(r: Request, data: Uint8Array): boolean {
    if (r.replied) return false;
    if (r.opcode === OP.READ) this.counters.readBytes += data.length;
    this.putHeader(r, OUT_HEADER_BYTES + data.length, 0);
    return this.sent(r, this.device.replyData(data));
  }

  /** Answers with an error. `errno` is positive. */
  replyError(r: Request, errno: number): void {
    this.putHeader(r, OUT_HEADER_BYTES, -errno);
    this.sent(r, this.device.reply(OUT_HEADER_BYTES));
  }

  private putHeader(r: Request, lenBytes: number, error: number): void {
    const v = this.device.replyView;
    v.setUint32(0, lenBytes, true);
    v.setInt32(4, error, true);
    putU64(v, 8, r.unique);
  }

  private sent(r: Request, result: number): boolean {
    r.replied = true;
    if (result === 0) return true;
    // aborted requests and ended connections have nobody waiting
    if (result === -ERRNO.ENOENT || result === -ERRNO.ENODEV || result === -ERRNO.ECONNABORTED
      || result === -ERRNO.EPERM) return false;
    const what = `reply to ${OP_NAMES[r.opcode] ?? '?'} was refused with errno ${-result}`;
    this.putHeader(r, OUT_HEADER_BYTES, -ERRNO.EIO);
    if (this.device.reply(OUT_HEADER_BYTES) === 0) this.hooks.log(what);
    else this.hooks.fatal(what);
    return false;
  }

  private receive(slot: Slot, lenBytes: number): void {
    const r = this.current;
    const ok = r.load(slot, lenBytes);
    const { requests } = this.counters;
    if (r.opcode < OP_LIMIT) requests[r.opcode] = (requests[r.opcode] ?? 0) + 1;
    if (!ok) {
      this.hooks.log(`malformed request: opcode ${r.opcode}, ${lenBytes} bytes`);
      if (lenBytes >= OUT_HEADER_BYTES && !this.isSilent(r.opcode)) this.replyError(r, ERRNO.EIO);
      r.drop();
      return;
    }
    if (this.control(r)) {
      r.drop();
      return;
    }
    this.run(r);
    if (this.current.state !== 'done') {
      this.later = this.current;
      this.current = this.spares.pop() ?? new Request(this.device.slots);
    }
  }

  /** One that has to wait is measured when it ends. */
  private served(fromMs: number, toMs: number): void {
    const { times, later } = this;
    this.later = null;
    if (times === null) return;
    if (later === null) times.add(KIND_OF_OP[this.current.opcode] ?? -1, toMs - fromMs);
    else later.beganMs = fromMs;
  }

  private isSilent(opcode: number): boolean {
    return opcode === OP.FORGET || opcode === OP.BATCH_FORGET || opcode === OP.INTERRUPT;
  }

  /** Requests that concern the conversation itself. @returns whether it was one */
  private control(r: Request): boolean {
    switch (r.opcode) {
      case OP.FORGET:
        this.hooks.forget(r.nodeid, r.u64(0));
        return true;
      case OP.BATCH_FORGET:
        this.batchForget(r);
        return true;
      case OP.INTERRUPT:
        this.interrupt(r.u64(0));
        return true;
      case OP.INIT:
        this.init(r);
        return true;
      case OP.DESTROY:
        this.reply(r, 0);
        return true;
      default:
        return false;
    }
  }

  private batchForget(r: Request): void {
    const count = Math.min(r.u32(0), Math.floor((r.end - r.off - 8) / 16));
    for (let i = 0; i < count; i++) this.hooks.forget(r.node(8 + 16 * i), r.u64(16 + 16 * i));
  }

  /** The caller of a waiting request got a signal. */
  private interrupt(unique: number): void {
    const r = this.waiting.get(unique);
    if (r === undefined) return;
    r.signalled = true;
    if (!r.duringDrain) this.checkSignals(r);
  }

  /**
   * Replies EINTR if the caller is being killed, or if it waits for offline data and has a signal
   * that applications expect to interrupt a system call. No application expects EINTR from mkdir or
   * stat, and language runtimes signal themselves all the time. The kernel reports only the first
   * signal, so later ones are found by polling (fuse.md 5.2).
   * I/O that is in flight cannot be cancelled: it completes with its locks and memory, unreported.
   */
  private checkSignals(r: Request): void {
    const parked = r.state === 'parked';
    // The memory of an ioctl's caller may be in use.
    if (r.replied || (!parked && (r.state !== 'moving' || r.opcode === OP.IOCTL))) return;
    const ends = parked && r.waitsForData ? this.hooks.endsDataWait(r)
      : !(parked && r.uninterruptible) && this.hooks.isDying(r.pid);
    if (!ends) {
      this.pollSignals(r);
      return;
    }
    this.counters.interrupted++;
    this.replyError(r, ERRNO.EINTR);
    if (parked) this.finish(r);
  }

  private pollSignals(r: Request): void {
    if (r.signalsPolled) return;
    r.signalsPolled = true;
    const { unique } = r;
    this.hooks.after(SIGNAL_POLL_MS, () => {
      const same = this.waiting.get(unique);
      if (same === undefined) return;
      same.signalsPolled = false;
      this.checkSignals(same);
    });
  }

  private init(r: Request): void {
    const major = r.u32(INIT_IN.MAJOR);
    const kernelMinor = r.u32(INIT_IN.MINOR);
    const offeredLow = r.u32(INIT_IN.FLAGS);
    const missing = INIT_NEEDED.filter((name) => (offeredLow >>> INIT_BIT[name]) % 2 === 0);
    if (major !== KERNEL_MAJOR || kernelMinor < KERNEL_MINOR_MIN || missing.length > 0) {
      this.replyError(r, ERRNO.EOPNOTSUPP);
      this.hooks.refused(`it speaks FUSE ${major}.${kernelMinor}${missing.length === 0 ? ''
        : ` without ${missing.join(' and ')}`}; needed is ${KERNEL_MAJOR}.${KERNEL_MINOR_MIN} `
        + `or later with ${INIT_NEEDED.join(' and ')}`);
      return;
    }
    this.minor = Math.min(KERNEL_MINOR, kernelMinor);
    const [low, high] = this.wantedFlags();
    this.flagsLow = low & offeredLow;
    // older requests end before the second word
    const extended = (offeredLow >>> INIT_BIT.INIT_EXT) % 2 === 1;
    this.flagsHigh = extended ? high & r.u32(INIT_IN.FLAGS2) : 0;
    const v = this.view;
    const o = OUT_HEADER_BYTES;
    for (let i = 0; i < INIT_OUT_BYTES; i += 8) putU64(v, o + i, 0);
    v.setUint32(o, KERNEL_MAJOR, true);
    v.setUint32(o + 4, this.minor, true);
    v.setUint32(o + 8, r.u32(INIT_IN.MAX_READAHEAD), true);
    v.setUint32(o + 12, this.flagsLow, true);
    v.setUint16(o + 16, BACKGROUND_MAX, true);
    v.setUint16(o + 18, CONGESTION_THRESHOLD, true);
    v.setUint32(o + 20, WRITE_MAX_BYTES, true);
    v.setUint32(o + 24, 1, true);
    v.setUint16(o + 28, PAGES_MAX, true);
    v.setUint32(o + 32, this.flagsHigh, true);
    if (this.reply(r, INIT_OUT_BYTES)) this.hooks.ready();
  }

  private wantedFlags(): [number, number] {
    let low = 0;
    let high = 0;
    for (const bit of Object.values(INIT_BIT)) {
      if (bit === INIT_BIT.POSIX_ACL && !this.opts.acl) continue;
      if (bit < 32) low |= 1 << bit;
      else high |= 1 << (bit - 32);
    }
    return [low, high];
  }

  /** One attempt. Afterwards the request is done, parked or moving. */
  private run(r: Request): void {
    let moving: Promise<void> | undefined;
    try {
      this.begin(r);
      moving = this.hooks.handle(r);
    } catch (e) {
      if (e instanceof Wait && !r.replied) this.park(r, e);
      else this.fail(r, e);
      return;
    }
    if (moving === undefined) {
      this.finish(r);
      return;
    }
    this.counters.moved++;
    r.state = 'moving';
    r.keep();
    this.waiting.set(r.unique, r);
    moving.then(() => { this.finish(r); }, (e: unknown) => { this.stopped(r, e); });
  }

  /** A moving request rejects with `Wait` only if it can run again from its start (vfs.ts). */
  private stopped(r: Request, e: unknown): void {
    if (!(e instanceof Wait)) this.fail(r, e);
    else if (!r.replied) this.park(r, e);
    else this.giveUp(r, e);
  }

  private begin(r: Request): void {
    r.preset();
    r.state = 'running';
    r.abandon = null;
    if (!r.duringDrain && this.hooks.admits(r)) {
      if (r.op !== null) this.ops.end(r.op);
      r.op = null;
      r.duringDrain = true;
    }
    r.op ??= this.ops.begin(r.duringDrain);
  }

  /** Ends a request that will not wait after all. */
  private giveUp(r: Request, wait: Wait): void {
    r.abandon = wait.abandon ?? null;
    if (!r.replied) this.replyError(r, ERRNO.EINTR);
    this.finish(r);
  }

  private park(r: Request, wait: Wait): void {
    if (wait.isOffline && r.duringDrain) {
      // The drain waits for the request, and the mount that would stage waits for the drain.
      if (!this.hooks.dismiss(r)) {
        this.giveUp(r, wait);
        return;
      }
      r.duringDrain = false;
    }
    this.counters.parked++;
    r.state = 'parked';
    r.abandon = wait.abandon ?? null;
    r.waitsForData = wait.isOffline;
    r.uninterruptible = wait.uninterruptible;
    r.keep();
    if (wait.unlock && r.op !== null) {
      this.ops.end(r.op);
      r.op = null;
    }
    const turn = ++r.turn;
    this.waiting.set(r.unique, r);
    const mine = (): boolean => r.state === 'parked' && r.turn === turn;
    wait.ready.then(
      () => { if (mine()) this.run(r); },
      // what was missing cannot be had: that is the operation's error
      (e: unknown) => { if (mine()) this.fail(r, e); });
    if (r.signalled && r.waitsForData) this.checkSignals(r);
  }

  private fail(r: Request, e: unknown): void {
    const err = asScoutfsError(e);
    const known = e instanceof ScoutfsError ? e.code !== 'ASSERT'
      : (e as NodeJS.ErrnoException | null)?.code === err.errno;
    const what = `${OP_NAMES[r.opcode] ?? r.opcode} of inode ${r.nodeid}`;
    if (!known) {
      this.counters.unexpected++;
      this.hooks.log(`${what} failed unexpectedly: ${err.message}`, e);
    } else if (err.errno === 'EIO') {
      this.counters.ioErrors++;
      this.hooks.log(`${what} failed: ${err.message}`);
    }
    this.counters.errors++;
    if (!r.replied) this.replyError(r, err.errnoNr);
    this.finish(r);
  }

  private finish(r: Request): void {
    if (r.op !== null) this.ops.end(r.op);
    r.op = null;
    r.turn++;
    r.abandon?.();
    r.abandon = null;
    if (r.duringDrain) this.hooks.finished(r);
    if (r.beganMs > 0) this.times?.add(KIND_OF_OP[r.opcode] ?? -1, this.hooks.nowMs() - r.beganMs);
    if (r === this.current) {
      r.drop();
      return;
    }
    this.waiting.delete(r.unique);
    r.drop();
    if (this.spares.length < SPARE_REQUESTS_MAX) this.spares.push(r);
  }
}

