/** Neither stage requests nor root's directory pins let a user keep the data device full. */
import t from 'tap';
import { StageService } from '../../../host/archiver/stage/stage.js';
import { FAILED } from '../../../host/archiver/state/record.js';
import { MINUTE_MS } from '../../../host/archiver/tuning.js';
import type { Peer } from '../../../host/env/os/agent_socket.js';
import { CHUNK, PROGRAM, SEGMENT, releaseAll, request, slowSite } from '../recall_site.js';
import { FLAGS, ONE, ON_DEMAND, Scene, bytesOf } from '../scene.js';
import { countBlocks } from '../sim_cluster.js';
import { ALICE, ROOT, TestServer } from './in_process.js';

const ROOT_PIN = 'scoutfs.hide.srch.arc.pin.0';

/** The device has room for 16 segments. @param released Alice's files, with sizes in segments */
async function start(released: Record<string, number> = {}) {
  const s = await Scene.start(ONE);
  await releaseAll(s, ONE, ...Object.entries(released).map(([name, n]) => ({ [name]: n * SEGMENT })));
  for (const name of Object.keys(released)) s.mount.find(name).uid = ALICE.uid;
  await s.setPolicy(ONE + ON_DEMAND);
  Object.assign(s.cluster, { capacityBytes: 16 * SEGMENT, writersWait: true });
  const server = TestServer.withAgent(s.effects());
  const ask = (peer: Peer, kind: string, ...names: string[]): Promise<unknown> => s.clock.until(
    server.replies(peer, { kind, inos: names.map((name) => s.mount.find(name).ino) }), MINUTE_MS);
  const write = (name: string, segments: number): Promise<void> => s.clock.until((async () => {
    for (let at = 0; at < segments * SEGMENT; at += 4096) {
      await s.mount.write(name, bytesOf(name, 4096), at);
    }
  })(), 5 * MINUTE_MS);
  const marked = (xattr: string, ...names: string[]): string[] =>
    names.filter((name) => s.mount.find(name).xattrs.has(xattr));
  return { s, ask, write, marked };
}

for (const from of ['a user', 'the gateway']) {
  void t.test(`a request of ${from} that cannot fit holds up no writer`, async (t) => {
    const { s, ask, write, marked } = await start({ large: 10, pinned: 7 });
    await ask(ROOT, 'pin', 'pinned');
    await s.clock.advance(10_000);
    if (from === 'a user') await ask(ALICE, 'stage', 'large');
    else s.mount.setXattr('large', FLAGS, '1');
    await s.clock.advance(20_000);
    await write('other', 4);
    t.strictSame([s.flags('large'), marked(FAILED, 'large')], ['1', []]);

    await ask(ROOT, 'unpin', 'pinned');
    await ask(ROOT, 'release', 'pinned', 'other');
    await s.clock.advance(MINUTE_MS);
    t.equal(s.flags('large'), '0', 'it is served when there is room');
  });
}

void t.test('a writer waits for the blocks of a request that is still being staged', async (t) => {
  const { s } = await slowSite({ large: 11 * SEGMENT });
  await s.setPolicy(PROGRAM + ON_DEMAND);
  Object.assign(s.cluster, { capacityBytes: 16 * SEGMENT, writersWait: true });
  await request(s, ROOT, 'large');
  TestServer.withAgent(s.effects());
  const large = s.mount.find('large');
  for (let i = 0; i < 400 && countBlocks(large, 'offline') * CHUNK > SEGMENT; i++) {
    await s.clock.advance(1000);
  }
  t.equal(s.flags('large'), '1');
  await t.resolves(s.clock.until((async () => {
    for (let at = 0; at < 8 * SEGMENT; at += CHUNK) {
      await s.mount.write('other', bytesOf('other', CHUNK), at);
    }
  })(), 5 * MINUTE_MS));

  s.mount.unlink('other');
  await s.clock.advance(30 * MINUTE_MS);
  t.strictSame([s.flags('large'), s.offline('large')], ['0', []], 'it is served afterwards');
});

void t.test('requests keep waiting while nothing can be released', async (t) => {
  const { s, ask, write } = await start({ pinned: 8, empty: 5 });
  await s.setPolicy(`${ONE.replace('[{', '[{match: kept, copies: []}, {')}${ON_DEMAND}`);
  await write('kept', 12);
  await ask(ROOT, 'pin', 'pinned');
  await s.clock.advance(10_000);
  await ask(ALICE, 'stage', 'empty');
  await s.clock.advance(4 * MINUTE_MS);
  t.strictSame([s.flags('pinned'), s.flags('empty')], ['1', '1']);
  s.mount.unlink('kept');
  await s.clock.advance(MINUTE_MS);
  t.strictSame(s.offline('pinned', 'empty'), []);
});

void t.test('two partly staged files do not block each other', async (t) => {
  const { s, ask, write } = await start({ a: 14, b: 14 });
  await s.setPolicy(`${ONE}${ON_DEMAND}release: {stay: 30s}\n`);
  await s.with(async (ctx) => {
    const stager = new StageService(ctx);
    for (const name of ['a', 'b']) {
      const needs = await stager.plan(s.mount.find(name).ino);
      if (Array.isArray(needs)) await stager.stage(needs.slice(0, 7), { purpose: 'command' });
    }
  });
  await ask(ALICE, 'stage', 'a', 'b');
  await s.clock.advance(5 * MINUTE_MS);
  t.strictSame([s.flags('a'), s.flags('b')].sort(), ['0', '1']);
  await write('other', 4);
});

for (const isInherited of [true, false]) {
  void t.test(`${isInherited ? 'a new' : "a user's"} file that outgrows root's pin loses it`, async (t) => {
    const { s, ask, write, marked } = await start();
    const names = ['r/large', 'r/log', 'r/root'];
    s.mount.mkdir('r');
    if (isInherited) await ask(ROOT, 'pin', 'r');
    await s.write(...names);
    if (!isInherited) s.mount.find('r/large').uid = ALICE.uid;
    await ask(ROOT, 'pin', ...isInherited ? ['r/root'] : names);
    await write('r/log', 1);
    await s.clock.advance(MINUTE_MS);
    await write('r/log', 2);
    await write('r/root', 7);
    await s.clock.advance(MINUTE_MS);
    t.strictSame(marked(ROOT_PIN, ...names), names, 'growth below release.high is allowed');
    await write('r/large', 5.75);
    await s.clock.advance(MINUTE_MS);
    t.strictSame(marked(ROOT_PIN, ...names), ['r/log', 'r/root']);
    await write('other', 4);
  });
}

void t.test("a file that shrinks keeps no claim to the room of root's pin", async (t) => {
  const { s, ask, write, marked } = await start();
  s.mount.mkdir('r');
  await ask(ROOT, 'pin', 'r');
  await write('a', 7.5);
  s.mount.rename('a', 'r/a');
  await s.clock.advance(MINUTE_MS);
  await s.mount.truncate('r/a', 0);
  await write('b', 7.25);
  s.mount.rename('b', 'r/b');
  await s.clock.advance(MINUTE_MS);
  await write('r/a', 7.5);
  await s.clock.advance(MINUTE_MS);
  t.strictSame(marked(ROOT_PIN, 'r/a', 'r/b'), ['r/b']);
});
