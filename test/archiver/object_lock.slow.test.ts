/** The promises of docs/object-lock.md, over months of simulated time. */
import t from 'tap';
import { initArchive, readPolicy } from '../../host/archiver/commands/setup.js';
import { recordOwner } from '../../host/archiver/keeper/owner_renewal.js';
import { policyWarnings } from '../../host/archiver/policy/warnings.js';
import { extendDueLocks } from '../../host/archiver/reclaim/object_lock.js';
import { STATE } from '../../host/archiver/state/keys.js';
import type { Effects } from '../../host/archiver/store/context.js';
import { openTarget } from '../../host/archiver/targets/open.js';
import { DAY_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import { isoText } from '../../host/env/calendar.js';
import { nowMs } from '../../host/observe/archive/stored.js';
import { KEYS } from './codec_rig.js';
import { HOUR_MS, fetchAll, upload } from './dump_steps.js';
import { LockedBucket } from './locked_bucket.js';
import { errorReply } from './mock_s3.js';
import { AT_ONCE, Scene, bytesOf } from './scene.js';
import { recover, stage } from './scene_steps.js';
import type { SimVolume } from './sim_volume.js';

const LOCK = 'lock: 8d';
const ENCRYPT = `encrypt: [${KEYS[0].recipient}, ${KEYS[1].recipient}], identity: /id`;
const policyOf = (settings: string): string =>
  `targets: {near: {s3: "http://127.0.0.1/bucket", keys: /keys, ${settings}}}\n${AT_ONCE}keep: 2d\n`;

class LockScene extends Scene {
  readonly bucket = new LockedBucket(this.clock);

  override effects(volume?: SimVolume): Effects {
    const effects = super.effects(volume);
    return { ...effects, tuning: { ...effects.tuning, batchFiles: 20 },
      openTarget: (spec) =>
        (spec.kind === 's3' ? openTarget(spec, { ...effects, io: this.bucket.io }) : this.far) };
  }

  async init(settings: string, ...names: string[]): Promise<this> {
    await this.clock.until(initArchive(this.effects(), readPolicy(Buffer.from(policyOf(settings)), 'p')));
    for (const name of names) {
      await this.write(name);
      await this.once();
    }
    return this;
  }

  /** Runs every four days. @returns what was left undone */
  async run(days: number): Promise<string[]> {
    const undone = [];
    for (let day = 0; day < days; day += 4) {
      await this.clock.advance(4 * DAY_MS);
      undone.push(...await this.once());
    }
    return undone;
  }

  /** The keys whose locks were set since the last call. */
  extended(): string[] {
    return this.bucket.requests.splice(0).flatMap((r) => /^PUT (.*)\?retention/.exec(r)?.[1] ?? []);
  }
}

const start = (settings: string, ...names: string[]) => new LockScene(false).init(settings, ...names);

for (const [form, settings] of [['plain', LOCK], ['encrypted', `${LOCK}, ${ENCRYPT}`]] as const) {
  t.test(`a wiped ${form} bucket loses nothing, and expiry still frees space`, async (t) => {
    const s = await start(settings, 'gone', 'kept');
    const [[, kept], parts] = [s.bucket.keys('c/'), s.bucket.keys('n/0')];
    t.strictSame(await s.run(20), []);
    await s.write('new');
    await s.once();
    await s.clock.advance(8 * DAY_MS);
    s.bucket.wipe();
    t.equal(s.bucket.keys('n/owner').length, 1);
    t.strictSame(await recover(s, async (recovery) => {
      await using snapshot = await recovery.load();
      return [snapshot.chain.gaps, await snapshot.lookup([Buffer.from('new')]) !== null];
    }), [[], true]);
    for (const name of ['kept', 'new']) {
      t.strictSame([s.offline(name), await stage(s, name)], [[name], 'done']);
      t.strictSame(await s.read(name), bytesOf(name));
    }
    for (const name of ['gone', 'new']) s.mount.unlink(name);
    t.strictSame(await s.run(40), [], 'waiting for a lock is no failure');
    t.strictSame(s.bucket.keys('c/'), [kept], 'no version or delete marker is left');
    t.strictSame(s.bucket.keys('n/0').filter((key) => parts.includes(key)), []);
    t.equal(s.bucket.requests.filter((r) => /^GET \?.*uploads.*prefix=c/.test(r)).length, 4,
      'each deletion is tried once before the lock ends');
  });
}

t.test('a repacked container frees its space', async (t) => {
  const s = await start(LOCK);
  await s.mount.write('large', bytesOf('large', 50_000));
  await s.write('small');
  await s.once();
  const [first] = s.bucket.keys('c/');
  s.mount.unlink('large');
  t.strictSame(await s.run(40), []);
  t.strictSame(s.bucket.keys('c/').map((key) => key === first), [false]);
  s.bucket.wipe();
  t.equal(await stage(s, 'small'), 'done');
});

t.test('a pass costs one request per object, and repeats only what has failed', async (t) => {
  const s = await start(LOCK, 'a', 'b', 'c', 'd', 'e');
  const needed = s.bucket.keys('').filter((key) => !key.startsWith('n/owner')).sort();
  s.bucket.add('c/1.00.tar', Buffer.from('unknown'));
  await s.clock.advance(3 * DAY_MS);
  s.extended();
  t.strictSame([await s.with(extendDueLocks), s.extended()], [[], []], 'no pass is due');
  await s.clock.advance(DAY_MS);
  s.extended();
  const denied = needed[1] ?? '';
  s.bucket.fault = (r) => (r.startsWith(`PUT ${denied}`) || /key-marker=c.*prefix=$/.test(r)
    ? errorReply(403, 'AccessDenied') : null);
  t.match(await s.with(extendDueLocks), [/AccessDenied/], 'the listing breaks off');
  s.bucket.fault = (r) => (r.startsWith(`PUT ${denied}`) ? errorReply(403, 'AccessDenied') : null);
  t.match(await s.with(extendDueLocks), [/locks of 1 object: target near: .*AccessDenied/]);
  t.strictSame(s.extended().sort(), [...needed, denied].sort());
  s.bucket.fault = () => null;
  t.strictSame([await s.with(extendDueLocks), s.extended()], [[], [denied]]);
});

t.test('objects that keep failing do not stop the extension of the others', async (t) => {
  const s = await start(LOCK, 'a');
  const [part = ''] = s.bucket.keys('n/0');
  for (let i = 0; i < 130; i++) s.bucket.add(part.replace('.gz', `.${1e7 + i}.gz`), bytesOf('x'));
  await s.clock.advance(4 * DAY_MS);
  s.extended();
  s.bucket.fault = (r) => (r.startsWith('PUT') ? errorReply(403, 'AccessDenied') : null);
  t.match(await s.with(extendDueLocks), [/AccessDenied/]);
  t.ok(s.extended().length < 130, 'a failure of all objects interrupts the pass');
  s.bucket.fault = (r) => (/^PUT .*\.1000\d{4}\.gz/.test(r) ? errorReply(403, 'AccessDenied') : null);
  t.match(await s.with(extendDueLocks), [/locks of 130 objects: .*AccessDenied/]);
  t.ok(s.extended().includes(part));
  s.bucket.fault = () => null;
  t.match(await s.with(extendDueLocks), [/locks of 30 objects/], 'these wait for the next pass');
  await s.clock.advance(4 * DAY_MS);
  t.strictSame(await s.with(extendDueLocks), []);
});

t.test('a target whose catalogue is behind keeps the locks of what expires elsewhere', async (t) => {
  const s = await start(LOCK, 'gone', 'kept');
  await s.setPolicy(`${policyOf(LOCK).replace('{near', '{far: {folder: /f}, near')}rules: [{copies: [near, far]}]`);
  await s.run(4);
  const needed = [...s.bucket.keys('c/'), s.bucket.keys('n/0').at(-1) ?? ''];
  s.bucket.fault = (r) => (/^PUT n\/0[^?]*$/.test(r) ? errorReply(403, 'AccessDenied') : null);
  s.mount.unlink('gone');
  for (let i = 0; i < 15; i++) {
    await s.mount.write(`empty${i}`, Buffer.alloc(0));
    await s.run(4);
  }
  t.equal(needed.filter((key) => s.far.objects.has(key)).length + s.containers(s.far).length, 1);
  s.bucket.wipe();
  t.strictSame(needed.filter((key) => s.bucket.keys(key).length === 0), []);
});

t.test('a replaced container is locked again when its replacement is lost', async (t) => {
  const s = await start(LOCK);
  await s.mount.write('large', bytesOf('large', 50_000));
  await s.write('small');
  await s.once();
  const [first = ''] = s.bucket.keys('c/');
  s.mount.unlink('large');
  s.bucket.requests.length = 0;
  while (!s.bucket.requests.some((r) => r.startsWith(`GET ${first}?retention`))) await s.run(4);
  s.bucket.versions = s.bucket.versions.filter(({ key }) => key === first || !key.startsWith('c/'));
  s.bucket.fault = (r) => (/^PUT c\/[^?]*$/.test(r) ? errorReply(403, 'AccessDenied') : null);
  await s.run(24);
  s.bucket.wipe();
  t.equal(await stage(s, 'small'), 'done');
});

t.test('a container is no copy if another client has written its key first', async (t) => {
  const s = await start(`${LOCK}, class: DEEP_ARCHIVE`);
  const add = s.bucket.add.bind(s.bucket);
  s.bucket.add = (key, bytes, headers) => {
    if (key.startsWith('c/')) add(key, Buffer.alloc(bytes?.length ?? 0));
    return add(key, bytes, headers);
  };
  await s.write('a');
  await s.once();
  t.strictSame(s.copied('a'), []);
  s.bucket.add = add;
  await s.run(4);
  t.strictSame(s.copied('a'), ['a']);
});

t.test('init, policy and rebuild warn of what lock does not protect', async (t) => {
  const s = new Scene(false);
  for (const [settings, expected] of [[LOCK, /^target near: .*forge catalogue parts/],
    [`${LOCK}, ${ENCRYPT}`, /^$/], [`lock: 1d, ${ENCRYPT}`, /less than a week/],
    [`${LOCK}, lock_ignore: [2026-01-01T00:00Z, 2026-01-02T00:00Z]`, /changes after 2026-01-01/],
  ] as const) {
    const warnings = await policyWarnings(readPolicy(Buffer.from(policyOf(settings)), 'p'),
      s.mount.volume(), []);
    t.match(warnings.filter((text) => /\block/.test(text)).join(), expected);
  }
});

t.test('lock is added to a target, and then changed', async (t) => {
  const s = await start('', 'a');
  for (const settings of [LOCK, 'lock: 4d, lock_mode: governance']) {
    await s.setPolicy(policyOf(settings));
    t.strictSame([await s.once(), await s.run(20)], [[], []]);
  }
  s.bucket.wipe();
  t.equal(await stage(s, 'a'), 'done');
});

t.test('the first pass after an upgrade locks what 0.4.0 has left unlocked', async (t) => {
  const s = await start(LOCK, 'a');
  for (const version of s.bucket.versions.filter(({ key }) => key.startsWith('c/'))) {
    Object.assign(version, { mode: '', untilMs: 0 });
  }
  const terms = JSON.stringify(['http://127.0.0.1/bucket', { periodMs: 8 * DAY_MS, mode: 'COMPLIANCE' }]);
  await s.with((ctx) => ctx.state.set(STATE.locks.of('near'),
    { terms, at: ctx.now(), after: null, failed: [], skipped: 0 }));

  await s.once();
  s.bucket.wipe();
  t.equal(await stage(s, 'a'), 'done');
});

t.test('without lock, a bucket with versioning stores only the dumps that are kept', async (t) => {
  const s = await start('dumps: {keep: 2}');
  for (const text of 'abcde') await upload(s, text);
  t.strictSame(await fetchAll(s), ['d', 'e']);
  t.equal(s.bucket.keys('d/').length, 2);
});

t.test('renewals of the lease do not accumulate', async (t) => {
  const s = await start(LOCK, 'a');
  for (let i = 0; i < 8; i++) {
    await s.clock.advance(5 * MINUTE_MS);
    await s.with((ctx) => recordOwner(ctx, 'shared'));
  }
  t.strictSame(s.bucket.versions.filter(({ key }) => key.startsWith('n/owner'))
    .map(({ mode }) => mode), ['COMPLIANCE', '']);
});

t.test('lock_ignore hides the catalogue objects of an intruder', async (t) => {
  const s = await start(LOCK, 'a');
  await s.clock.advance(DAY_MS);
  const atMs = nowMs(s.clock);
  s.bucket.add(s.bucket.keys('n/0')[0]?.replace('n/0', 'n/1') ?? '', Buffer.from('junk'));
  s.bucket.add(s.bucket.keys('n/owner')[0]?.replace('owner.1', 'owner.9') ?? '', Buffer.from('{}'));
  const load = () => recover(s, async (recovery) => (await recovery.load()).close());
  await t.rejects(load(), /missing or corrupt/);
  await s.setPolicy(policyOf(`${LOCK}, lock_ignore: [${isoText(atMs)}, ${isoText(atMs + DAY_MS)}]`));
  await t.resolves(load());
  await s.write('b');
  t.match((await s.once()).join(), /lock_ignore includes the present/);
  t.strictSame(await s.run(4), []);
});

t.test('init refuses a server that does not lock', async (t) => {
  for (const [request, reply, message] of [
    [/object-lock/, errorReply(404, 'ObjectLockConfigurationNotFoundError'), /needs a bucket with/],
    [/object-lock/, { status: 200, body: '<ListBucketResult/>' }, /needs a bucket with/],
    [/^GET .*retention/, errorReply(404, 'NoSuchObjectLockConfiguration'), /does not store it/],
  ] as const) {
    const s = new LockScene(false);
    s.bucket.fault = (r) => (request.test(r) ? reply : null);
    await t.rejects(s.init(LOCK), message);
  }
});

t.test('a lock that is shorter than the lease keeps an owner record', async (t) => {
  const s = await start('lock: 10s');
  s.agent();
  await s.clock.advance(MINUTE_MS);
  s.bucket.wipe();
  t.equal(s.bucket.keys('n/owner').length, 1);
});

t.test('policy refuses a change of sse that the server rejects', async (t) => {
  const s = await start(LOCK);
  s.bucket.fault = (r) => (/^PUT [^?]*$/.test(r) ? errorReply(400, 'InvalidArgument') : null);
  await t.rejects(s.setPolicy(policyOf(`${LOCK}, sse: AES256`)), /InvalidArgument.*correct sse/);
  t.notMatch(await s.with(async (ctx) => ctx.policyText), 'sse');
  s.bucket.fault = () => null;
  await s.setPolicy(policyOf(`${LOCK}, sse: AES256`));
  t.strictSame(s.bucket.keys('probe'), []);
});

t.test('dumps survive a wipe, and are deleted when their locks have ended', async (t) => {
  const settings = `${LOCK}, dumps: {keep: 1}`;
  const s = await start(settings, 'file');
  for (const text of 'abcde') await upload(s, text);
  s.bucket.wipe();
  t.strictSame(await fetchAll(s), ['a', 'b', 'c'], 'then one per day');
  const period = [2.5, 1.5].map((hours) => isoText(nowMs(s.clock) - hours * HOUR_MS));
  await s.setPolicy(policyOf(`${settings}, lock_ignore: [${period.join(', ')}]`));
  t.strictSame(await fetchAll(s), ['a', 'b']);
  await s.run(20);
  await upload(s, 'f');
  t.strictSame(await fetchAll(s), ['f']);
});

t.test('the keeper locks the parts and dumps of killed writers', async (t) => {
  const s = await start(LOCK, 'a', 'b');
  await upload(s, 'a');
  const left = s.bucket.versions.filter(({ key }) => /^(n\/0|d\/)/.test(key));
  for (const version of left) Object.assign(version, { mode: '', untilMs: 0 });

  s.bucket.fault = (r) => (/^PUT d.*retention/.test(r) ? errorReply(403, 'AccessDenied') : null);
  t.match(await s.with(extendDueLocks), [/new objects: .*s3:PutObjectRetention/]);
  await s.clock.advance(3 * HOUR_MS);
  s.bucket.fault = () => null;
  t.strictSame(await s.with(async (ctx) => [await extendDueLocks(ctx), await extendDueLocks(ctx)]),
    [[], null]);
  t.strictSame(left.filter(({ untilMs }) => untilMs < nowMs(s.clock) + 15 * DAY_MS), []);

  s.bucket.requests.length = 0;
  t.strictSame(await s.with(extendDueLocks), [], 'a new keeper checks at once');
  t.strictSame(s.bucket.requests.filter((r) => r.includes('retention')), [], 'but only new objects');
});

t.test('dumps with longer locks do not delay the expiry of later ones', async (t) => {
  const s = await start(`${LOCK}, dumps: {keep: 30}`);
  for (let i = 0; i < 26; i++) await upload(s, String(i));
  const long = s.bucket.versions.filter(({ key }) => key.startsWith('d/')).slice(0, -2);
  for (const version of long) version.untilMs += 700 * DAY_MS;
  await s.setPolicy(policyOf(`${LOCK}, dumps: {keep: 1}`));
  await s.clock.advance(17 * DAY_MS);

  s.bucket.requests.length = 0;
  await upload(s, 'new');
  t.strictSame(s.bucket.keys('d/').slice(0, -1), long.map(({ key }) => key));
  t.ok(s.bucket.requests.filter((r) => /^GET d.*retention/.test(r)).length < long.length);
});

t.test('the keeper locks no deleted or expired dump', async (t) => {
  const s = await start(`${LOCK}, dumps: {keep: 2}`);
  await upload(s, 'deleted', { checked: false });
  s.bucket.add(s.bucket.keys('d/')[0] ?? '', null);
  for (const text of ['expired', 'kept', 'latest']) await upload(s, text);
  const dumps = s.bucket.versions.filter(({ key, bytes }) => key.startsWith('d/') && bytes !== null);
  for (const version of dumps) Object.assign(version, { mode: '', untilMs: 0 });

  t.strictSame(await s.with(extendDueLocks), []);
  t.strictSame(dumps.map(({ untilMs }) => untilMs > 0), [false, false, true, true]);
});

t.test('the keeper locks objects with a key that may not read locks', async (t) => {
  const s = await start(LOCK);
  await upload(s, 'a');
  const dumps = s.bucket.versions.filter(({ key }) => key.startsWith('d/'));
  s.bucket.fault = (r) => (/^GET .*retention/.test(r) ? errorReply(403, 'AccessDenied') : null);
  for (const version of dumps) version.untilMs += MINUTE_MS;
  await s.clock.advance(2 * MINUTE_MS);
  t.strictSame(await s.with(extendDueLocks), [], 'the writer has set the lock after its upload');

  for (const version of dumps) version.untilMs += 700 * DAY_MS;
  t.match(await s.with(extendDueLocks), [/s3:GetObjectRetention/]);
});
