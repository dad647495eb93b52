/**
 * A punch keeps its lock until the kernel has zeroed the edge pages (fuse.md 5.13). The test
 * controls the caller's state; a real kernel delays a caller only by chance.
 */
import t from 'tap';
import { memOps } from '../../bench/macro/memfs.js';
import { NOTIFY, OP } from '../../host/fuse/protocol.js';
import type { Op } from '../../host/mount/op.js';
import { Wait } from '../../host/mount/op.js';
import { simSession } from './simsession.js';

const [PUNCHER, READER] = [11, 12];
const [PAGE, PUNCH] = [4096, 3];

/** Punches a file of four pages. Its caller then stays runnable, but gets no CPU time. */
async function punched(offset: number, lenBytes: number, tid = PUNCHER) {
  const caller = { isBusy: true, cpuMs: 100 };
  const users = new Set<Op>();
  const ops = {
    begin: (duringDrain: boolean) => {
      const op = { ...memOps.begin(duringDrain), duringDrain };
      users.add(op);
      return op;
    },
    end: (op: Op) => { users.delete(op); },
  };
  const s = await simSession({ probe: () => Promise.resolve(null) }, false,
    { ops, threadStateOf: () => ({ ...caller }) });
  s.appendDirectly('x'.repeat(4 * PAGE));

  const reply = await s.send(tid, OP.FALLOCATE, s.ino, 0n, BigInt(offset), BigInt(lenBytes),
    PUNCH, 0)(0);
  t.equal(reply?.error, 0, 'the reply does not wait');
  s.device.notifications.length = 0;

  return {
    ...s, caller,
    isLockedAfter: async (ms: number) => {
      await s.clock.advance(ms);
      return users.size > 0;
    },
    read: (page: number, reader = READER) =>
      s.send(reader, OP.READ, s.ino, 0n, BigInt(page * PAGE), PAGE, 0, 0n, 0, 0),
    /** The offset and length of each page invalidation. */
    dropped: () => s.device.notifications.filter(({ code }) => code === NOTIFY.INVAL_INODE)
      .map(({ message }) => [24, 32].map((at) => Number(message.readBigInt64LE(at)))),
  };
}

t.test('the lock is kept until the caller has returned', async (t) => {
  for (const sign of [{ isBusy: false }, { cpuMs: 110 }]) {
    const f = await punched(100, 200);
    f.caller.cpuMs += 1;
    t.ok(await f.isLockedAfter(1000));

    Object.assign(f.caller, sign);
    t.notOk(await f.isLockedAfter(2), JSON.stringify(sign));
  }
});

t.test('the wait is limited', async (t) => {
  t.notOk(await (await punched(100, 200)).isLockedAfter(2010), 'a caller that never runs');
  t.notOk(await (await punched(PAGE, 2 * PAGE)).isLockedAfter(0), 'no edge pages');

  const invisible = await punched(100, 200, 0);
  invisible.caller.isBusy = false;
  t.strictSame([await invisible.isLockedAfter(10), await invisible.isLockedAfter(20)],
    [true, false], 'a caller in another PID namespace');
});

t.test('a READ that blocks the caller runs, although the lock is being revoked', async (t) => {
  const f = await punched(100, 2 * PAGE);
  const read = f.vfs.read.bind(f.vfs);
  f.vfs.read = (op, ...rest) => {
    if (op.duringDrain !== true) throw new Wait(new Promise(() => undefined));
    return read(op, ...rest);
  };

  const [inside, outside] = [f.read(1), f.read(3)];
  t.equal((await inside(2))?.error, 0);
  t.equal(await outside(2), undefined);

  f.caller.isBusy = false;
  await f.clock.advance(2);
  t.strictSame(f.dropped(), [[PAGE, PAGE]], 'its page is dropped again');
});

t.test('a caller that waits for its next READ has returned', async (t) => {
  const f = await punched(100, 200);
  f.vfs.read = () => { throw new Wait(new Promise(() => undefined), { unlock: true }); };

  f.read(3);
  t.ok(await f.isLockedAfter(10), 'the READ of another thread');

  f.read(2, PUNCHER);
  t.notOk(await f.isLockedAfter(2));
});

t.test('edge pages that were filled before the caller returned are dropped', async (t) => {
  const f = await punched(100, 2 * PAGE);
  for (const page of [0, 1, 2]) t.equal((await f.read(page)(0))?.error, 0);

  f.caller.isBusy = false;
  t.notOk(await f.isLockedAfter(2));
  t.strictSame(f.dropped(), [[0, PAGE], [2 * PAGE, PAGE]]);
});
