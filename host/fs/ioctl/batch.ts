/**
 * Our batch ioctls: many inodes per call, named by number, with a status for each.
 *
 *   5 DESCRIBE_INODES  attributes, links, xattrs and small contents (`batch/describe.ts`)
 *   6 RECORD_INODES    sets and removes hidden xattrs                (`batch/changes.ts`)
 *   7 RELEASE_INODES   releases whole files
 *   8 STAGE_INODES     stages whole small files
 *  15 CREATE_FILES     creates offline files with their attributes   (`batch/create.ts`)
 *
 * A call runs in slices. A slice has one inode lock and ends after `SLICE_MS`, or at an inode of
 * another lock. The lock is then released. A slice has `SLICE_TURNS` turns of the event loop, which
 * serves other requests between them. Inodes that need no wait follow each other in one tick. A
 * caller can be killed while it waits for the lock of a slice.
 *
 * Invariants
 *   - the calls bypass file permissions, so they need CAP_DAC_OVERRIDE besides CAP_SYS_ADMIN
 *   - the kernel's attributes of changed inodes are invalidated before the call returns
 *   - the inodes enter neither the node table nor the open map
 *   - a call with any request has at least one result; it ends early when the results are full
 *
 * Spec: ioctl.md 7.4.
 */
import { LOCK_INODE_GROUP_NR } from '../../core/constants.js';
import type { Clock } from '../../env/clock.js';
import { CAP_DAC_OVERRIDE } from '../../env/os/caps.js';
import type { LockMode, Op } from '../../mount/op.js';
import { MODE_READ, MODE_WRITE, Wait } from '../../mount/op.js';
import { ERRNO, errnoError } from '../../observe/errors.js';
import type { BatchChanges } from '../batch/changes.js';
import type { BatchCreates } from '../batch/create.js';
import type { DescribeDeps } from '../batch/describe.js';
import { Describer } from '../batch/describe.js';
import type { BatchRequest } from '../batch/format.js';
import {
  BATCH_BUFFER_BYTES_MAX, BATCH_DATA_BYTES_MAX, CREATED, DESCRIBE_REFUSE_OPEN, KEEP_CTIME,
  RELEASE_REFUSE_WRITERS, RESULT, Requests, STAGE_VERIFIED,
} from '../batch/format.js';
import { Results } from '../batch/results.js';
import { repeat, runOrRepeat } from '../context.js';
import type { KernelCache } from '../exclusive.js';
import type { CallerDescriptors } from './descriptors.js';
import type { Handlers, Invocation, Step, StepResult } from './frame.js';
import type { ArgOf } from './table.js';

const SLICE_MS = 0.25;
/** A path lookup takes one request per component, and each may have to wait for a turn. */
const SLICE_TURNS = 4;
/** A volume that is being filled has few other users. */
const CREATE_SLICE_MS = 2;

export interface BatchDeps extends Pick<CallerDescriptors, 'checkBindMounts'> {
  /** The mount is read-only. */
  readOnly: boolean;
  batch: {
    clock: Clock;
    kernel: KernelCache;
    changes: BatchChanges;
    creates: BatchCreates;
    describe: DescribeDeps;
    failed: (what: string, error: unknown) => void;
  };
}

type BatchInvocation = Invocation<ArgOf<'DESCRIBE_INODES'>>;

type Change = 'record' | 'release' | 'stage';

/** What a call does with its inodes. */
interface Work {
  mode: LockMode;
  sliceMs?: number;
  /** Adds the result of a request. @returns false if it does not fit @throws the inode's status */
  run(op: Op, request: BatchRequest): boolean | Promise<boolean>;
  /** Whether a slice whose time is up continues after a turn of the event loop, with its lock. */
  extendsSlice?(): boolean;
  /** Runs at the end of a slice, under its lock. */
  endSlice?(op: Op): Promise<void>;
  /** Runs at the end of the call, without locks. */
  end?(): Promise<unknown>;
}

export function batchIoctls(d: BatchDeps): Handlers {
  const change = (inv: BatchInvocation, name: Change): Step => {
    const { changes, kernel } = d.batch;
    const { requests, results } = loadChanges(d, inv, name);
    // Inodes that need no notification share one promise.
    const notifications = new Set<Promise<void>>();
    const finish = (op: Op, ino: number): void => {
      // A release or stage that fails may have completed a transaction.
      notifications.add(kernel.dropAttributes(ino));
      // This ends the write phase. Also, the next inode may need an index lock that sorts before
      // those of this one. Waiting for it would drop I(ino) in the middle of a release or stage.
      op.unlockAll();
    };
    const succeed = (): boolean => {
      results.add();
      return true;
    };

    return batchStep(d.batch.clock, inv, requests, results, {
      mode: MODE_WRITE,
      run: (op, request) => {
        let rest: Promise<void> | undefined;
        try {
          rest = changes[name](op, request, inv.arg.flags);
        } finally {
          if (rest === undefined) finish(op, request.ino);
        }
        return rest?.finally(() => { finish(op, request.ino); }).then(succeed) ?? succeed();
      },
      end: () => Promise.all(notifications),
    });
  };

  return {
    DESCRIBE_INODES: (inv) => {
      if (!inv.capable(CAP_DAC_OVERRIDE)) throw errnoError('EPERM');
      const { requests, results } = load(d, inv, 'describe');
      const describer = new Describer(d.batch.describe, results, inv.arg.dataBytesMax,
        inv.arg.flags === DESCRIBE_REFUSE_OPEN);
      return batchStep(d.batch.clock, inv, requests, results, {
        mode: MODE_READ,
        run: (op, { ino }) => runOrRepeat(op, () => describer.add(op, ino)),
        extendsSlice: () => describer.isGatheringReads,
        endSlice: (op) => describer.readData(op),
      });
    },
    RECORD_INODES: (inv) => change(inv, 'record'),
    RELEASE_INODES: (inv) => change(inv, 'release'),
    STAGE_INODES: (inv) => change(inv, 'stage'),
    CREATE_FILES: (inv) => createStep(d, inv),
  };
}

function createStep(d: BatchDeps, inv: BatchInvocation): Step {
  const { clock, creates, kernel } = d.batch;
  const { requests, results } = loadChanges(d, inv, 'create');
  const [changedDirs, notifications] = [new Set<number>(), [] as Promise<void>[]];
  return batchStep(clock, inv, requests, results, {
    mode: MODE_WRITE, sliceMs: CREATE_SLICE_MS,
    run: async (op, request) => {
      if (!results.fits(CREATED.END)) return false;
      const { ino, isNew } = await repeat(op, () => creates.create(op, inv.call, request));
      const at = results.add(CREATED.END);
      results.view.setBigUint64(at + CREATED.INO, BigInt(ino), true);
      if (isNew) changedDirs.add(request.ino);
      else results.view.setUint32(at + RESULT.ERRNO, ERRNO.EEXIST, true);
      return true;
    },
    endSlice: () => {
      for (const dir of changedDirs) notifications.push(kernel.dropAttributes(dir));
      changedDirs.clear();
      return Promise.resolve();
    },
    end: () => Promise.all(notifications),
  });
}

/** `load`, for a call that changes the volume. @throws EPERM, EROFS */
function loadChanges(d: BatchDeps, inv: BatchInvocation, name: 'create' | Change):
ReturnType<typeof load> {
  if (!inv.capable(CAP_DAC_OVERRIDE)) throw errnoError('EPERM');
  if (d.readOnly) throw errnoError('EROFS');
  const loaded = load(d, inv, name);
  d.checkBindMounts?.(inv.call, inv.ino);
  return loaded;
}

const FLAGS_MAX = { describe: DESCRIBE_REFUSE_OPEN, record: 0, release: RELEASE_REFUSE_WRITERS,
  stage: STAGE_VERIFIED, create: 0 };

/** Validates the struct and reads the requests. @throws Wait, EINVAL, EFAULT */
function load(d: BatchDeps, inv: BatchInvocation, name: 'describe' | 'create' | Change):
{ requests: Requests; results: Results } {
  const { requestsPtr, requestsBytes, resultsBytes, dataBytesMax, flags } = inv.arg;
  const flagsMax = FLAGS_MAX[name];
  const dataBytesLimit = name === 'describe' ? BATCH_DATA_BYTES_MAX : 0;
  const hasBodies = name !== 'describe' && name !== 'release';
  if (flags > flagsMax || dataBytesMax > dataBytesLimit || requestsBytes > BATCH_BUFFER_BYTES_MAX
    || resultsBytes < RESULT.END) throw errnoError('EINVAL');

  const requests = new Requests(inv.load(requestsPtr, requestsBytes));
  if (!hasBodies && requests.hasBodies) throw errnoError('EINVAL');
  if (name !== 'record' && (requests.masks & KEEP_CTIME) !== 0) throw errnoError('EINVAL');
  if (name === 'create' && requests.masks !== 0) throw errnoError('EINVAL');

  const memory = inv.call.lend().subarray(0, Math.min(resultsBytes, BATCH_BUFFER_BYTES_MAX));
  return { requests, results: new Results(memory, d.batch.failed) };
}

const isIno = (ino: number): boolean => ino > 0 && Number.isSafeInteger(ino);
const groupOf = (ino: number): number => Math.floor(ino / LOCK_INODE_GROUP_NR);

/** A step that runs one slice each time. */
function batchStep(clock: Clock, inv: BatchInvocation, requests: Requests, results: Results,
  work: Work): Step {
  let isFull = false;
  const next = (): BatchRequest | undefined =>
    (isFull || !results.fits(RESULT.END) ? undefined : requests.decode(results.nr));

  const nextTurn = (): Promise<void> => clock.nextTurn?.() ?? clock.sleep(0);

  /** Runs the requests of one lock, for one turn. @returns whether that lock has more */
  const runTurn = async (op: Op, group: number): Promise<boolean> => {
    const endMs = clock.monotonicMs() + (work.sliceMs ?? SLICE_MS) / SLICE_TURNS;
    let isLate = false;
    for (let request = next(); request !== undefined; request = next()) {
      if (groupOf(request.ino) !== group) break;
      if (isLate) return true;

      try {
        if (!isIno(request.ino)) throw errnoError('ENOENT');
        const ran = work.run(op, request);
        const fits = typeof ran === 'boolean' ? ran : await ran;
        if (!fits && results.nr === 0) throw errnoError('E2BIG');
        isFull = !fits;
      } catch (e) {
        // Only a wait for offline data or for space gets here.
        if (e instanceof Wait) e.abandon?.();
        results.fail(results.add(), request.ino, e instanceof Wait ? errnoError('EBUSY') : e);
      }
      isLate = clock.monotonicMs() >= endMs;
    }
    return false;
  };

  const runSlice = async (op: Op, group: number): Promise<StepResult> => {
    for (let turns = 1; await runTurn(op, group); turns++) {
      if (turns >= SLICE_TURNS && work.extendsSlice?.() !== true) break;
      await nextTurn();
    }

    await work.endSlice?.(op);
    op.unlockAll();
    if (next() !== undefined) {
      await nextTurn();
      return { result: results.nr, more: true };
    }
    await work.end?.();
    inv.recycle(requests.bytes);
    const bytes = results.bytes.subarray(0, results.end);
    return { result: results.nr, stores: [{ addr: inv.arg.resultsPtr, bytes }] };
  };

  return (op) => {
    const first = next();
    if (first === undefined) return { result: 0 };
    if (isIno(first.ino)) op.lockInode(first.ino, work.mode);
    return runSlice(op, groupOf(first.ino));
  };
}
