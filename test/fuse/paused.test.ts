/**
 * A stalled device blocks the kernel, which writes dirty pages back before it drops them. Cache
 * invalidation waits for that indefinitely.
 */
import t from 'tap';
import { Invalidator } from '../../host/fuse/invalidate.js';
import { NodeTable } from '../../host/fuse/nodes.js';
import { WHOLE_FILE } from '../../host/fuse/ranges.js';
import { MODE_NULL, MODE_WRITE } from '../../host/mount/op.js';
import { ERRNO } from '../../host/observe/errors.js';
import { SimClock } from '../lib/simclock.js';
import { SimDevice } from './simdevice.js';

const HOUR_MS = 3_600_000;

t.test('a notification that blocks for an hour does not abort the mount', async (t) => {
  const clock = new SimClock();
  const device = new SimDevice();
  const nodes = new NodeTable(() => undefined);
  const log: string[] = [];
  const fatal: string[] = [];
  const drain = new Invalidator(device, nodes, clock, {
    parked: () => [], rerun: () => undefined, refuse: () => undefined,
    log: (m) => { log.push(m); }, fatal: (m) => { fatal.push(m); },
  });
  let back = (): void => undefined;
  device.onNotify = () => new Promise((done) => { back = () => { done(0); }; });
  nodes.obtain(5).file.pages = [WHOLE_FILE];
  let drained = false;
  const draining = drain.drain(0, MODE_WRITE, MODE_NULL).then(() => { drained = true; });
  await clock.advance(HOUR_MS);
  t.strictSame([drained, fatal], [false, []]);
  t.match(log, [/pages of inode 5 after 30 s/]);
  t.equal(log.length, 1, 'logged once');
  back();
  await clock.until(draining, 1000);
  t.equal(drained, true);
});

t.test('only pages that were filled are waited for', async (t) => {
  const device = new SimDevice();
  const nodes = new NodeTable(() => undefined);
  const drain = new Invalidator(device, nodes, new SimClock(), {
    parked: () => [], rerun: () => undefined, log: () => undefined, fatal: () => undefined,
    refuse: () => undefined,
  });
  const asked: [from: number, bytes: number][] = [];
  device.onNotify = (_code, message) => {
    asked.push([Number(message.readBigInt64LE(24)), Number(message.readBigInt64LE(32))]);
    return 0;
  };
  const { file } = nodes.obtain(5);
  for (const page of [0, 1, 7]) {
    file.fill({ start: page * 4096, end: (page + 1) * 4096 }, drain.kernel);
  }
  await drain.dropPages(5, 4096, 4096);
  await drain.drain(0, MODE_WRITE, MODE_NULL);
  t.strictSame(asked, [[4096, 4096], [0, 4096], [7 * 4096, 4096]]);
  asked.length = 0;
  for (let page = 0; page < 400; page += 4) {
    file.fill({ start: page * 4096, end: (page + (page === 8 ? 3 : 1)) * 4096 }, drain.kernel);
  }
  t.equal(file.pages.length, 64, 'the list has an end');
  t.match(file.pages, [{ start: 0 }], 'and covers all');
  t.equal(file.pages.at(-1)?.end, 397 * 4096);
});

t.test('repeated attribute notifications are one wait', async (t) => {
  const [clock, device, nodes] = [new SimClock(), new SimDevice(), new NodeTable(() => undefined)];
  const drain = new Invalidator(device, nodes, clock, {
    parked: () => [], rerun: () => undefined, log: () => undefined, fatal: () => undefined,
    refuse: () => undefined,
  });
  device.onNotify = () => -ERRNO.ENOENT;
  Object.assign(nodes.obtain(5), { lookups: 1, attrSent: true });
  const draining = drain.drain(0, MODE_WRITE, MODE_NULL);
  await clock.advance(10);
  const wait = drain.oldestWait(0);
  t.match(wait, { step: 'attributes', ino: 5 });
  await clock.advance(10);
  t.strictSame([drain.oldestWait(0), drain.oldestWait(1024)], [wait, null]);
  nodes.forget(5, 1);
  await clock.until(draining, 10);
  t.equal(drain.oldestWait(0), null);
});

t.test('EINVAL fails a drain only while the connection exists', async (t) => {
  for (const [probed, fails] of [[ERRNO.EINVAL, false], [ERRNO.ENOENT, true]] as const) {
    const [device, nodes] = [new SimDevice(), new NodeTable(() => undefined)];
    const drain = new Invalidator(device, nodes, new SimClock(), {
      parked: () => [], rerun: () => undefined, log: () => undefined, fatal: () => undefined,
      refuse: () => undefined,
    });
    device.onNotify = () => (device.notifications.length === 1 ? -ERRNO.EINVAL : -probed);
    nodes.obtain(5).attrSent = true;
    t.equal(await drain.drain(0, MODE_WRITE, MODE_NULL).then(() => false, () => true), fails);
  }
});
