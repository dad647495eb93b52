/** Pins, releases and stage requests of users, against running agents on a simulated cluster. */
import t from 'tap';
import { reviewPins } from '../../../host/archiver/agent/pin_pass.js';
import { FileCommands } from '../../../host/archiver/commands/file_commands.js';
import type { BatchReply } from '../../../host/archiver/commands/user_files.js';
import { UserFiles } from '../../../host/archiver/commands/user_files.js';
import { parsePolicy } from '../../../host/archiver/policy/parser.js';
import { usersOf } from '../../../host/archiver/policy/users.js';
import { PIN_REVOKED, pinName } from '../../../host/archiver/state/file_pins.js';
import { requestName } from '../../../host/archiver/state/stage_requests.js';
import { ON_STATE } from '../../../host/archiver/state/xattrs.js';
import { HOUR_MS, MINUTE_MS } from '../../../host/archiver/tuning.js';
import type { Peer } from '../../../host/env/os/agent_socket.js';
import { encodeJson, nowMs } from '../../../host/observe/archive/stored.js';
import { errnoError } from '../../../host/observe/errors.js';
import { ONE, Scene, bytesOf } from '../scene.js';
import { SimVolume } from '../sim_volume.js';
import { ALICE, BOB, ROOT, STAFF, TestServer } from './in_process.js';

/** Each file has 8 KiB of blocks. */
const policyOf = (users: string, release = 'idle: 20s'): string =>
  `${ONE}after: 0s\nrelease: {${release}}\nusers: ${users}\n`;

class Site {
  readonly server: TestServer;

  private constructor(readonly s: Scene) {
    this.server = TestServer.withAgent(s.effects());
  }

  /** Names that begin with `a` are Alice's, and the others Bob's. */
  static async start(policy: string, ...names: string[]): Promise<Site> {
    const s = await Scene.start(policy);
    await s.write(...names);
    for (const name of names) {
      const { uid, gid } = name.startsWith('a') ? ALICE : BOB;
      Object.assign(s.mount.find(name), { uid, gid, mode: 0o100600 });
    }
    return new Site(s);
  }

  async send(peer: Peer, kind: string, names: string[], rest = {}, server = this.server):
  Promise<BatchReply> {
    const inos = names.map((name) => this.s.mount.lookup(name)?.ino ?? 999_999n);
    return (await server.replies(peer, { kind, inos, ...rest }))[0] as unknown as BatchReply;
  }

  ask(...args: Parameters<Site['send']>): Promise<BatchReply> {
    return this.s.clock.until(this.send(...args), 10 * MINUTE_MS);
  }

  /** Those of the files that are online once the agents have done their work. */
  async online(...names: string[]): Promise<string[]> {
    await this.s.clock.advance(2 * MINUTE_MS);
    return names.filter((name) => this.s.offline(name).length === 0);
  }
}

void t.test('the users section', (t) => {
  const parse = (text: string): unknown => usersOf(parsePolicy(Buffer.from(ONE + text), 'p'));
  t.strictSame(parse('users: on'), parse(''));
  t.equal(parse('users: Off'), null);
  t.strictSame(parse('users: {pin_limit: 1.5 GiB, pin_total: 20 %, pin_files: 10_000, pin_for: 2h, '
    + 'queue_files: 0, restore: no}'), { pinLimit: { bytes: 1.5 * 2 ** 30 }, pinFiles: 10_000,
    pinTotal: { fraction: 0.2 }, pinMs: 2 * HOUR_MS, queueFiles: 0, restore: false });
  for (const bad of ['pin_limit: 10', 'pin_total: 101%', 'pin_files: -1', 'pin_for: 0', 'pin_lim: 1G']) {
    t.throws(() => parse(`users: {${bad}}`), { code: 'BAD_POLICY', message: /pin_/ }, bad);
  }
  t.end();
});

void t.test('a pin stages a file, and holds until unpin, expiry or chown', async (t) => {
  const names = ['a1', 'a2', 'a3', 'a4', 'a5'];
  const site = await Site.start(policyOf('on'), ...names);
  const { s } = site;
  t.strictSame(await site.online(...names), []);
  await site.ask(ALICE, 'pin', ['a1', 'a2', 'a4', 'a5']);
  await site.ask(ALICE, 'pin', ['a3'], { forMs: 2.5 * MINUTE_MS });
  await site.ask(ROOT, 'pin', ['a4']);
  t.strictSame(await site.online(...names), names);
  t.match(await site.ask(ROOT, 'release', ['a1']), { results: [{ reason: /pinned by its owner/ }] });
  t.match(await site.ask(ALICE, 'unpin', ['a1', 'a4']),
    { results: [{ bytes: 5000 }, { reason: /only root/ }] });
  await site.ask(ROOT, 'unpin', ['a5']);
  s.mount.dirty(s.mount.find('a2').ino).uid = BOB.uid;
  t.strictSame(await site.online(...names), ['a4']);
  t.strictSame(await s.read('a1'), bytesOf('a1'));

  s.mount.volume().releaseRange(s.mount.find('a4'), 0, 8192);
  t.strictSame(s.offline('a4'), ['a4']);
  t.strictSame(await site.online('a4'), ['a4'], 'a file that was released by ioctl comes back');
});

void t.test('new files in a pinned directory', async (t) => {
  const site = await Site.start(policyOf('{pin_limit: 32K}'), 'a1', 'a2', 'a3', 'a4', 'a5', 'b1');
  const { mount } = site.s;
  const create = async (name: string): Promise<void> => {
    await mount.write(name, bytesOf(name));
    mount.find(name).uid = ALICE.uid;
  };
  Object.assign(mount.mkdir('p'), { gid: STAFF, mode: 0o040770 });
  mount.mkdir('moved').uid = ALICE.uid;
  for (const name of ['p/a1', 'p/a2', 'moved/a3']) mount.rename(name.slice(-2), name);
  await site.online();
  await site.ask(ALICE, 'pin', ['p', 'p/a1', 'p/a2'], { forMs: 9 * MINUTE_MS });
  await site.ask(ALICE, 'unpin', ['p/a2']);
  await site.ask(BOB, 'unpin', ['p']);
  for (const name of ['p/new', 'p/saved']) await create(name);
  mount.rename('p/saved', 'p/a1');
  for (const name of ['moved', 'b1']) mount.rename(name, `p/${name}`);
  const pinned = ['p/a1', 'p/new', 'p/moved/a3'];
  t.strictSame(await site.online(...pinned, 'p/a2', 'p/b1'), pinned);

  for (const name of ['a4', 'a5']) mount.rename(name, `p/moved/${name}`);
  const last = ['p/moved/a4', 'p/moved/a5'];
  t.equal((await site.online(...last)).length, 1, 'the limit applies');
  await site.ask(ROOT, 'unpin', ['p/moved', ...last]);
  await create('p/moved/later');
  t.strictSame(await site.online(...pinned, 'p/moved/later'), pinned, 'an unpinned subdirectory');
  await site.s.clock.advance(3 * MINUTE_MS);
  t.strictSame(await site.online(...pinned), [], 'they expire with the directory');
});

void t.test('a pinned entry that moves into a pinned directory gets the later expiry', async (t) => {
  const site = await Site.start(policyOf('{pin_limit: 24K}'), 'a1', 'a2', 'a3');
  const { mount, clock } = site.s;
  for (const name of ['p', 'sub']) mount.mkdir(name).uid = ALICE.uid;
  mount.rename('a2', 'sub/a2');
  await site.ask(ALICE, 'pin', ['p'], { forMs: 5 * MINUTE_MS });
  await site.ask(ALICE, 'pin', ['a1', 'sub', 'sub/a2'], { forMs: 2 * MINUTE_MS });
  await site.ask(ALICE, 'pin', ['a3']);
  for (const name of ['a1', 'sub', 'a3']) mount.rename(name, `p/${name}`);
  const names = ['p/a1', 'p/sub/a2', 'p/a3'];
  for (const expected of [names, ['p/a3']]) {
    await clock.advance(2 * MINUTE_MS);
    t.strictSame(await site.online(...names), expected);
  }
});

void t.test("new files take no other user's pins, and do not fill the device", async (t) => {
  const site = await Site.start(policyOf('{pin_total: 16K}'), 'a1', 'b1', 'b2');
  const { mount, cluster } = site.s;
  cluster.capacityBytes = 1 << 20;
  mount.mkdir('p').uid = ALICE.uid;
  mount.mkdir('r');
  await site.ask(BOB, 'pin', ['b1', 'b2']);
  await site.ask(ALICE, 'pin', ['p']);
  await site.ask(ROOT, 'pin', ['r']);
  mount.rename('a1', 'p/a1');
  for (const name of ['r/1', 'r/2']) await mount.write(name, bytesOf(name, 450_000));
  t.strictSame(await site.online('p/a1', 'b1', 'b2'), ['b1', 'b2']);
  t.equal((await site.online('r/1', 'r/2')).length, 1);
});

void t.test('an unpin during the review leaves no inherited pin', async (t) => {
  const s = await Scene.start(policyOf('on'));
  await s.with(async (ctx) => {
    const dir = new UserFiles(ctx, ROOT, ctx.stop, [s.mount.mkdir('p').ino]);
    await dir.pin({ forMs: null });
    await s.mount.write('p/new', bytesOf('new'));
    if (!(ctx.volume instanceof SimVolume)) throw new Error('the volume is not simulated');
    ctx.volume.onStep = async (op) => { if (op === 'readdir') await dir.unpin(); };
    await reviewPins(ctx);
  });
  t.strictSame(['p', 'p/new'].flatMap((name) => [...s.mount.find(name).xattrs.keys()]), []);
});

void t.test("another user's file is like a missing one, and does not change", async (t) => {
  const site = await Site.start(policyOf('on', ''), 'b1', 'b2', 'b3');
  const { s } = site;
  await site.online();
  t.strictSame(await site.ask(BOB, 'release', ['b1']), { results: [{ bytes: 8192 }] });
  await site.ask(BOB, 'pin', ['b2']);
  const state = (): unknown => ['b1', 'b2', 'b3'].map((name) => [...s.mount.find(name).xattrs]);
  const before = state();
  for (const kind of ['pin', 'unpin', 'release', 'stage']) {
    const { results } = await site.ask(ALICE, kind,
      ['missing', 'b1', 'b2', 'b3', '.', '.scoutfs-archive/state'], { uid: BOB.uid });
    t.match(results[0], { reason: /or it was deleted/ });
    t.strictSame(results, Array(6).fill(results[0]), kind);
  }
  t.strictSame(await site.online('b1', 'b2', 'b3'), ['b2', 'b3']);
  t.strictSame(state(), before);

  const { ino } = s.mount.mkdir('top');
  s.mount.mkdir('top/sub');
  s.mount.rename('b1', 'top/sub/b1');
  Object.assign(s.mount.find('top/sub/b1'), { gid: STAFF, mode: 0o100640 });
  s.mount.dirty(ino).mode = 0o040744;
  t.match(await site.ask(ALICE, 'stage', ['top/sub/b1']), { results: [{ reason: /cannot read/ }] });
  s.mount.dirty(ino).mode = 0o040711;
  t.strictSame(await site.ask(ALICE, 'stage', ['top/sub/b1']), { results: [{ bytes: 5000 }] });
  t.strictSame(await site.online('top/sub/b1'), ['top/sub/b1']);
});

void t.test('the limit with links, deletion, growth and a new policy', async (t) => {
  const site = await Site.start(policyOf('{pin_limit: 24K}'), 'a1', 'a2', 'a3', 'a4', 'b1');
  const { s } = site;
  t.match(await site.ask(ALICE, 'pin', ['a1', 'a2', 'a3', 'a4']), { refusal: /limit of 24/ });
  t.match(await site.ask(ALICE, 'pins', []), { files: 0 });
  s.mount.link('a1', 'link');
  for (const names of [['a1', 'link'], ['a2', 'a3'], ['a1']]) {
    t.equal((await site.ask(ALICE, 'pin', names)).refusal, undefined);
  }
  t.match(await site.ask(ALICE, 'pin', ['a4']), { refusal: /limit of 24/ });
  await site.ask(BOB, 'pin', ['b1']);
  s.mount.unlink('a3');
  await s.clock.advance(1000);
  await site.ask(ALICE, 'pin', ['a4']);
  const names = ['a1', 'a2', 'a4', 'b1'];
  for (const name of ['a1', 'b1']) await s.mount.write(name, bytesOf(name, 20_000));
  t.strictSame(await site.online(...names), ['a2', 'a4', 'b1'], 'only growth beyond the limit');
  await s.setPolicy(policyOf('{pin_files: 1}'));
  t.strictSame(await site.online(...names), ['a2', 'b1'], 'the newest pin goes first');
  await s.setPolicy(policyOf('off'));
  t.strictSame(await site.online(...names), []);
});

void t.test('two hosts share the limit, also after a crash', async (t) => {
  const names = ['a1', 'a2', 'a3', 'a4', 'a5', 'a6'];
  const site = await Site.start(policyOf('{pin_limit: 24K}'), ...names);
  const { s } = site;
  const other = TestServer.withAgent(s.effects(s.cluster.mount().volume()));
  await site.online();
  const lock = `${ON_STATE.usageLock.xattr}${ALICE.uid}`;
  await s.with((ctx) => ctx.state.file.setXattr(lock, encodeJson({ holder: 'dead' })));
  t.equal((await site.ask(ALICE, 'pin', ['a1'])).refusal, undefined);
  const replies = await s.clock.until(Promise.all(names.map((name, i) =>
    site.send(ALICE, 'pin', [name], {}, i % 2 === 0 ? other : site.server))));
  const granted = names.filter((_, i) => replies[i]?.refusal === undefined);
  t.equal(granted.length, 3);
  t.strictSame(await site.online(...names), granted);
});

void t.test('the total of all users', async (t) => {
  const names = ['a1', 'a2', 'a3', 'b1', 'b2'];
  const site = await Site.start(policyOf('{pin_total: 32K}'), ...names);
  await site.ask(BOB, 'pin', ['b1']);
  await site.ask(ALICE, 'pin', ['a1', 'a2', 'a3']);
  t.match(await site.ask(BOB, 'pin', ['b2']), { refusal: /all users would exceed 32/ });
  await site.s.mount.write('b1', bytesOf('b1', 9000));
  t.strictSame(await site.online(...names), ['a1', 'a2', 'a3'], "growth costs no other user's pin");
  await site.s.setPolicy(policyOf('{pin_total: 8K}'));
  t.equal((await site.online(...names)).length, 1);
});

void t.test('pin_for, and an agent of an earlier release', async (t) => {
  const site = await Site.start(policyOf('{pin_for: 150s}'), 'a1');
  await t.rejects(site.ask(ALICE, 'pin', ['a1'], { forMs: HOUR_MS }), /limits pins to/);
  await t.rejects(site.ask(ALICE, 'pin', ['a1'], { planned: { files: -1 } }), /malformed/);
  await site.ask(ALICE, 'pin', ['a1']);
  t.strictSame([await site.online('a1'), await site.online('a1')], [['a1'], []]);
  site.s.mount.setXattr('.scoutfs-archive/agents', 'scoutfs.hide.arc.agent.z',
    encodeJson({ id: 'z', host: 'old', pid: 7, at: nowMs(site.s.clock) }));
  await t.rejects(site.ask(ALICE, 'pin', ['a1']), /agent on old .* older than release 0.7.0/);
});

void t.test('pending stage requests are bounded for each user', async (t) => {
  const names = ['a1', 'a2', 'a3', 'b1'];
  const site = await Site.start(policyOf('{queue_files: 2}', ''), ...names);
  await site.online();
  await site.ask(ROOT, 'release', names);
  t.match(await site.ask(ALICE, 'stage', ['a1', 'a2', 'a3']), { refusal: /2 pending stage/ });
  t.match(await site.ask(ALICE, 'pin', ['a3']), { refusal: /2 pending stage/ });
  await site.ask(BOB, 'stage', ['b1']);
  t.strictSame(await site.online(...names), ['a1', 'a2', 'b1']);
  t.strictSame(await site.ask(ALICE, 'stage', ['a2', 'a3']), { results: [{}, { bytes: 5000 }] });
});

void t.test('a pin stops a release that has begun', async (t) => {
  const site = await Site.start(policyOf('on', ''), 'a1');
  const { s } = site;
  await s.mount.write('a1', bytesOf('a1', 30_000));
  await s.clock.advance(11 * MINUTE_MS);
  s.near.onStep = async ({ key }) => {
    if (key.startsWith('c/')) await site.send(ALICE, 'pin', ['a1']);
  };
  await s.with((ctx) => FileCommands.run(ctx, (commands) =>
    commands.release([s.mount.find('a1')], (_, result) => { t.match(result, { reason: /pinned/ }); })));
  t.strictSame(s.offline('a1'), []);
});

void t.test('on a full device, pins stay and a writer gets ENOSPC', async (t) => {
  const site = await Site.start(policyOf('{pin_limit: 50%}', ''), 'a1', 'a2');
  const { s } = site;
  Object.assign(s.cluster, { capacityBytes: 1 << 20, writersWait: true });
  for (const name of ['a1', 'a2']) await s.mount.write(name, bytesOf(name, 400_000));
  await site.ask(ALICE, 'pin', ['a1']);
  await site.online();
  let written = 0;
  await t.rejects(s.clock.until((async () => {
    for (; written < 800_000; written += 4096) await s.mount.write('new', bytesOf('n', 4096), written);
  })(), 2 * MINUTE_MS), { code: 'ENOSPC' });
  t.ok(written > 500_000);
  t.strictSame(s.offline('a1', 'a2'), ['a2']);
});

void t.test('requests for pinned and already requested files open no inode', async (t) => {
  const s = await Scene.start(policyOf('on'));
  await s.write('f');
  await s.clock.advance(MINUTE_MS);
  await s.once();
  const node = Object.assign(s.mount.find('f'), { uid: ALICE.uid, mode: 0o100644 });
  const volume = s.mount.volume();
  const requesters = (): string[] =>
    [...node.xattrs.keys()].flatMap((name) => /\.request\.(\d+)$/.exec(name)?.[1] ?? []).sort();

  await s.with(async (ctx) => {
    await new UserFiles(ctx, ALICE, ctx.stop, [node.ino]).pin({ forMs: null });
    volume.releaseRange(node, 0, 8192);
    s.mount.setXattr('f', requestName(BOB.uid), encodeJson({ since: 0 }));
    await volume.sync();

    const open = volume.open.bind(volume);
    let opens = 0;
    volume.open = (ino) => {
      if (ino === node.ino) opens++;
      return open(ino);
    };
    await reviewPins(ctx);
    t.strictSame([s.flags('f'), requesters()], ['1', [String(ALICE.uid)]], 'an old xattr goes');
    await new UserFiles(ctx, BOB, ctx.stop, [node.ino]).requestStage();
    await new UserFiles(ctx, ALICE, ctx.stop, [node.ino]).pin({ forMs: null });
    t.strictSame(requesters(), [ALICE.uid, BOB.uid].map(String).sort());
    t.equal(opens, 0);
  }, volume);
});

void t.test('an error leaves no inherited pin beside the mark of a revoked one', async (t) => {
  const s = await Scene.start(policyOf('on'));
  const volume = s.mount.volume();
  volume.batch = null;
  const isMarked = (): boolean => s.mount.find('p/new').xattrs.has(PIN_REVOKED);
  const isPinned = (): boolean => s.mount.find('p/new').xattrs.has(pinName(0));

  await s.with(async (ctx) => {
    await new UserFiles(ctx, ROOT, ctx.stop, [s.mount.mkdir('p').ino]).pin({ forMs: null });
    await s.mount.write('p/new', bytesOf('new'));
    s.mount.setXattr('p/new', PIN_REVOKED, encodeJson({}));
    volume.onStep = (op) => (op === `removexattr ${PIN_REVOKED}`
      ? Promise.reject(errnoError('ENOSPC')) : Promise.resolve());
    await t.rejects(reviewPins(ctx), { code: 'ENOSPC' });

    volume.onStep = () => Promise.resolve();
    await reviewPins(ctx);
  }, volume);
  t.strictSame([isPinned(), isMarked()], [true, false]);
});
