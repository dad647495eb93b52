/** A queued request waits for room: it displaces neither working sets nor its own unread files. */
import t from 'tap';
import { MINUTE_MS } from '../../../host/archiver/tuning.js';
import type { QueueListing } from '../../../host/observe/archive/queue.js';
import { reasonText } from '../../../host/observe/archive/queue.js';
import { SEGMENT, releaseAll, request as requestAll } from '../recall_site.js';
import { FLAGS, ONE, Scene } from '../scene.js';
import { countBlocks } from '../sim_cluster.js';
import { FairSite, numbered, sized } from './fair_site.js';
import { ALICE, BOB, ROOT } from './in_process.js';

/** More than the device holds. */
const TREE = numbered('a', 50);
const WORK = numbered('b', 6);
const SHORT_STAY = 'release: {stay: 30s}';

const REQUESTS: Record<string, (site: FairSite) => unknown> = {
  'a user': (site) => site.ask(ALICE, 'stage', TREE),
  root: (site) => site.ask(ROOT, 'stage', TREE),
  'the gateway': ({ s }) => { for (const name of TREE) s.mount.setXattr(name, FLAGS, '1'); },
  'a pin': (site) => site.ask(ROOT, 'pin', TREE.slice(0, 38)),
};

for (const [from, request] of Object.entries(REQUESTS)) {
  void t.test(`a request of ${from} does not override stay`, async (t) => {
    const site = await FairSite.start(sized(TREE));
    await site.write(WORK);
    await request(site);
    await site.s.clock.advance(4 * MINUTE_MS);

    t.strictSame(site.online(WORK), WORK);
    t.ok(site.online(TREE).length >= 25, 'the free space is used');
    t.strictSame(site.dropped(TREE.slice(0, 38)), []);

    const { entries } = await site.ask<QueueListing>(ROOT, 'queue', [], { limit: 100 });
    t.ok(entries.length > 0);
    for (const entry of entries) t.match(reasonText(entry), /waiting for room/);
  });
}

for (const release of ['stay: 0s', 'stay: 30s', 'stay: 30s, high: 50%']) {
  void t.test(`a request releases idle files, but not its own: ${release}`, async (t) => {
    const site = await FairSite.start(sized(TREE), `release: {${release}}`);
    await site.write(WORK);
    await site.ask(ALICE, 'stage', TREE);
    await site.s.clock.advance(3 * MINUTE_MS);
    t.strictSame([site.online(WORK), site.dropped(TREE)], [[], []]);

    await site.restartAgent();
    await site.s.clock.advance(3 * MINUTE_MS);
    t.strictSame(site.dropped(TREE), [], 'also after a restart');
  });
}

void t.test('a request continues as its files are read', async (t) => {
  const site = await FairSite.start(sized(TREE), SHORT_STAY);
  const { s } = site;
  await site.ask(ALICE, 'stage', TREE);

  const read = new Set<string>();
  for (let round = 0; round < 12 && read.size < TREE.length; round++) {
    await s.clock.advance(MINUTE_MS);
    t.strictSame(site.dropped(TREE).filter((name) => !read.has(name)), []);
    for (const name of site.online(TREE).filter((each) => !read.has(each)).slice(0, 10)) {
      await s.read(name);
      read.add(name);
    }
  }
  t.equal(read.size, TREE.length);
});

void t.test('a request is served as soon as its user releases files', async (t) => {
  const site = await FairSite.start(sized(TREE));
  await site.ask(ALICE, 'stage', TREE);
  await site.s.clock.advance(MINUTE_MS);

  const staged = site.online(TREE);
  await site.ask(ALICE, 'release', staged);
  await site.s.clock.advance(MINUTE_MS);
  t.strictSame(site.s.offline(...TREE), staged);
});

void t.test("a forgotten request does not hold up another user's", async (t) => {
  const site = await FairSite.start(sized([...TREE, ...WORK]), SHORT_STAY);
  await site.ask(ALICE, 'stage', TREE);
  await site.s.clock.advance(2 * MINUTE_MS);
  const staged = site.online(TREE);

  await site.ask(BOB, 'stage', WORK);
  await site.s.clock.advance(4 * MINUTE_MS);
  t.strictSame(site.online(WORK), WORK);
  t.ok(site.dropped(staged).length <= WORK.length + 1, 'it gives up only that much');
});

void t.test('a file that needs nearly the whole device is staged', async (t) => {
  const site = await FairSite.start({ a: 38 * SEGMENT }, SHORT_STAY);
  await site.write(WORK);
  await site.ask(ALICE, 'stage', ['a']);
  await site.s.clock.advance(4 * MINUTE_MS);
  t.equal(site.s.flags('a'), '0');
});

for (const blocked of ['reader', 'writer']) {
  void t.test(`a blocked ${blocked} displaces unread files before a working set`, async (t) => {
    const more = numbered('b-more', 10);
    const site = await FairSite.start(sized([...TREE, ...blocked === 'reader' ? more : []]));
    await site.write(WORK);
    await site.s.clock.advance(MINUTE_MS);
    await site.ask(ALICE, 'stage', TREE);
    await site.s.clock.advance(MINUTE_MS);

    if (blocked === 'writer') await site.write(more);
    else for (const name of more) await site.s.read(name);
    await site.s.clock.advance(MINUTE_MS);
    t.strictSame(site.online([...WORK, ...more]), [...WORK, ...more]);
  });
}

void t.test('an old file that was read a moment ago belongs to the working set', async (t) => {
  const site = await FairSite.start(sized(TREE), 'release: {stay: 8m}');
  await site.write(WORK);
  await site.s.clock.advance(10.5 * MINUTE_MS);

  const read = WORK.slice(0, 3);
  for (const name of read) await site.s.read(name);
  await site.ask(ALICE, 'stage', TREE);
  await site.s.clock.advance(2 * MINUTE_MS);
  t.strictSame(site.online(WORK), read);
});

const partial = (s: Scene, names: readonly string[]): string[] =>
  s.offline(...names).filter((name) => countBlocks(s.mount.find(name), 'online') > 0);

for (const [count, segments, agents] of [[8, 8, 1], [30, 3, 1], [32, 8, 1], [16, 8, 2]] as const) {
  void t.test(`${count} files of ${segments} segments are staged whole, by ${agents}`, async (t) => {
    const [s, names] = [await Scene.start(ONE), numbered('a', count)];
    await releaseAll(s, ONE, sized(names, segments * SEGMENT));
    Object.assign(s.cluster, { capacityBytes: 40 * SEGMENT, writersWait: true });
    for (let i = 0; i < agents; i++) s.agent(s.cluster.mount());
    await s.clock.advance(MINUTE_MS);
    await requestAll(s, ALICE, ...names);
    await s.clock.advance(2 * MINUTE_MS);

    const waiting = s.offline(...names);
    t.ok((count - waiting.length) * segments >= 24, 'the free space is used');
    t.ok(partial(s, names).length <= 2 * (agents - 1));
    t.strictSame(waiting.filter((name) => s.flags(name) !== '1'), []);
  });
}

void t.test('a waiting request does not keep the ranges that readers stage', async (t) => {
  const names = numbered('a', 60);
  const site = await FairSite.start(sized(names, 4 * SEGMENT), `recall: range\n${SHORT_STAY}`);
  const { s } = site;
  await site.ask(ALICE, 'stage', names);
  await s.clock.advance(MINUTE_MS);

  const waiting = s.offline(...names);
  for (const name of waiting) await s.clock.until(s.mount.read(name, 2 * SEGMENT, 100), 30_000);
  await site.write(['b'], 2 * SEGMENT);
  t.strictSame(waiting.filter((name) => s.flags(name) === '2'), []);
});

void t.test('a request displaces the ranges that were read from its files', async (t) => {
  const names = numbered('a', 32);
  const site = await FairSite.start(sized(names, 8 * SEGMENT), `recall: range\n${SHORT_STAY}`);
  const { s } = site;
  for (const name of names) await s.clock.until(s.mount.read(name, 3 * SEGMENT, 100), MINUTE_MS);

  await site.ask(ALICE, 'stage', names);
  await s.clock.advance(4 * MINUTE_MS);
  t.ok(site.online(names).length >= 3);
  t.strictSame(site.dropped(names), []);
});

void t.test("a forgotten request does not hold up the gateway's later ones", async (t) => {
  const site = await FairSite.start(sized([...TREE, 'b-early', 'b']), SHORT_STAY);
  const { s } = site;
  for (const name of TREE) s.mount.setXattr(name, FLAGS, '1');

  for (const name of ['b-early', 'b']) {
    await s.clock.advance(5.5 * MINUTE_MS);
    s.mount.setXattr(name, FLAGS, '1');
  }
  await s.clock.advance(2 * MINUTE_MS);
  t.strictSame(s.offline('b'), []);
});

void t.test('a pin stages a file whose request is waiting', async (t) => {
  const site = await FairSite.start(sized(TREE), `${SHORT_STAY}\nusers: {pin_limit: 1M}`);
  await site.ask(ALICE, 'stage', TREE);
  await site.s.clock.advance(MINUTE_MS);

  const last = site.s.offline(...TREE).slice(-1);
  await site.ask(ALICE, 'pin', last, { forMs: null });
  await site.s.clock.advance(MINUTE_MS);
  t.strictSame(site.online(last), last);
});

void t.test('a request that fits beside pinned files is served', async (t) => {
  const site = await FairSite.start({ a: 18 * SEGMENT }, SHORT_STAY);
  await site.write(['b'], 20 * SEGMENT);
  await site.ask(ROOT, 'pin', ['b']);
  await site.ask(ALICE, 'stage', ['a']);
  await site.s.clock.advance(8 * MINUTE_MS);
  t.equal(site.s.flags('a'), '0');
});

void t.test('a request advances although pins keep the device above high', async (t) => {
  const names = numbered('a', 6);
  const site = await FairSite.start(sized(names, 2 * SEGMENT), SHORT_STAY);
  const { s } = site;
  await site.write(['b'], 33 * SEGMENT);
  await site.ask(ROOT, 'pin', ['b']);
  await site.ask(ALICE, 'stage', names);
  await s.clock.advance(12 * MINUTE_MS);

  const first = site.online(names);
  t.equal(first.length, 1, 'it waits until that file is used');
  for (const name of first) await s.read(name);
  await s.clock.advance(2 * MINUTE_MS);
  t.ok(site.online(names).some((name) => !first.includes(name)));
});

void t.test('with two agents', async (t) => {
  const site = await FairSite.start(sized(TREE), SHORT_STAY);
  site.s.agent(site.s.cluster.mount());
  await site.write(WORK);
  await site.s.clock.advance(MINUTE_MS);

  await site.ask(ALICE, 'stage', TREE);
  await site.s.clock.advance(5 * MINUTE_MS);
  t.strictSame([site.online(WORK), site.dropped(TREE)], [[], []]);
});

void t.test('a served file is protected at whichever step the agent is interrupted', async (t) => {
  const s = await Scene.start(ONE);
  await releaseAll(s, ONE, sized(WORK));
  for (const name of WORK) s.mount.setXattr(name, FLAGS, '1');

  const unprotected = new Set<string>();
  s.agent().onStep = () => {
    for (const name of WORK.filter((each) => s.flags(each) === '0')) {
      if (!s.mount.find(name).xattrs.has('scoutfs.hide.arc.unread')) unprotected.add(name);
    }
    return undefined;
  };
  await s.clock.advance(30_000);
  t.strictSame([s.offline(...WORK), [...unprotected]], [[], []]);
});
