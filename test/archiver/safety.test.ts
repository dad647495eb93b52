/**
 * The basic safety rules of copying, release, staging and deletion, each in the smallest scene
 * that shows it. The simulation checks the same rules under random faults.
 */
import t from 'tap';
import { copyNow } from '../../host/archiver/copy/copy_now.js';
import { adoptArchive } from '../../host/archiver/recovery/adopt.js';
import { DAY_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import { Context } from '../../host/archiver/store/context.js';
import { KEYS } from './codec_rig.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';
import { archived, corruptBlock, firstLedger, recover, release, runDays, stage, verifyFile }
  from './scene_steps.js';
import { simRootOf } from './sim_tree.js';

const KEEP = 'keep: 3d\n';

function hasCopy(s: Scene, name: string, target = s.near): boolean {
  return [...target.objects.values()].some(({ bytes }) => bytes.includes(bytesOf(name)));
}

void t.test('an upload is no copy if the target stores other bytes', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  s.near.onStep = ({ op, key, phase }) => {
    if (op === 'put' && phase === 'done' && key.startsWith('c/')) s.corrupt(s.near, 'a');
  };
  await s.write('a');
  await s.once();
  t.strictSame(s.copied('a'), []);

  s.near.onStep = null;
  await s.once();
  t.strictSame(s.copied('a'), ['a']);
});

void t.test('a crash during an upload leaves no object without a ledger', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('a');
  s.cluster.commitAll();

  const volume = s.cluster.mount().volume();
  s.near.onStep = ({ op, key, phase }) => {
    if (op !== 'put' || phase !== 'done' || !key.startsWith('c/')) return;
    volume.kill();
    volume.mount.crash();
  };
  void Context.open(s.effects(volume)).then((ctx) => copyNow(ctx, [s.mount.find('a').ino]));
  await s.clock.advance(MINUTE_MS);
  t.equal(s.containers().length, 1);
  t.ok(s.mount.lookup(firstLedger(s)), 'its ledger exists');
});

void t.test('a copy that replaces a lost one gets a new key', async (t) => {
  const s = await archived(TWO + ON_DEMAND);
  for (const key of s.containers()) s.near.objects.delete(key);
  await s.clock.advance(91 * DAY_MS);
  await runDays(s, 2);
  t.strictSame(s.near.overwritten, [], 'no key is written twice');
  t.ok(hasCopy(s, 'a'));
});

void t.test('an agent that finishes second keeps the record of the first', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('a');
  s.cluster.commitAll();
  const { ino, dataVersion } = s.mount.find('a');
  const name = `scoutfs.hide.arc.${dataVersion}`;

  const late = s.mount.volume();
  late.batch = null;
  let first: Buffer | undefined;
  late.onStep = async (op) => {
    if (op !== `setxattr ${name}`) return;
    await using ctx = await Context.open(s.effects());
    await copyNow(ctx, [ino]);
    first = s.mount.find('a').xattrs.get(name);
  };
  await s.with((ctx) => copyNow(ctx, [ino]), late);
  t.equal(s.containers().length, 2);
  t.ok(first);
  t.strictSame(s.mount.find('a').xattrs.get(name), first);
});

void t.test('a new target gets only its own members of a container', async (t) => {
  const s = await Scene.start(ONE + AT_ONCE);
  await s.write('a', 'b');
  await s.once();
  t.equal(s.containers().length, 1);

  await s.setPolicy(TWO.replace('rules: [', 'rules: [{match: b, copies: []}, ') + AT_ONCE, true);
  await s.once();
  t.strictSame([hasCopy(s, 'a', s.far), hasCopy(s, 'b', s.far)], [true, false]);
});

void t.test('each recipient can decrypt a container alone', async (t) => {
  const [node, offline] = KEYS;
  const settings = `folder: /n, encrypt: [${node.recipient}, ${offline.recipient}], identity: /id`;
  for (const { identity } of [node, offline]) {
    const s = await archived(`targets: {near: {${settings}}}\n${AT_ONCE}`);
    s.secrets.set('/id', identity);
    t.strictSame([s.offline('a'), await stage(s, 'a'), s.offline('a')], [['a'], 'done', []]);
  }
});

void t.test('an encrypted target shows no name or contents', async (t) => {
  const settings = `folder: /n, encrypt: [${KEYS[0].recipient}], recipients: 1, identity: /id`;
  const s = await Scene.start(`targets: {near: {${settings}}}\n${ON_DEMAND}`);
  await s.write('confidential');
  await s.once();

  for (const prefix of ['c/', 'n/0']) {
    const objects = [...s.near.objects].filter(([key]) => key.startsWith(prefix));
    t.ok(objects.length > 0);
    for (const [key, { bytes }] of objects) {
      t.match(bytes.toString('latin1', 0, 22), 'age-encryption.org/v1\n', `${key} is an age file`);
      t.notOk(bytes.includes('confidential'));
    }
  }
});

void t.test('a file that differs from its copy is not released', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  corruptBlock(s, 'a');
  await release(s, 'a');
  t.strictSame(s.offline('a'), []);
  t.equal((await s.status()).conflicts.files, 1);
});

void t.test('a file is released only when every target of its rule has a copy', async (t) => {
  const s = await Scene.start(TWO + ON_DEMAND);
  // The catalogue still fits, so only the missing copy prevents the release.
  s.far.capacityBytes = s.far.usedBytes + 30_000;
  await s.mount.write('a', bytesOf('a', 50_000));
  await s.once();
  await s.with((ctx) => ctx.catalogue.write({ drain: true }));
  await release(s, 'a');
  t.strictSame([s.copied('a'), s.offline('a')], [['a'], []]);

  s.far.capacityBytes = Infinity;
  await s.once();
  await release(s, 'a');
  t.strictSame(s.offline('a'), ['a']);
});

void t.test('a file is released only when it is in the catalogue on every target', async (t) => {
  const s = await archived(TWO + ON_DEMAND);
  s.mount.rename('a', 'b');
  s.far.capacityBytes = 0;
  await s.once();
  await release(s, 'b');
  t.strictSame(s.offline('b'), []);

  s.far.capacityBytes = Infinity;
  await s.once();
  await release(s, 'b');
  t.strictSame(s.offline('b'), ['b']);
});

void t.test('release and stage change no xattr and no ctime', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  const attributes = (): unknown => {
    const { ctimeNs, xattrs } = s.mount.find('a');
    return { ctimeNs, xattrs: [...xattrs] };
  };
  const before = attributes();

  await s.clock.advance(MINUTE_MS);
  const { outcome } = await release(s, 'a');
  t.strictSame(attributes(), before);
  t.strictSame([outcome, await stage(s, 'a')], ['released', 'done']);
  t.strictSame(attributes(), before);
});

for (const [what, size] of Object.entries({ small: 5000, large: 60_000 })) {
  void t.test(`a reader never gets the corrupt copy of a ${what} file`, async (t) => {
    const s = await archived(TWO + AT_ONCE, size);
    t.strictSame(s.offline('a'), ['a']);
    s.corrupt(s.near, 'a');
    s.agent();
    t.ok((await s.read('a')).equals(bytesOf('a', size)));
  });
}

void t.test('a reader waits for the end of an outage', async (t) => {
  const s = await archived(ONE + AT_ONCE);
  s.near.failing = 'down';
  s.clock.after(20_000, () => { s.near.failing = null; });
  s.agent();
  t.strictSame(await s.read('a').catch(String), bytesOf('a'));
  t.equal(s.near.failing, null);
});

void t.test('adopt names a released file whose copy is gone', async (t) => {
  const s = await archived(ONE + AT_ONCE);
  for (const key of s.containers()) s.near.objects.delete(key);
  const lost: bigint[] = [];
  await recover(s, (recovery, ctx) =>
    adoptArchive(ctx, recovery,
      { root: simRootOf(ctx), onLoss: (ino) => { lost.push(ino); } }));
  t.strictSame(lost, [s.mount.find('a').ino]);
});

void t.test('the copy of a deleted file stays for keep', async (t) => {
  const s = await archived(ONE + ON_DEMAND + KEEP);
  s.mount.unlink('a');
  await s.once();
  await runDays(s, 2);
  t.ok(hasCopy(s, 'a'), 'after two days');

  await runDays(s, 6);
  t.notOk(hasCopy(s, 'a'), 'after eight days');
});

void t.test('the good copy of a file that is corrupt on disk outlives keep', async (t) => {
  const s = await archived(ONE + ON_DEMAND + KEEP);
  corruptBlock(s, 'a');
  await verifyFile(s, 'a');
  await runDays(s, 8);
  t.ok(hasCopy(s, 'a'));
  t.equal((await s.status()).conflicts.files, 1);
});

void t.test('an object that no ledger names is reported, and never deleted', async (t) => {
  const key = 'c/1000.abcd.tar';
  const s = await Scene.start(ONE + ON_DEMAND + KEEP);
  s.near.objects.set(key, { bytes: Buffer.from('foreign'), state: 'warm' });
  await s.write('a');
  await runDays(s, 8);
  t.ok(s.near.objects.has(key));
  t.equal((await s.status()).targets[0]?.unknownObjects, 1);
});
