/** `archive queue` and `archive cancel`, on simulated mounts. */
import t from 'tap';
import { Pressure } from '../../../host/archiver/agent/pressure.js';
import { Requests } from '../../../host/archiver/agent/requests.js';
import { SeqTimes } from '../../../host/archiver/agent/seq_times.js';
import { cancelRequests } from '../../../host/archiver/commands/cancel.js';
import { listQueue } from '../../../host/archiver/commands/queue.js';
import { StageService } from '../../../host/archiver/stage/stage.js';
import { withdrawRequest } from '../../../host/archiver/state/stage_requests.js';
import { VIEW_PARTS } from '../../../host/archiver/store/inspect.js';
import { MINUTE_MS } from '../../../host/archiver/tuning.js';
import { MESSAGE_INODES_MAX } from '../../../host/archiver/users/call.js';
import { rowPages, withOpen } from '../../../host/archiver/volume/row_pages.js';
import type { QueueListing } from '../../../host/observe/archive/queue.js';
import { reasonText } from '../../../host/observe/archive/queue.js';
import { errnoError } from '../../../host/observe/errors.js';
import { inBatches } from '../../../host/util/async.js';
import { CHUNK, Host, SEGMENT, releaseAll, request, slowSite } from '../recall_site.js';
import { FLAGS, Scene, TAPE, bytesOf } from '../scene.js';
import { S_IFDIR } from '../sim_cluster.js';
import { SimVolume } from '../sim_volume.js';
import { ALICE, BOB, ROOT } from './in_process.js';

const lines = ({ entries }: QueueListing): string[] => entries.map((e) =>
  `${e.kind} ${e.path ?? '?'}: ${reasonText({ ...e, remainingMs: undefined })}`);
const marks = (s: Scene, name: string): string[] =>
  [...s.mount.find(name).xattrs.keys()].filter((xattr) => /request|queued/.test(xattr));

void t.test('positions and the estimate come true, and users see only their own', async (t) => {
  const { s } = await slowSite({ f: SEGMENT, g: SEGMENT, h: SEGMENT });
  const a = new Host(s);
  const first = a.read('f');
  await s.clock.advance(1000);
  await request(s, ALICE, 'h');
  await s.clock.advance(4000);
  const second = a.read('g', BOB);
  await s.clock.advance(4000);
  const all = ['read f: reading from target far', 'read g: queued for target far, position 1',
    'request h: queued for target far, position 2'];
  t.strictSame(lines(await a.queue(ROOT)), all);
  t.strictSame(lines(await a.queue(ALICE)), [all[0], all[2]]);
  t.strictSame(lines(await a.queue(BOB)), [all[1]]);
  t.strictSame(lines(await a.queue(ROOT, { uid: BOB.uid })), [all[1]]);
  await t.rejects(a.queue(ALICE, { uid: BOB.uid }), /only root/);
  for (const limit of [0, 1.5, '1', 1e9]) await t.rejects(a.queue(ALICE, { limit }), /limit/);
  t.equal((await a.queue(BOB, { limit: 1 })).omitted, 0);
  const { entries: [entry], omitted } = await a.queue(ROOT, { limit: 1 });
  t.equal(omitted, 2);
  const expectedMs = s.clock.monotonicMs() + (entry?.remainingMs ?? NaN);
  await s.clock.until(first);
  t.ok(Math.abs(s.clock.monotonicMs() - expectedMs) < 2000);
  await s.clock.until(second);
  t.strictSame(s.offline('h'), ['h']);
  await s.clock.advance(30_000);
  t.strictSame([lines(await a.queue(ROOT)), marks(s, 'h')], [[], []]);
});

void t.test('the queue advances within one batch of requests', async (t) => {
  const names = Array.from({ length: 9 }, (_, i) => `f${i}`);
  const { s } = await slowSite(Object.fromEntries(names.map((name) => [name, 4 * CHUNK])));
  await request(s, ALICE, ...names);
  const a = new Host(s);
  while (s.offline(...names).length > 6) await s.clock.advance(500);
  t.strictSame((await a.queue(ALICE)).entries.map((e) => e.path).sort(), s.offline(...names));
});

for (const [batchFiles, isLate] of [[100, false], [3, true]] as const) {
  void t.test(`the requests of users take turns: batches of ${batchFiles}, ${
    isLate ? 'a later request' : 'at the start of the agent'}`, async (t) => {
    const names = Array.from({ length: 16 }, (_, i) => `f${i}`);
    const { s } = await slowSite(Object.fromEntries([...names, 'b'].map((n) => [n, SEGMENT])));
    await request(s, ALICE, ...names);
    if (!isLate) await request(s, BOB, 'b');
    const a = new Host(s, 'a', { tuning: { batchFiles } });
    await s.clock.advance(MINUTE_MS);
    if (isLate) await request(s, BOB, 'b');
    await s.clock.advance(100_000);
    t.strictSame(s.offline('b'), []);
    t.ok(s.offline(...names).length > 5);
    await s.clock.advance(3 * MINUTE_MS);
    t.strictSame([s.offline(...names), lines(await a.queue(ROOT))], [[], []]);
  });
}

void t.test("a process's readahead does not displace other entries", async (t) => {
  const { s } = await slowSite({ f: SEGMENT });
  const [a, { ino }] = [new Host(s), s.mount.find('f')];
  Object.assign(a.volume, { waitingThreads: () => Promise.resolve([7, 7, 7, 8].map((tid, i) =>
    ({ ino, op: 'read', tid, offset: i * CHUNK, uid: ALICE.uid, waitedMs: 1000 }))) });
  const { entries, omitted } = await a.queue(ALICE, { limit: 2 });
  t.strictSame([entries.length, omitted], [2, 0]);
});

const OBSTACLES: Record<string, (s: Scene) => void> = {
  target_down: (s) => { s.far.failing = 'down'; },
  target_stalled(s) {
    s.far.onStep = async ({ key }) => { if (key.startsWith('c/')) await s.clock.sleep(1e6); };
  },
  thawing: () => undefined,
  data_full: (s) => { s.cluster.usedBytes = () => s.cluster.capacityBytes; },
};

for (const [reason, inject] of Object.entries(OBSTACLES)) {
  void t.test(`the reason ${reason}`, async (t) => {
    const { s } = await slowSite({ f: 3 * CHUNK, g: 3 * CHUNK }, 'targets: {far: {folder: /f}}\n',
      reason === 'thawing');
    inject(s);
    const a = new Host(s);
    void a.read('f');
    await request(s, ALICE, 'g');
    await s.clock.advance(20_000);
    const { entries } = await a.queue(ALICE);
    t.strictSame(entries.map((e) => [e.reason, e.detail]), [[reason, undefined], [reason, undefined]]);
    if (reason === 'target_down') t.match((await a.queue(ROOT)).entries[0]?.detail, /injected/);
  });
}

void t.test('the reasons of a tape library', async (t) => {
  const { s, tape } = await Scene.withTape(TAPE);
  await releaseAll(s, TAPE, { f: 5000 });
  const a = new Host(s);
  tape.exported.add('T00000');
  void a.read('f');
  await s.clock.advance(10_000);
  t.match(lines(await a.queue(ALICE)), [/needs a cartridge/]);
  tape.exported.clear();
  tape.paused = 'waiting';
  await s.clock.advance(10_000);
  t.match(lines(await a.queue(ALICE)), [/waiting for a tape drive/]);
});

void t.test('other hosts are listed, or named if they do not reply', async (t) => {
  const { s } = await slowSite({ f: SEGMENT });
  const [a, b] = [new Host(s, 'a'), new Host(s, 'b')];
  await s.clock.advance(12_000);
  void b.read('f', BOB);
  await s.clock.advance(2000);
  void a.read('f');
  await s.clock.advance(2000);
  t.strictSame(lines(await b.queue(ALICE)), ['read f: another host is fetching it from target far']);
  t.strictSame((await a.queue(ROOT)).entries.map((e) => e.host), ['a', 'b']);
  b.volume.kill();
  t.strictSame((await a.queue(BOB)).warnings,
    ['processes on b are not listed: its agent does not respond']);
});

void t.test("a mount that reports no threads shows a wait to the file's owner", async (t) => {
  const { s } = await slowSite({ f: SEGMENT });
  s.mount.find('f').uid = BOB.uid;
  const a = new Host(s, 'a', { reportsThreads: false });
  void a.read('f');
  await s.clock.advance(3000);
  t.strictSame([lines(await a.queue(BOB)), lines(await a.queue(ALICE))],
    [['read f: reading from target far'], []]);
});

void t.test('a user gets no name from a directory that they cannot list', async (t) => {
  const { s } = await slowSite({ f: SEGMENT });
  const a = new Host(s);
  void a.read('f');
  for (const dir of ['top', 'top/sub']) s.mount.mkdir(dir);
  s.mount.rename('f', 'top/sub/f');
  const pathWith = async (mode: number, uid: number, subUid: number) => {
    Object.assign(s.mount.find('top'), { mode: S_IFDIR | mode, uid });
    s.mount.find('top/sub').uid = subUid;
    return (await a.queue(ALICE)).entries.map((e) => e.path);
  };
  t.strictSame(await pathWith(0o755, BOB.uid, BOB.uid), ['top/sub/f']);
  t.strictSame(await pathWith(0o711, 0, ALICE.uid), ['top/sub/f']);
  t.strictSame(await pathWith(0o711, 0, BOB.uid), [undefined]);
  for (const mode of [0o700, 0o711, 0o744]) {
    t.strictSame(await pathWith(mode, BOB.uid, ALICE.uid), [undefined]);
  }
  s.mount.link('top/sub/f', 'public');
  t.strictSame(await pathWith(0o700, BOB.uid, BOB.uid), ['public']);
});

void t.test('cancel stops running and queued transfers on all hosts', async (t) => {
  const { s, sent } = await slowSite({ f: 2 * SEGMENT, g: 2 * SEGMENT, h: SEGMENT });
  const [a] = [new Host(s, 'a'), new Host(s, 'b')];
  await s.clock.advance(12_000);
  await request(s, ALICE, 'f', 'g', 'h');
  while (sent.chunks < 4) await s.clock.advance(500);
  t.equal(await a.cancel(ALICE), 3);
  await s.clock.advance(2 * MINUTE_MS);
  t.ok(sent.gets <= 2 && sent.chunks <= 8 * sent.gets, JSON.stringify(sent));
  t.strictSame([lines(await a.queue(ROOT)), marks(s, 'f'), s.flags('f')], [[], [], '0']);
  await request(s, ALICE, 'h');
  await s.clock.advance(40_000);
  t.strictSame(s.offline('f', 'g', 'h'), ['f', 'g'], 'a new request is served');
});

void t.test("cancel withdraws only the caller's interest", async (t) => {
  const names = ['own', 'both', 'other', 'gateway', 'read'];
  const { s } = await slowSite(Object.fromEntries(names.map((name) => [name, 5000])));
  s.far.failing = 'down';
  const a = new Host(s);
  s.mount.setXattr('gateway', FLAGS, '1');
  await request(s, ALICE, 'own', 'both', 'gateway', 'read');
  await request(s, BOB, 'both', 'other');
  const read = a.read('read', BOB);
  await s.clock.advance(10_000);
  t.equal(await a.cancel(ALICE, 'other'), 0);
  t.equal(await a.cancel(ALICE, ...names), 4);
  await s.clock.advance(2000);
  s.far.failing = null;
  await s.clock.advance(2 * MINUTE_MS);
  t.strictSame([s.offline(...names), await read], [['own'], bytesOf('read')]);
});

void t.test('the withdrawals of a cancel that was killed take effect', async (t) => {
  const { s } = await slowSite({ f: 5000 });
  s.far.failing = 'down';
  await request(s, ROOT, 'f');
  s.agent();
  await s.clock.advance(10_000);
  await s.with(async ({ volume }) => {
    await withOpen(volume, s.mount.find('f').ino, (file) => withdrawRequest(file, 0));
    await volume.sync();
  });
  await s.clock.advance(MINUTE_MS);
  s.far.failing = null;
  await s.clock.advance(3 * MINUTE_MS);
  t.strictSame(s.offline('f'), ['f']);
});

void t.test('a row that a cursor has read before a cancel does not renew the request', async (t) => {
  const { s } = await slowSite({ cancelled: 5000, kept: 5000 });
  await request(s, ALICE, 'cancelled');
  await request(s, BOB, 'kept');
  await s.with(async (ctx) => {
    const stager = new StageService(ctx);
    const requests = new Requests(ctx, stager, new Pressure(ctx, new SeqTimes(ctx), stager));
    // The next search for withdrawn requests is then a minute away.
    const shares: number[] = [];
    await requests.serve(shares);

    const inos = ['cancelled', 'kept'].map((name) => s.mount.find(name).ino);
    for await (const page of rowPages(ctx, inos, VIEW_PARTS)) {
      t.equal(await cancelRequests(ctx, ALICE.uid, null), 1);
      await requests.note(page, (_, e) => { throw e; });
    }
    await requests.serve(shares);
  });
  t.strictSame(s.offline('cancelled', 'kept'), ['cancelled']);
});

void t.test("a failed cancel does not turn a user's request into root's", async (t) => {
  const { s } = await slowSite({ f: 5000 });
  let files = null as number | null;
  for (let limit = 0; files === null && limit < 100; limit++) {
    await request(s, ALICE, 'f');
    files = await s.with((ctx) => {
      const { volume } = ctx;
      if (!(volume instanceof SimVolume)) throw new Error('the volume is not simulated');
      let calls = 0;
      volume.onStep = () => { if (++calls > limit) throw errnoError('EIO'); };
      return cancelRequests(ctx, ALICE.uid, null).catch(() => null)
        .finally(() => { volume.onStep = null; });
    });
    t.strictSame(lines(await s.with((ctx) => listQueue(ctx, null, { limit: 1, uid: 0 }))), []);
  }
  t.strictSame([files, marks(s, 'f'), s.flags('f')], [1, [], '0']);
});

void t.test('root lists and cancels without an agent', async (t) => {
  const { s } = await slowSite({ f: 5000, g: 5000, h: 5000 });
  for (const [peer, name] of [[ROOT, 'f'], [ALICE, 'g'], [BOB, 'h']] as const) {
    await request(s, peer, name);
  }
  for (const [uid, left] of [[0, ['g', 'h']], [BOB.uid, ['g']], [null, []]] as const) {
    t.equal(await s.with((ctx) => cancelRequests(ctx, uid, null)), 1);
    t.strictSame(lines(await s.with((ctx) => listQueue(ctx, null, { limit: 10 }))).sort(),
      left.map((name) => `request ${name}: no archive agent is running`));
  }
});

void t.test('cancel does not collect all requests first', async (t) => {
  const { s } = await slowSite({ f: 5000, g: 5000 });
  await request(s, ROOT, 'f', 'g');
  await s.with(async (ctx) => {
    let searches = 0;
    ctx.volume.search = async function* () {
      searches++;
      for (let i = 0; i < 2 * MESSAGE_INODES_MAX; i++) yield s.mount.find('g').ino;
      t.strictSame(marks(s, 'g'), [], '--all cancels while it searches');
    };
    const named = inBatches([s.mount.find('f').ino], 1);
    t.strictSame([await cancelRequests(ctx, 0, named), searches], [1, 0], 'root needs no search');
    t.equal(await cancelRequests(ctx, null, null), 1);
  });
});
