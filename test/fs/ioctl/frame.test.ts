/** What all ioctls have in common: order of checks, memory, batches, interruptions. */
import koffi from 'koffi';
import t from 'tap';
import { CallerMemory } from '../../../host/env/os/caller_mem.js';
import type { Handlers } from '../../../host/fs/ioctl/frame.js';
import { IoctlFrame } from '../../../host/fs/ioctl/frame.js';
import { GetQuotaRules, IOCTLS } from '../../../host/fs/ioctl/table.js';
import type { Call } from '../../../host/fs/vfs.js';
import type { Op } from '../../../host/mount/op.js';
import { Wait } from '../../../host/mount/op.js';
import { errnoError } from '../../../host/observe/errors.js';
import { NoLocks, ask, newOut, requestOf } from '../../lib/ioctls.js';

const WALK = IOCTLS.WALK_INODES.arg;

function frame(handlers: Handlers, memory = new CallerMemory(() => undefined),
  capable = true): IoctlFrame {
  return new IoctlFrame({ memory, capable: () => capable, checkWritableMount: () => undefined },
    { inodes: handlers, quota: handlers, xattrs: handlers, stat: handlers });
}

t.test('unsupported commands', async (t) => {
  const served = frame({ WALK_INODES: () => () => ({ result: 7 }) });
  const input = new Uint8Array(72);
  t.equal(await ask(served, 'WALK_INODES', { input }), 7);
  t.equal(await ask(served, 'WALK_INODES', { input, cmd: 0x4048e81a }), 'ENOTTY', 'number');
  t.equal(await ask(served, 'WALK_INODES', { input, cmd: 0x4040e801 }), 'ENOTTY', 'size');
  t.equal(await ask(served, 'WALK_INODES', { input, cmd: 0x8048e801 }), 'ENOTTY', 'direction');
  t.equal(await ask(served, 'WALK_INODES', { input: input.subarray(1) }), 'EINVAL', 'too short');
  t.equal(await ask(served, 'GET_ALLOCATED_INOS', { input }), 'ENOTTY', 'in the table only');
});

t.test('memory of the caller', async (t) => {
  const op = new NoLocks();
  let reads = 0;
  class Counting extends CallerMemory {
    override read(tid: number, addr: bigint, len: number): Promise<Uint8Array> {
      reads += 1;
      return super.read(tid, addr, len);
    }
  }
  const name = Buffer.from('a name');
  const buffer = new Uint8Array(64);
  const arg = GetQuotaRules.encode({
    iterator: [5n, 6n], rulesPtr: koffi.address(buffer), rulesNr: BigInt(name.length),
  });
  let runs = 0;
  const served = frame({
    GET_QUOTA_RULES: (q) => {
      const text = q.load(koffi.address(name), q.arg.rulesNr === 6n ? 6 : 0);
      return () => {
        runs += 1;
        if (runs === 1) throw new Wait(Promise.resolve());
        return {
          result: 3, reply: GetQuotaRules.encode({ iterator: [8n, 9n] }).subarray(0, 16),
          stores: [{ addr: q.arg.rulesPtr, bytes: text }],
        };
      };
    },
  }, new Counting(() => undefined));
  const out = newOut();
  const o = { arg: koffi.address(arg), op: op as unknown as Op };
  t.equal(await ask(served, 'GET_QUOTA_RULES', o, out), 3);
  t.equal(reads, 2, 'the struct and the buffer were read once each');
  t.equal(Buffer.from(buffer.subarray(0, 6)).toString(), 'a name', 'stored where it was asked');
  t.equal(out.data.length, 16, 'the beginning of the struct goes through the kernel');
  t.equal(op.unlocked, 3, 'no lock is held in any transfer');
  t.equal(await ask(served, 'GET_QUOTA_RULES', { arg: 8n }), 'EFAULT');
  t.equal(await ask(served, 'GET_QUOTA_RULES', { ...o, pid: 0 }), 'EPERM');
  t.equal(await ask(frame({ GET_QUOTA_RULES: () => () => ({ result: 0 }) }, undefined, false),
    'GET_QUOTA_RULES', { arg: 8n }), 'EPERM', 'the capability is checked before the struct');
});

t.test('results in batches', async (t) => {
  const buffer = new Uint8Array(32).fill(0xee);
  const at = koffi.address(buffer);
  /** Stores 1 to 4 a byte at a time, at what the struct says; fails after `failAt`. */
  const served = frame({
    WALK_INODES: ({ arg }) => {
      let n = 0;
      return () => {
        if (BigInt(n) === arg.firstMajor) throw errnoError('EIO');
        n += 1;
        return {
          result: n, more: n < 4,
          stores: [{ addr: arg.entriesPtr + BigInt(n), bytes: Uint8Array.of(n) }],
        };
      };
    },
  });
  const walk = (failAt: bigint, entriesPtr = at): Promise<number | string> => ask(served,
    'WALK_INODES', { input: WALK.encode({ firstMajor: failAt, entriesPtr }) });
  t.equal(await walk(9n), 4);
  t.strictSame([...buffer.subarray(0, 6)], [0xee, 1, 2, 3, 4, 0xee]);
  t.equal(await walk(2n), 2, 'what was stored before an error counts');
  t.equal(await walk(0n), 'EIO');
  t.equal(await walk(9n, 8n), 'EFAULT');
});

t.test('which waits are interruptible', async (t) => {
  const served = frame({
    STATFS_MORE: () => () => { throw new Wait(Promise.resolve()); },
    WALK_INODES: ({ arg }) => () => (
      { result: 1, stores: [{ addr: arg.entriesPtr, bytes: new Uint8Array(1) }] }),
    LISTXATTR_HIDDEN: () => () => Promise.resolve({ result: 5 }),
  });
  const call = { pid: process.pid } as Call;
  const waits = (name: 'STATFS_MORE' | 'WALK_INODES' | 'LISTXATTR_HIDDEN'): Wait => {
    try {
      const input = new Uint8Array(72);
      served.run(new NoLocks() as unknown as Op, call, 1, requestOf(name, { input }), newOut());
    } catch (e) {
      if (e instanceof Wait) return e;
    }
    throw new Error('did not wait');
  };
  const asking = waits('STATFS_MORE');
  t.notOk(asking.uninterruptible, 'a remote request is interruptible');
  asking.abandon?.();
  const storing = waits('WALK_INODES');
  t.ok(storing.uninterruptible, 'the request of the same object is a new one; storing does not end');
  await storing.ready.catch(() => undefined);
  storing.abandon?.();
  t.ok(waits('LISTXATTR_HIDDEN').uninterruptible, 'moving data does not');
});
