/**
 * The FUSE descriptor in the event loop.
 *
 * Two ways of serving it, one interface:
 *
 *   loop   a libuv pipe handle wakes us when a request is there; up to DRAIN_REQUESTS_MAX are
 *          then read by plain read(2) calls through FFI. Replies are synchronous write(2) or
 *          writev(2) calls in the same tick. Then it busy-polls for the next request before it
 *          sleeps (`os/busy_poll.ts`).
 *   pool   without FFI or the pipe handle: a few asynchronous fs.reads stay outstanding,
 *          replies go by fs.writevSync. Three times slower, and complete.
 *
 * The thread that reads a request also replies to it: a handover to another thread would cost more
 * than the request itself. The exceptions copy much data: `replyFromPool` and `request_readers.ts`.
 * The drain is bounded by count and time, so that timers and sockets of the same loop (heartbeats,
 * lock messages) are served within about a millisecond.
 *
 * Notifications may sleep in the kernel until a request has its reply, so they go
 * through the thread pool; only those that never sleep may use `notifySync`.
 */
import * as fs from 'node:fs';
import { performance } from 'node:perf_hooks';
import { release } from 'node:os';
import { ERRNO, ScoutfsError, asScoutfsError } from '../../observe/errors.js';
import { alignedMemory } from '../device.js';
import { lazyBindings, restarting } from '../ffi.js';
import { programUrl } from '../paths.js';
import { startThread } from '../thread.js';
import type { DeviceHandover, FuseDevice, FuseEnd, FuseHandlers } from './connection.js';
import { BusyPoll, eventLoopReady } from '../os/busy_poll.js';
import { REQUEST_BYTES_MAX, REQUEST_OFF, SlotPool } from './slots.js';
import type { Slot } from './slots.js';
import { asTested } from './older_kernel.js';
import type { PipeHandle } from '../os/pipe_handle.js';
import { pipeMaker, watchInLoop } from '../os/pipe_handle.js';
import { newReaderState } from './reader_state.js';
import { RequestReaders } from './request_readers.js';

/** Already queued requests served per wake-up of the event loop. */
export const DRAIN_REQUESTS_MAX = 8;
/** Time after which a wake-up starts no further request. */
const DRAIN_TIME_MAX_MS = 1;
/** Room for the largest copied reply: a directory listing or xattr of 1 MiB and its header. */
const REPLY_BYTES = (1 << 20) + 4096;
/** More than the kernel can queue at once; guards against callers that never stop. */
const CATCH_UP_REQUESTS_MAX = 4096;
/** Size of the kernel's reply header, which starts every reply. */
const OUT_HEADER_BYTES = 16;
const F_DUPFD_CLOEXEC = 1030;
const POLLIN = 1;

/** The system calls the loop needs, through FFI. Addresses are BigInt, made once. */
interface Syscalls {
  read(fd: number, addr: bigint, lenBytes: number): number;
  write(fd: number, addr: bigint, lenBytes: number): number;
  writev(fd: number, iov: bigint, count: number): number;
  fcntl(fd: number, cmd: number, arg: number): number;
  poll(fds: Int32Array, count: number, timeoutMs: number): number;
  errno(): number;
  address(bytes: Uint8Array): bigint;
  /** Whether the event loop has pending events; null if that cannot be queried. */
  readonly loopReady: (() => boolean) | null;
}

const loadSyscalls = lazyBindings((ffi): Syscalls => ({
  read: ffi.func('long read(int fd, void *buf, size_t len)'),
  write: restarting(ffi, ffi.func('long write(int fd, const void *buf, size_t len)')),
  writev: restarting(ffi, ffi.func('long writev(int fd, const void *iov, int count)')),
  fcntl: ffi.func('int fcntl(int fd, int cmd, int arg)'),
  poll: ffi.func('int poll(void *fds, unsigned long count, int timeoutMs)'),
  errno: () => ffi.errno(),
  address: (bytes) => ffi.address(bytes),
  loopReady: eventLoopReady(ffi),
}));

const PROT_NONE = 0;
const MAP_PRIVATE_ANONYMOUS = 0x22;

/** Nothing in this process may read it. */
const unreadableByte = lazyBindings((ffi) => {
  const mmap = ffi.func('long mmap(void *at, size_t len, int prot, int flags, int fd, long off)');
  const address = BigInt(mmap(null, 1, PROT_NONE, MAP_PRIVATE_ANONYMOUS, -1, 0));
  return new Uint8Array(ffi.view(address, 1));
});

/** Shared by both implementations: memory, notifications and shutdown. */
abstract class BaseDevice implements FuseDevice {
  readonly release = linuxRelease();
  readonly slots: SlotPool;
  readonly replyBytes = alignedMemory(REPLY_BYTES);
  readonly replyView = new DataView(this.replyBytes.buffer, 0, REPLY_BYTES);
  protected handlers: FuseHandlers | null = null;
  protected ended = false;
  /** Thread pool calls on the descriptor; it is closed when the last has returned. */
  protected calls = 0;

  constructor(protected readonly fd: number, slots: number | undefined) {
    this.slots = new SlotPool(slots);
  }

  abstract start(handlers: FuseHandlers): void;
  abstract reply(lenBytes: number): number;
  abstract replyData(data: Uint8Array): number;
  protected abstract stop(): void;

  replyFromPool(data: Uint8Array): Promise<number> {
    return this.writeInPool([Buffer.from(this.replyBytes.subarray(0, OUT_HEADER_BYTES)), data]);
  }

  notify(message: Uint8Array): Promise<number> {
    return this.writeInPool([message]);
  }

  notifyUnreadable(message: Uint8Array): Promise<number> {
    const byte = unreadableByte();
    if (byte === null) return Promise.resolve(-ERRNO.ENOSYS);
    return this.writeInPool([message.subarray(0, -1), byte]);
  }

  private writeInPool(parts: Uint8Array[]): Promise<number> {
    if (this.ended) return Promise.resolve(-ERRNO.ENODEV);
    this.called();
    return new Promise((resolve) => {
      fs.writev(this.fd, parts, (err) => {
        this.returned();
        resolve(err === null ? 0 : -asScoutfsError(err).errnoNr);
      });
    });
  }

  notifySync(message: Uint8Array): number {
    if (this.ended) return -ERRNO.ENODEV;
    return syncResult(() => fs.writeSync(this.fd, message, 0, message.length));
  }

  close(): void {
    this.end('closed');
  }

  protected end(why: FuseEnd): void {
    if (this.ended) return;
    this.ended = true;
    this.stop();
    if (this.calls === 0) this.closeFd();
    this.handlers?.end(why);
  }

  protected called(): void {
    this.calls++;
  }

  protected returned(): void {
    this.calls--;
    if (this.ended && this.calls === 0) this.closeFd();
  }

  private closeFd(): void {
    fs.close(this.fd, () => { /* nothing to lose: all replies are out */ });
  }
}

function syncResult(fn: () => number): number {
  try {
    fn();
    return 0;
  } catch (e) {
    return -asScoutfsError(e).errnoNr;
  }
}

/** What a failed read of the device means; null: try again. */
function endOf(errno: number): FuseEnd | null {
  switch (errno) {
    case ERRNO.EAGAIN: case ERRNO.EINTR: case ERRNO.ENOENT: return null;
    case ERRNO.ENODEV: return 'unmounted';
    default: return 'aborted';
  }
}

/** Pipe handle and FFI. */
class LoopDevice extends BaseDevice {
  private readonly replyAddr: bigint;
  private readonly iov = alignedMemory(64);
  private readonly iovAddr: bigint;
  private readonly iov64 = new BigUint64Array(this.iov.buffer, this.iov.byteOffset, 4);
  private readonly addrs = new WeakMap<Slot, bigint>();
  private slot: Slot;
  private watch: PipeHandle | null = null;
  private readers: RequestReaders | null = null;
  private readonly busyPoll: BusyPoll | null;

  constructor(fd: number, slots: number | undefined, private readonly sys: Syscalls,
    private readonly makePipe: () => PipeHandle, private readonly readerCount: number) {
    super(fd, slots);
    this.replyAddr = sys.address(this.replyBytes);
    this.iovAddr = sys.address(this.iov);
    this.iov64[0] = this.replyAddr;
    this.iov64[1] = BigInt(OUT_HEADER_BYTES);
    this.slot = this.slots.take();
    this.busyPoll = sys.loopReady === null ? null
      : new BusyPoll(sys.loopReady, () => performance.now());
  }

  start(handlers: FuseHandlers): void {
    this.handlers = handlers;

    // libuv closes its descriptor at once, and ours must outlast the pool's calls. A child process
    // that inherited the duplicate would keep the connection of a killed daemon alive.
    const fd = this.sys.fcntl(this.fd, F_DUPFD_CLOEXEC, 0);
    if (fd < 0) throw new ScoutfsError('FUSE_DUP', 'ENOBUFS', { message: 'no free descriptor' });
    this.watch = watchInLoop(this.makePipe(), fd, () => { this.wake(); });

    if (this.readerCount > 0) this.readers = this.startReaders();
  }

  reply(lenBytes: number): number {
    if (this.ended) return -ERRNO.ENODEV;
    return this.sys.write(this.fd, this.replyAddr, lenBytes) < 0 ? -this.sys.errno() : 0;
  }

  replyData(data: Uint8Array): number {
    if (data.length === 0 || this.ended) return this.reply(OUT_HEADER_BYTES);
    this.iov64[2] = this.sys.address(data);
    this.iov64[3] = BigInt(data.length);
    return this.sys.writev(this.fd, this.iovAddr, 2) < 0 ? -this.sys.errno() : 0;
  }

  protected stop(): void {
    this.watch?.close();
    this.watch = null;
    this.readers?.stop();
  }

  get handover(): DeviceHandover | undefined {
    return this.ended ? undefined : {
      isIdle: () => this.calls === 0,
      stop: () => {
        this.ended = true;
        this.stop();
      },
    };
  }

  private startReaders(): RequestReaders {
    const url = programUrl('env/fuse/request_reader_main.js');
    const threads = Array.from({ length: this.readerCount }, () => {
      const state = newReaderState(this.fd);
      return { state, thread: startThread<never, null>(url, state) };
    });

    const pollFd = Int32Array.of(this.fd, POLLIN);
    return new RequestReaders(threads, {
      slots: this.slots,
      addressOf: (slot) => this.addressOf(slot),
      isReadable: () => this.sys.poll(pollFd, 1, 0) > 0,
      deliver: (slot, result) => {
        const fromMs = performance.now();
        if (!this.ended && this.serve(slot, result)) this.reportServed(fromMs);
      },
      resume: () => { this.watch?.readStart(); },
    });
  }

  catchUp(): void {
    // After a restart, requests are queued before anything can serve them.
    if (this.handlers === null) return;
    this.readers?.finish();

    let atMs = performance.now();
    for (let i = 0; i < CATCH_UP_REQUESTS_MAX && !this.ended && this.next(); i++) {
      atMs = this.reportServed(atMs);
    }
  }

  private wake(): void {
    const startMs = performance.now();
    let atMs = startMs;
    let waitingMax = DRAIN_REQUESTS_MAX;
    let came = false;
    while (waitingMax > 0 && !this.ended && atMs - startMs <= DRAIN_TIME_MAX_MS) {
      if (this.readers?.assign() === true) {
        this.watch?.readStop();
        return;
      }
      if (this.next()) {
        if (!came) waitingMax -= 1;
        came = false;
        atMs = this.reportServed(atMs);
        continue;
      }
      // the event was not a FUSE request, or other work needs the event loop
      if (came || this.handlers?.idle() !== true) break;
      if (!this.handlers.doIdleWork()) {
        came = this.busyPoll?.poll() === true;
        if (!came) break;
      }
      atMs = performance.now();
    }
  }

  /** Reports a served request. @returns the current time, which is the start of the next one */
  private reportServed(fromMs: number): number {
    const nowMs = performance.now();
    this.handlers?.served(fromMs, nowMs);
    return nowMs;
  }

  /** Reads and serves a request if there is one. */
  private next(): boolean {
    const { slot } = this;
    const lenBytes = this.sys.read(this.fd, this.addressOf(slot), REQUEST_BYTES_MAX);
    const isServed = this.serve(slot, lenBytes < 0 ? -this.sys.errno() : lenBytes);

    if (slot.shared) {
      slot.unhold();
      this.slot = this.slots.take();
    }
    return isServed;
  }

  /** @param result of a read: a length or a negative errno @returns whether it was a request */
  private serve(slot: Slot, result: number): boolean {
    if (result <= 0) {
      const why = result === 0 ? 'unmounted' : endOf(-result);
      if (why !== null) this.end(why);
      return false;
    }

    this.readers?.note(slot, result);
    this.handlers?.request(slot, result);
    return true;
  }

  private addressOf(slot: Slot): bigint {
    let addr = this.addrs.get(slot);
    if (addr === undefined) {
      addr = this.sys.address(slot.request);
      this.addrs.set(slot, addr);
    }
    return addr;
  }
}

/** Thread pool only. */
class PoolDevice extends BaseDevice {
  start(handlers: FuseHandlers): void {
    this.handlers = handlers;
    // Readers sleep in pool threads; most threads have to stay free for device I/O.
    const threads = poolThreads();
    const readers = Math.max(1, Math.min(4, Math.floor(threads / 4)));
    for (let i = 0; i < readers; i++) this.read();
  }

  reply(lenBytes: number): number {
    if (this.ended) return -ERRNO.ENODEV;
    return syncResult(() => fs.writeSync(this.fd, this.replyBytes, 0, lenBytes));
  }

  replyData(data: Uint8Array): number {
    if (this.ended) return -ERRNO.ENODEV;
    return syncResult(() =>
      fs.writevSync(this.fd, [this.replyBytes.subarray(0, OUT_HEADER_BYTES), data]));
  }

  protected stop(): void {
    // the outstanding reads return when the file system is unmounted or aborted
  }

  private read(): void {
    const slot = this.slots.take();
    this.called();
    fs.read(this.fd, slot.bytes, REQUEST_OFF, REQUEST_BYTES_MAX, null, (err, n) => {
      if (err === null) {
        const fromMs = performance.now();
        this.handlers?.request(slot, n);
        this.handlers?.served(fromMs, performance.now());
      }
      slot.unhold();
      const why = err === null ? null : endOf(asScoutfsError(err).errnoNr);
      if (why !== null) this.end(why);
      else if (!this.ended) this.read();
      this.returned();
    });
  }
}

/** The running kernel's version, as uname prints it. */
export function linuxRelease(): string {
  return release();
}

/** Compares a kernel release, by default the running kernel's, with a version. */
export function isLinuxAtLeast(major: number, minor: number, version = release()): boolean {
  const [has = 0, hasMinor = 0] = version.split('.').map((part) => parseInt(part, 10));
  return has > major || (has === major && hasMinor >= minor);
}

/** Threads of Node's pool. */
export function poolThreads(): number {
  const n = Number(process.env['UV_THREADPOOL_SIZE'] ?? 4);
  return Number.isInteger(n) && n > 0 ? n : 4;
}

/**
 * Wraps a mounted descriptor of /dev/fuse, which the device closes when it stops. `plain` forces
 * the variant without FFI and Node internals; `slots` is the number of preallocated request slots.
 * @param readers the number of threads for `request_readers.ts`
 */
export function openFuseDevice(fd: number, plain = false, slots?: number, readers = 0): FuseDevice {
  const sys = plain ? null : loadSyscalls();
  const makePipe = plain ? null : pipeMaker();
  return asTested(sys === null || makePipe === null ? new PoolDevice(fd, slots)
    : new LoopDevice(fd, slots, sys, makePipe, readers));
}
