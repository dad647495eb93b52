/**
 * Reads of block devices that the event loop waits for, without a thread.
 *
 *   read --io_submit(2)--> device --eventfd--> event loop --io_getevents(2)--> resolved
 *
 * The thread pool wakes two threads for each read, which costs more than all else that we do for
 * it. Here the kernel's asynchronous I/O ("Linux AIO") does the waiting. Only reads go this way:
 * a write may not outlive its process (docs/decisions/0022).
 *
 * Invariants
 *   - io_submit never waits. RWF_NOWAIT makes the kernel refuse (EAGAIN, EOPNOTSUPP) where the
 *     device's queue is full or frozen, or its driver cannot promise it
 *   - whatever does not fill its buffer is left to the thread pool, which reads again and knows
 *     what errors mean. A system that refuses all this has no LoopReads, and loses only time
 *   - memory that the kernel fills is referenced until it has
 */
import { assert } from '../../observe/errors.js';
import { HOST_ARCH } from '../arch.js';
import { loadFfi, restarting } from '../ffi.js';
import { Lookout, eventLoopReady } from '../fuse/busy_poll.js';
import type { PipeHandle } from '../fuse/pipe_handle.js';
import { pipeMaker, readInLoop } from '../fuse/pipe_handle.js';

/** More at a time go to the thread pool. */
const READS_MAX = 128;
/** A good disk has answered by then. */
const LOOK_MAX_MS = 0.1;

//  struct iocb                                      struct io_event
//  ┌──────────┬───────┬────────────┬──────────┐     ┌──────────┬───────┬──────────┬────────┐
//  │ data 8   │ key 4 │ rw_flags 4 │ opcode 2 │     │ data 8   │ obj 8 │ result 8 │ res2 8 │
//  ├──────────┼───────┴─┬──────────┼──────────┤     └──────────┴───────┴──────────┴────────┘
//  │ prio 2   │ fd 4    │ memory 8 │ length 8 │
//  ├──────────┼─────────┼──────────┼──────────┤
//  │ offset 8 │ 0    8  │ flags 4  │ resfd 4  │
//  └──────────┴─────────┴──────────┴──────────┘
const IOCB_BYTES = 64;
const IOCB_RW_FLAGS = 12;
const IOCB_FD = 20;
const IOCB_MEMORY = 24;
const IOCB_LENGTH = 32;
const IOCB_OFFSET = 40;
const IOCB_FLAGS = 56;
const IOCB_RESFD = 60;
const EVENT_BYTES = 32;
const EVENT_RESULT = 16;
const RWF_NOWAIT = 8;
const IOCB_FLAG_RESFD = 1;
const EFD_CLOEXEC_NONBLOCK = 0o2004000;

// Where things lie in the memory that the kernel is told of.
const CONTEXT_AT = 0;
const LIST_AT = 4096;
const IOCBS_AT = 8192;
const EVENTS_AT = IOCBS_AT + READS_MAX * IOCB_BYTES;

interface Kernel {
  /** With the context's number, which io_setup(2) gave. */
  submit(count: number, list: number): number;
  getEvents(min: number, max: number, events: number): number;
  address(bytes: Uint8Array): number;
  readonly memory: Uint8Array;
  readonly eventFd: number;
  /** Whether the event loop has something to do; null where it cannot be asked. */
  readonly loopReady: (() => boolean) | null;
}

/** Null where the system has no asynchronous I/O for us. */
function openKernel(): Kernel | null {
  const calls = HOST_ARCH?.syscall;
  const ffi = loadFfi();
  if (calls === undefined || ffi === null) return null;
  // io_getevents fails with EINTR if a signal is pending and no event is, even with min_nr 0.
  const call = restarting(ffi,
    ffi.func('long syscall(long nr, ulong a, ulong b, ulong c, ulong d, ulong e)'));
  const memory = new Uint8Array(new WebAssembly.Memory({ initial: 1, maximum: 1 }).buffer);
  const address = (bytes: Uint8Array): number => Number(ffi.address(bytes));
  if (call(calls.ioSetup, READS_MAX, address(memory) + CONTEXT_AT, 0, 0, 0) !== 0) return null;
  const context = Number(new DataView(memory.buffer, memory.byteOffset).getBigUint64(0, true));
  const eventFd = ffi.func('int eventfd(uint count, int flags)')(0, EFD_CLOEXEC_NONBLOCK);
  if (eventFd < 0) return null;
  return {
    submit: (count, list) => call(calls.ioSubmit, context, count, list, 0, 0),
    getEvents: (min, max, events) => call(calls.ioGetevents, context, min, max, events, 0),
    address, memory, eventFd, loopReady: eventLoopReady(ffi),
  };
}

/** A read that the kernel has. */
interface Read {
  readonly buf: Uint8Array;
  readonly done: (whole: boolean) => void;
}

export class LoopReads {
  private readonly view: DataView;
  private readonly base: number;
  private readonly free: number[] = [];
  private readonly reads: (Read | null)[] = [];
  private readonly bases = new WeakMap<ArrayBufferLike, number>();

  private readonly lookout: Lookout | null;
  /** It will look before the event loop sleeps. */
  private looks = false;

  constructor(private readonly kernel: Kernel, private readonly handle: PipeHandle) {
    this.lookout = kernel.loopReady === null ? null
      : new Lookout(kernel.loopReady, () => performance.now(), LOOK_MAX_MS);
    const { memory, eventFd } = kernel;
    this.view = new DataView(memory.buffer, memory.byteOffset);
    this.base = kernel.address(memory);
    for (let i = 0; i < READS_MAX; i++) this.prepare(i, eventFd);
    const count = new Uint8Array(64);
    readInLoop(handle, eventFd, () => count, () => { this.reap(); });
    handle.unref();
  }

  /**
   * Fills page-aligned `buf` from byte `offset`, through a descriptor opened with O_DIRECT.
   * @returns null or false when it has not, for whatever reason
   */
  read(fd: number, offset: number, buf: Uint8Array): Promise<boolean> | null {
    const i = this.free.pop();
    if (i === undefined) return null;
    const { view } = this;
    const at = IOCBS_AT + i * IOCB_BYTES;
    view.setInt32(at + IOCB_FD, fd, true);
    this.setU64(at + IOCB_MEMORY, this.addressOf(buf));
    view.setUint32(at + IOCB_LENGTH, buf.length, true);
    this.setU64(at + IOCB_OFFSET, offset);
    if (this.kernel.submit(1, this.base + LIST_AT + i * 8) !== 1) {
      this.free.push(i);
      return null;
    }
    if (this.free.length === READS_MAX - 1) this.handle.ref();
    this.look();
    return new Promise((done) => { this.reads[i] = { buf, done }; });
  }

  private prepare(i: number, eventFd: number): void {
    const { view } = this;
    const at = IOCBS_AT + i * IOCB_BYTES;
    this.setU64(at, i);
    view.setUint32(at + IOCB_RW_FLAGS, RWF_NOWAIT, true);
    view.setUint32(at + IOCB_FLAGS, IOCB_FLAG_RESFD, true);
    view.setInt32(at + IOCB_RESFD, eventFd, true);
    this.setU64(LIST_AT + i * 8, this.base + at);
    this.free.push(i);
    this.reads.push(null);
  }

  private reap(): void {
    const { view } = this;
    const n = this.kernel.getEvents(0, READS_MAX, this.base + EVENTS_AT);
    assert(n >= 0, 'io_getevents');
    for (let k = 0; k < n; k++) {
      const at = EVENTS_AT + k * EVENT_BYTES;
      const i = view.getUint32(at, true);
      const read = this.reads[i] ?? null;
      assert(read !== null, 'a read for each event');
      this.reads[i] = null;
      this.free.push(i);
      read.done(view.getInt32(at + EVENT_RESULT, true) === read.buf.length);
    }
    this.look();
    // Nothing else may keep the process: it has to end when its work has.
    if (this.free.length === READS_MAX) this.handle.unref();
  }

  /**
   * Before the event loop goes to sleep, looks out for the end of a lone read, and for what its
   * reader asks next. Where there are several, one of them has come by then.
   */
  private look(): void {
    if (this.looks || this.lookout === null || this.free.length < READS_MAX - 1) return;
    this.looks = true;
    setImmediate(() => {
      this.looks = false;
      if (this.free.length >= READS_MAX - 1) this.lookout?.comes();
    });
  }

  private addressOf(buf: Uint8Array): number {
    let base = this.bases.get(buf.buffer);
    if (base === undefined) {
      base = this.kernel.address(new Uint8Array(buf.buffer));
      this.bases.set(buf.buffer, base);
    }
    return base + buf.byteOffset;
  }

  private setU64(at: number, value: number): void {
    this.view.setUint32(at, value % 2 ** 32, true);
    this.view.setUint32(at + 4, Math.floor(value / 2 ** 32), true);
  }
}

let opened: LoopReads | null | undefined;

/** Those of this thread, made when they are first asked for; null where the system has none. */
export function loopReads(): LoopReads | null {
  if (opened !== undefined) return opened;
  const make = pipeMaker();
  const kernel = make === null ? null : openKernel();
  opened = make === null || kernel === null ? null : new LoopReads(kernel, make());
  return opened;
}
