/** An I/O error, a lease or retention affects only its own file, is reported, and loses no data. */
import t from 'tap';
import { MINUTE_MS } from '../../host/archiver/tuning.js';
import { chargeInode } from '../../host/archiver/quota/charge.js';
import { StatusReader } from '../../host/archiver/commands/status.js';
import { errnoOf } from '../lib/server.js';
import { AT_ONCE, FLAGS, ONE, ON_DEMAND, Scene, bytesOf } from './scene.js';
import {
  archived, corruptBlock, failing, leased, release, stage, startAgent, verifyFile,
} from './scene_steps.js';

const failures = async (s: Scene): Promise<string[]> =>
  (await s.status()).failed.examples.map(({ step, path }) => `${step} ${path.toString()}`);

for (const [call, size] of [['read', 20_000], ['extents', 200_000]] as const) {
  void t.test(`a copy that gets EIO from ${call} is reported and retried`, async (t) => {
    const s = await Scene.start(ONE + AT_ONCE);
    await s.mount.write('a', bytesOf('a', size));
    await s.write('b');
    for (let run = 0; run < 2; run++) await s.once(failing(s, 'a', call, 'EIO'));
    t.strictSame([s.copied('a', 'b'), s.offline('a', 'b'), await failures(s)],
      [['b'], ['b'], ['copy a']]);
    await s.once();
    t.strictSame([s.copied('a'), await failures(s)], [['a'], []]);
  });
}

void t.test('a large file that is written during its copy gets no torn copy', async (t) => {
  const s = await Scene.start(ONE + AT_ONCE);
  await s.mount.write('a', bytesOf('a', 30_000));
  const volume = s.mount.volume();
  volume.onStep = async (op) => {
    if (op !== 'read done') return;
    volume.onStep = null;
    await s.mount.write('a', bytesOf('b', 30_000));
  };
  await s.once(volume);
  await s.once();
  t.strictSame([s.offline('a'), await stage(s, 'a')], [['a'], 'done']);
  t.ok((await s.read('a')).equals(bytesOf('b', 30_000)));
});

void t.test('a failed verification is reported until a retry succeeds', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  const volume = failing(s, 'a', 'read', 'EIO');
  t.match(await verifyFile(s, 'a', volume), { outcome: 'failed', reason: /injected EIO/ });
  t.strictSame(await failures(s), ['verify a']);
  await s.once(volume);
  t.strictSame(await failures(s), ['verify a'], 'the file is still unreadable');
  await s.once();
  t.strictSame(await failures(s), []);
});

void t.test('the retry of a failed verification finds corruption', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  await verifyFile(s, 'a', failing(s, 'a', 'read', 'EIO'));
  corruptBlock(s, 'a');
  await s.once();
  t.equal((await s.status()).conflicts.files, 1);
});

void t.test('a release that fails is refused, and only an I/O error is reported', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  for (const [errno, reason, failed] of [['ESTALE', /changed/, []], ['ETXTBSY', /executed/, []],
    ['EIO', /injected/, ['release a']]] as const) {
    t.match(await release(s, 'a', failing(s, 'a', 'release', errno)), { outcome: 'refused', reason });
    t.strictSame(await failures(s), failed);
  }
});

void t.test('data in a hole of the archived copy prevents the release', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  for (const offset of [0, 1 << 20]) await s.mount.write('a', bytesOf('a'), offset);
  await s.once();
  corruptBlock(s, 'a', 100);
  t.equal((await release(s, 'a')).outcome, 'refused');
  t.strictSame([s.offline('a'), (await s.status()).conflicts.files], [[], 1]);
});

void t.test('a pending stage request, or a write since the copy, prevents the release', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  s.mount.setXattr('a', FLAGS, '1');
  t.match(await release(s, 'a'), { outcome: 'refused', reason: /stage request/ });
  s.mount.setXattr('a', FLAGS, null);
  await s.write('a');
  t.match(await release(s, 'a'), { outcome: 'refused', reason: /no copy/ });
});

void t.test('a run waits 50 s for a lease, and the file counts as uncopied', async (t) => {
  const s = await Scene.start(ONE + AT_ONCE);
  await s.write('a', 'b');
  const volume = leased(s, 'a');
  t.match(await s.once(volume), [/lease/]);
  t.equal(Math.round(s.clock.monotonicMs() / 10_000), 5);
  t.strictSame(s.offline('a', 'b'), ['b']);
  t.match(await s.with((ctx) => new StatusReader(ctx).read(), volume),
    { uncopied: { files: 1, bytes: 5000 }, failed: { files: 0 } });
  t.match(await verifyFile(s, 'a', volume), { outcome: 'failed', reason: /lease/ });
  t.strictSame([await s.once(), s.copied('a')], [[], ['a']]);
});

void t.test('status reports the conflict of a leased file', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  corruptBlock(s, 'a');
  await verifyFile(s, 'a');
  const expected = await s.status();
  const { conflicts, failed } = await s.with((ctx) => new StatusReader(ctx).read(), leased(s, 'a'));
  t.equal(conflicts.files, 1);
  t.strictSame([conflicts, failed], [expected.conflicts, expected.failed]);
});

void t.test('a file under retention is released once the policy allows it', async (t) => {
  const s = await archived(ONE.replace('[near]', '[near], release: never') + AT_ONCE);
  s.mount.find('a').retention = true;
  await s.read('a');
  t.strictSame([await s.once(), s.offline('a')], [[], []]);
  await s.setPolicy(ONE + AT_ONCE);
  t.strictSame([await s.once(), s.offline('a')], [[], ['a']]);
});

for (const outage of [null, 'down'] as const) {
  void t.test(`a file under retention moves to a rule whose target is ${outage ?? 'up'}`,
    async (t) => {
      const s = await Scene.start(ONE.replace('[{', '[{match: "tmp/", copies: []}, {') + ON_DEMAND);
      s.mount.mkdir('tmp');
      await s.write('tmp/a');
      s.mount.find('tmp/a').retention = true;
      await s.once();
      s.mount.rename('tmp', 'kept');
      s.near.failing = outage;
      await s.once();
      t.equal((await s.status()).uncopied.files, outage === null ? 0 : 1);
      s.near.failing = null;
      await s.once();
      t.strictSame([s.copied('kept/a'), await failures(s)], [['kept/a'], []]);
    });
}

void t.test('an unreadable inode does not keep writers from getting space', async (t) => {
  const s = await Scene.start(ONE);
  Object.assign(s.cluster, { capacityBytes: 256 << 10, writersWait: true });
  await s.write('bad');
  startAgent(s, failing(s, 'bad', 'stat', 'EIO'));
  await s.clock.advance(2000);
  for (let nr = 0; nr < 8; nr++) {
    await s.clock.until(s.mount.write(`f${nr}`, bytesOf('f', 48 << 10)), MINUTE_MS);
  }
  t.strictSame(s.offline('bad', 'f0'), ['f0']);
});

void t.test('an inode that cannot be charged to its quota is reported', async (t) => {
  const s = await Scene.start('quotas: on');
  await s.write('a');
  s.mount.find('a').uid = 1000;
  let isBroken = true;
  const volume = failing(s, 'a', 'stat', 'EIO', () => isBroken);
  t.match(await s.once(volume), [/not charged/]);
  startAgent(s, volume);
  const errorsAfter = async (ms: number): Promise<string[]> => {
    await s.clock.advance(ms);
    return (await s.status()).agents.flatMap(({ errors }) => Object.values(errors));
  };
  t.match(await errorsAfter(90_000), [new RegExp(`inode ${s.mount.find('a').ino} .*injected`)]);
  isBroken = false;
  t.strictSame(await errorsAfter(30_000), []);
});

void t.test('a file with a blocked reader is charged when the wait ends', async (t) => {
  const s = await archived(`${ONE}${AT_ONCE}quotas: on`);
  const node = s.mount.find('a');
  node.uid = 1000;
  const reading = s.mount.read('a');
  t.equal(await errnoOf(chargeInode(s.mount.volume(), node.ino)), 'EAGAIN');
  await stage(s, 'a');
  await reading;
  t.ok(await chargeInode(s.mount.volume(), node.ino));
});
