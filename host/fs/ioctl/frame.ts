/**
 * The processing that all ioctls share, in order:
 *
 *   look up --> check open mode and capability --> read the struct once --> the group's handler
 *                                                                                │ steps
 *   result, reply <-- release all locks, write the caller's memory <-- outcome <─┘
 *                                 └── more: another step ──>
 *
 * A handler is called once per request. It validates the struct and returns the operation as a
 * function, its step (`host/mount/op.ts`: synchronous, restarted after a `Wait`). State that
 * survives a restart lives in the step's closure. A step ends with an outcome. The frame writes the
 * outcome's output to the caller's memory only after releasing every lock: the address can be a
 * mapped file of this very mount, and a page fault there arrives as a READ that may need those
 * locks. After an outcome with `more`, the output is written and the step is called again, so the
 * daemon's memory use never depends on a count that the caller chose.
 *
 * A wait ends early if the caller is killed, except while the caller's memory is being written or a
 * step is moving data: the thread must not exit during those.
 *
 * Commands that are not in the table or have no handler fail with ENOTTY. Spec: ioctl.md 1, 3 and
 * 5.
 */
import type { CallerMemory } from '../../env/os/caller_mem.js';
import type { Op } from '../../mount/op.js';
import { Wait, endStep } from '../../mount/op.js';
import { errnoError } from '../../observe/errors.js';
import type { Call, Caller, IoctlIn, IoctlOut } from '../vfs.js';
import { CARRY, Carried } from './carried.js';
import type { CallerDescriptors } from './descriptors.js';
import { MANAGE, MANAGE_CARRY, authorize, managedRequest } from './managed.js';
import { IOCTLS } from './table.js';
import type { ArgOf, Group, Ioctl, IoctlName } from './table.js';

/** Bytes to write to the caller's memory. */
export interface Store {
  addr: bigint;
  bytes: Uint8Array;
}

export interface StepResult {
  /** The system call's result, not negative; with `more`, the total so far. */
  result: number;
  /** A prefix of the struct, which the kernel copies back with the reply. */
  reply?: Uint8Array;
  stores?: Store[];
  /** Call the step again after the stores. */
  more?: boolean;
}

/**
 * One operation. A step that moves data returns a promise: it keeps its locks and must not throw
 * `Wait`.
 */
export type Step = (op: Op) => StepResult | Promise<StepResult>;
export type Handler<N extends IoctlName> = (inv: Invocation<ArgOf<N>>) => Step;
/** The handlers of one group. */
export type Handlers = { readonly [N in IoctlName]?: Handler<N> };

export interface FrameDeps extends Pick<CallerDescriptors, 'checkWritableMount'> {
  memory: Pick<CallerMemory, 'read' | 'write'> & Partial<Pick<CallerMemory, 'recycle'>>;
  /** Whether the caller has the capability, in the daemon's user namespace. */
  capable(caller: Caller, capability: number): boolean;
}

/** Ioctls that return a partial result instead of an error once they have made progress. */
const PARTIAL: ReadonlySet<number> = new Set([IOCTLS.WALK_INODES.nr, IOCTLS.STAGE.nr]);
const NOTHING = new Uint8Array(0);
const BY_CMD = new Map<number, [IoctlName, Ioctl]>(
  Object.entries(IOCTLS).map(([name, io]) => [io.cmd, [name as IoctlName, io]]));

/** A request as its handler sees it. */
export class Invocation<A = unknown> {
  /** The decoded struct; empty for ioctls that read none. */
  arg = {} as A;
  private op: Op | null = null;
  private loaded: Store[] = [];
  private readonly capabilities: number[] = [];

  constructor(
    private readonly d: Pick<FrameDeps, 'memory' | 'capable'>, readonly call: Call,
    readonly ino: number, private readonly req: IoctlIn,
  ) {}

  /** The address of the caller's struct. */
  get argPtr(): bigint { return this.req.arg; }
  get isDir(): boolean { return this.req.isDir; }
  /** The file's open flags; 0 for directories. */
  get openFlags(): number { return this.req.fh; }

  /** Tests FMODE_READ or FMODE_WRITE. Access mode 3 has neither and only allows ioctls. */
  opened(how: 'read' | 'write'): boolean {
    return ((this.openFlags + 1) & (how === 'read' ? 1 : 2)) !== 0;
  }

  /** A thread cannot drop a capability while it waits for the reply, so one check suffices. */
  capable(capability: number): boolean {
    if (this.capabilities.includes(capability)) return true;
    if (!this.d.capable(this.call, capability)) return false;

    this.capabilities.push(capability);
    return true;
  }

  /**
   * Reads the caller's memory; the result is cached until the next outcome. Call it before taking
   * locks, because it releases any that are held. @throws Wait, EFAULT, EPERM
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

  /** Gives up a result of `load`, which a later call may overwrite. */
  recycle(bytes: Uint8Array): void { this.d.memory.recycle?.(bytes); }

  /** Called by the frame with the current operation. */
  runs(op: Op): void { this.op = op; }
  /** Called by the frame to drop the cached reads. */
  used(): void { if (this.loaded.length > 0) this.loaded = []; }
}

/** The state of a request across restarts. */
class Run {
  private decoded = false;
  private step: Step | null = null;
  private outcome: StepResult | null = null;
  private stores: Store[] = [];
  /** The result of the outcomes that are already stored. */
  private done = 0;
  private failed = false;

  constructor(private readonly io: Ioctl, private readonly handler: Handler<IoctlName>,
    private readonly inv: Invocation, private readonly req: IoctlIn,
    private readonly memory: FrameDeps['memory'], private readonly carried: Carried | null) {}

  /** @throws Wait, and the ioctl's errors */
  go(op: Op): StepResult {
    this.inv.runs(op);
    try {
      while (!this.failed) {
        const outcome = this.outcome ?? this.take(op);
        if (this.stores.length > 0) this.store(op);
        if (outcome.more !== true) return outcome;
        this.done = outcome.result;
        this.outcome = null;
        endStep(op);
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

  private take(op: Op): StepResult {
    this.step ??= this.begin();
    const got = this.step(op);
    if (!(got instanceof Promise)) return this.accept(got);
    throw new Wait(got.then((outcome) => this.accept(outcome)), { uninterruptible: true });
  }

  private accept(outcome: StepResult): StepResult {
    this.inv.used();
    this.outcome = outcome;
    this.stores = (outcome.stores ?? []).filter((s) => s.bytes.length > 0);
    return outcome;
  }

  private begin(): Step {
    if (!this.decoded) this.decode();
    const step = this.handler(this.inv as Invocation<never>);
    this.inv.used();
    return step;
  }

  /** Decodes the struct once, from the request or from the caller's memory. */
  private decode(): void {
    const { inv, req, io: { arg, input } } = this;
    if (input !== 'none') {
      const bytes = input === 'memory' ? inv.load(req.arg, arg.size) : req.input;
      if (bytes.length < arg.size) throw errnoError('EINVAL');
      inv.arg = arg.decode(bytes);
      inv.used();
    }
    this.decoded = true;
  }

  /** The bytes that the kernel copies back. @throws EINVAL when they exceed its buffer */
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
        await this.memory.write(this.inv.call.pid, addr, bytes);
      }
    };
    throw new Wait(storing(), { uninterruptible: true });
  }
}

/** Dispatches ioctls to the given groups of handlers. */
export class IoctlFrame {
  private readonly runs = new WeakMap<Call, Run>();

  constructor(private readonly d: FrameDeps,
    private readonly groups: Partial<Record<Group, Handlers>>) {}

  /** Runs or resumes a request. @throws Wait; ENOTTY for an unsupported command */
  run(op: Op, call: Call, ino: number, req: IoctlIn, out: IoctlOut): void {
    const run = this.runs.get(call) ?? this.begin(call, ino, req);
    this.runs.delete(call);
    try {
      const outcome = run.go(op);
      out.data = run.reply(outcome.reply ?? NOTHING);
      out.result = outcome.result;
    } catch (e) {
      if (!(e instanceof Wait)) throw e;
      this.runs.set(call, run);
      const abandon = (): void => {
        // The request object is pooled and will be reused.
        this.runs.delete(call);
        e.abandon?.();
      };
      const { unlock, uninterruptible, missed } = e;
      throw new Wait(e.ready, { unlock, uninterruptible, missed, abandon });
    }
  }

  /** Unwraps the request and checks the caller. @throws ENOTTY, EBADF, EPERM */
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
    const inv = new Invocation(d, call, ino, req);
    if (io.ownChecks !== true) {
      if (io.opened !== undefined && !inv.opened(io.opened)) throw errnoError('EBADF');
      if (io.capability !== undefined && !inv.capable(io.capability)) throw errnoError('EPERM');
    }
    // Without a pid the caller's memory is unreachable: fail before doing any work.
    const reaches = io.buffers || io.input === 'memory' || io.output === 'memory';
    if (call.pid === 0 && carried === null && reaches) {
      throw errnoError('EPERM');
    }
    return new Run(io, handler, inv, req, d.memory, carried);
  }
}
