/**
 * What all ioctls have in common, in the right order.
 *
 *   known?  --> opened so, capable so? --> the struct, read once --> the group's handler
 *                                                                        │ steps
 *   result, reply <-- memory of the caller, all locks let go <-- answer <┘
 *                                 └── more: another step ──>
 *
 * A handler is called once for a request; it looks at the struct and returns the operation as
 * a function, its step (`host/mount/op.ts`: synchronous, run again from its beginning after a
 * `Wait`). What a step keeps from run to run lies in variables around it. A step ends with an
 * answer. What the answer has for the caller's memory is stored by the frame after it has let
 * go of every lock: the address can be a mapped file of this very mount, and a fault on it comes
 * back as a READ that may need them. An answer with `more` makes room: after the stores the
 * step is called again, so that memory here never grows with a number that the caller made up.
 *
 * Waits end early for callers that are killed. Those in which the caller's memory is written, or
 * a step has begun to move data, do not: the thread must not be gone meanwhile.
 *
 * Commands that are not in the table, or not served, are ENOTTY. Spec: ioctl.md 1, 3 and 5.
 */
import type { CallerMemory } from '../../env/os/caller_mem.js';
import type { Op } from '../../mount/op.js';
import { Wait } from '../../mount/op.js';
import { errnoError } from '../../observe/errors.js';
import type { Call, Caller, IoctlIn, IoctlOut } from '../vfs.js';
import { CARRY, Carried } from './carried.js';
import type { CallerDescriptors } from './descriptors.js';
import { MANAGE, MANAGE_CARRY, authorize, managedRequest } from './managed.js';
import { IOCTLS } from './table.js';
import type { ArgOf, Group, Ioctl, IoctlName } from './table.js';

/** Bytes for the caller's memory. */
export interface Store {
  addr: bigint;
  bytes: Uint8Array;
}

export interface Answer {
  /** The system call's result, not negative; with `more`: of all that was answered so far. */
  result: number;
  /** The beginning of the struct as it goes back with the kernel's reply. */
  reply?: Uint8Array;
  stores?: Store[];
  /** The step has more to answer when this is stored. */
  more?: boolean;
}

/** One operation. A promise is for moving data: its locks stay held, it may not throw `Wait`. */
export type Step = (op: Op) => Answer | Promise<Answer>;
export type Handler<N extends IoctlName> = (asked: Asked<ArgOf<N>>) => Step;
/** What a file of this folder serves. */
export type Handlers = { readonly [N in IoctlName]?: Handler<N> };

export interface FrameDeps extends Pick<CallerDescriptors, 'checkWritableMount'> {
  memory: Pick<CallerMemory, 'read' | 'write'>;
  /** Whether the caller has the capability, in the initial user namespace. */
  capable(caller: Caller, capability: number): boolean;
}

/** Results that were answered before an error count, and the error does not. */
const PARTIAL: ReadonlySet<number> = new Set([IOCTLS.WALK_INODES.nr, IOCTLS.STAGE.nr]);
const NOTHING = new Uint8Array(0);
const BY_CMD = new Map<number, [IoctlName, Ioctl]>(
  Object.entries(IOCTLS).map(([name, io]) => [io.cmd, [name as IoctlName, io]]));

/** A request as its handler sees it. */
export class Asked<A = unknown> {
  /** The decoded struct; empty for ioctls that read none. */
  arg = {} as A;
  private op: Op | null = null;
  private loaded: Store[] = [];

  constructor(
    private readonly d: Pick<FrameDeps, 'memory' | 'capable'>, readonly call: Call,
    readonly ino: number, private readonly req: IoctlIn,
  ) {}

  /** Where the caller's struct lies. */
  get argPtr(): bigint { return this.req.arg; }
  get isDir(): boolean { return this.req.isDir; }
  /** What the file was opened with; of directories 0. */
  get openFlags(): number { return this.req.fh; }

  /** FMODE_READ and FMODE_WRITE. O_ACCMODE 3 opens for nothing but ioctls. */
  opened(how: 'read' | 'write'): boolean {
    return ((this.openFlags + 1) & (how === 'read' ? 1 : 2)) !== 0;
  }

  capable(capability: number): boolean { return this.d.capable(this.call, capability); }

  /**
   * The caller's memory at an address, read once until the next answer. Before any lock is
   * taken: those that are held are let go. @throws Wait, EFAULT, EPERM
   */
  load(addr: bigint, lenBytes: number): Uint8Array {
    const had = this.loaded.find((s) => s.addr === addr && s.bytes.length === lenBytes);
    if (had !== undefined) return had.bytes;
    if (lenBytes === 0) return NOTHING;
    this.op?.unlockAll();
    throw new Wait(this.d.memory.read(this.call.pid, addr, lenBytes).then((bytes) => {
      this.loaded.push({ addr, bytes });
    }));
  }

  /** For the frame: the operation that runs now. */
  runs(op: Op): void { this.op = op; }
  /** For the frame: what was loaded has been used. */
  used(): void { if (this.loaded.length > 0) this.loaded = []; }
}

/** A request between its runs. */
class Run {
  private decoded = false;
  private step: Step | null = null;
  private answer: Answer | null = null;
  private stores: Store[] = [];
  /** What was answered and stored so far. */
  private done = 0;
  private failed = false;

  constructor(private readonly io: Ioctl, private readonly handler: Handler<IoctlName>,
    private readonly asked: Asked, private readonly req: IoctlIn,
    private readonly memory: FrameDeps['memory'], private readonly carried: Carried | null) {}

  /** @throws Wait, and what the ioctl fails with */
  go(op: Op): Answer {
    this.asked.runs(op);
    try {
      while (!this.failed) {
        const answer = this.answer ?? this.take(op);
        if (this.stores.length > 0) this.store(op);
        if (answer.more !== true) return answer;
        this.done = answer.result;
        this.answer = null;
      }
    } catch (e) {
      if (this.done === 0 || !PARTIAL.has(this.io.nr)) throw e;
      if (e instanceof Wait) {
        const ready = e.ready.then(() => undefined, () => { this.failed = true; });
        throw new Wait(ready, e);
      }
    }
    return { result: this.done };
  }

  private take(op: Op): Answer {
    this.step ??= this.begin();
    const got = this.step(op);
    if (!(got instanceof Promise)) return this.took(got);
    throw new Wait(got.then((answer) => this.took(answer)), { uninterruptible: true });
  }

  private took(answer: Answer): Answer {
    this.asked.used();
    this.answer = answer;
    this.stores = (answer.stores ?? []).filter((s) => s.bytes.length > 0);
    return answer;
  }

  private begin(): Step {
    if (!this.decoded) this.decode();
    const step = this.handler(this.asked as Asked<never>);
    this.asked.used();
    return step;
  }

  /** The struct is read once, however it comes. */
  private decode(): void {
    const { asked, req, io: { arg, input } } = this;
    if (input !== 'none') {
      const bytes = input === 'memory' ? asked.load(req.arg, arg.size) : req.input;
      if (bytes.length < arg.size) throw errnoError('EINVAL');
      asked.arg = arg.decode(bytes);
      asked.used();
    }
    this.decoded = true;
  }

  /** What the kernel copies back. @throws EINVAL when it has no room for it */
  reply(bytes: Uint8Array): Uint8Array {
    if (bytes.length > this.req.outMaxBytes) throw errnoError('EINVAL');
    if (this.carried === null) return bytes;
    this.carried.reply(bytes);
    return this.carried.bytes;
  }

  private store(op: Op): never {
    const { stores } = this;
    this.stores = [];
    op.unlockAll();
    const storing = async (): Promise<void> => {
      for (const { addr, bytes } of stores) {
        await this.memory.write(this.asked.call.pid, addr, bytes);
      }
    };
    throw new Wait(storing(), { uninterruptible: true });
  }
}

/** Serves the ioctls of the groups that it is given. */
export class IoctlFrame {
  private readonly runs = new WeakMap<Call, Run>();

  constructor(private readonly d: FrameDeps,
    private readonly groups: Partial<Record<Group, Handlers>>) {}

  /** One run of the operation behind a request. @throws Wait; ENOTTY for what is not served */
  run(op: Op, call: Call, ino: number, req: IoctlIn, out: IoctlOut): void {
    const run = this.runs.get(call) ?? this.begin(call, ino, req);
    this.runs.delete(call);
    try {
      const answer = run.go(op);
      out.data = run.reply(answer.reply ?? NOTHING);
      out.result = answer.result;
    } catch (e) {
      if (!(e instanceof Wait)) throw e;
      this.runs.set(call, run);
      const abandon = (): void => {
        // The request's object will serve another one.
        this.runs.delete(call);
        e.abandon?.();
      };
      throw new Wait(e.ready, { unlock: e.unlock, uninterruptible: e.uninterruptible, abandon });
    }
  }

  /** Checks who asks. @throws ENOTTY, EBADF, EPERM */
  private begin(call: Call, ino: number, outer: IoctlIn): Run {
    const carried = outer.cmd === CARRY || outer.cmd === MANAGE_CARRY ? new Carried(outer) : null;
    let req = carried?.request ?? (outer.cmd === MANAGE ? managedRequest(outer) : outer);
    if (outer.cmd === MANAGE || outer.cmd === MANAGE_CARRY) {
      req = authorize(this.d, call, ino, outer, req);
    }
    const row = BY_CMD.get(req.cmd);
    if (row === undefined) throw errnoError('ENOTTY');
    const [name, io] = row;
    const handler = this.groups[io.group]?.[name];
    if (handler === undefined) throw errnoError('ENOTTY');
    const d = carried === null ? this.d
      : { memory: carried, capable: (caller: Caller, nr: number) => this.d.capable(caller, nr) };
    const asked = new Asked(d, call, ino, req);
    if (io.ownChecks !== true) {
      if (io.opened !== undefined && !asked.opened(io.opened)) throw errnoError('EBADF');
      if (io.capability !== undefined && !asked.capable(io.capability)) throw errnoError('EPERM');
    }
    // Before anything is asked of others: nobody can be given an answer.
    const reaches = io.buffers || io.input === 'memory' || io.output === 'memory';
    if (call.pid === 0 && carried === null && reaches) {
      throw errnoError('EPERM');
    }
    return new Run(io, handler, asked, req, d.memory, carried);
  }
}
