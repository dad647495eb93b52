/**
 * The promises of docs/reference/archive-purge.md. The tests search the targets for the bytes.
 * purge_identity.slow.test.ts has the cases in which the identity of a file is in doubt.
 */
import t from 'tap';
import type { Effects } from '../../host/archiver.js';
import {
  adoptArchive, forgetTarget, initArchive, readPolicy, rebuild, restore,
} from '../../host/archiver.js';
import { updateIndex } from '../../host/archiver/catalogue/index/indexer.js';
import { GAPS_MAX } from '../../host/archiver/format/container_repack.js';
import { openTarget } from '../../host/archiver/targets/open.js';
import { TargetError } from '../../host/archiver/targets/target.js';
import { nightly } from '../lib/mounted.js';
import { memoryScratch } from './catalogue/oracle.js';
import { KEYS } from './codec_rig.js';
import { LockedBucket } from './locked_bucket.js';
import {
  OTHER, SECRET, assertErased, fill, holders, purgeIn, purged, recoveryOf, restored, runAfter,
  sourceOf, staged,
} from './purge_scene.js';
import { killedAfter } from './purge_steps.js';
import { EAGER_INDEX } from './restore/archive.js';
import { tablesOn } from './restore/index_rig.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';
import { stage } from './scene_steps.js';
import { SimCluster } from './sim_cluster.js';
import { simFileSystem, simRoot, simRootOf } from './sim_tree.js';
import type { SimVolume } from './sim_volume.js';

async function afterDeletion(policy: string, isCold = false): Promise<Scene> {
  const s = await Scene.start(policy, isCold);
  await fill(s);
  s.mount.unlink('x');
  return s;
}

const ENCODED = 'targets: {near: {folder: /n, compress: true}, far: {folder: /f, identity: /id, '
  + `encrypt: [${KEYS[0].recipient}, ${KEYS[1].recipient}]}}\nrules: [{copies: [near, far]}]\n`;

for (const [form, policy] of [['plain', TWO], ['encoded', ENCODED]] as const) {
  void t.test(`only the purged file leaves ${form} targets`, async (t) => {
    const s = await Scene.start(policy + AT_ONCE);
    const atMs = await fill(s, 'deleted', 'replaced');
    for (const name of ['x', 'deleted', 'replaced']) s.mount.unlink(name);
    await s.mount.write('replaced', bytesOf('new'));
    await s.once();

    const keys = [...s.near.objects.keys()];
    t.match((await purged(s, 'x', false)).lines,
      [{ action: 'erase', path: 'x', bytes: 5000 }, { action: 'repack' }, { action: 'repack' }]);
    t.strictSame([...s.near.objects.keys()], keys, 'a plan changes nothing');

    await assertErased(t, s);
    t.match(await purged(s), { isComplete: true, lines: { length: 0 } }, 'it can be repeated');
    t.equal(await restored(s, 'x', atMs), undefined);
    await runAfter(s, 29);
    t.strictSame(await s.once(), []);
    for (const name of ['deleted', 'replaced']) {
      t.ok(await restored(s, name, atMs) === bytesOf(name).toString(), `${name} comes back`);
    }
    t.equal(await stage(s, OTHER.path), 'done');
    await runAfter(s, 2);
    await t.rejects(purged(s), /neither the catalogue/, 'the name has expired after keep');
  });

  void t.test(`a version that has left the catalogue is found on ${form} targets`, async (t) => {
    const s = await afterDeletion(policy + AT_ONCE);
    await runAfter(s, 0, 8, 31, 31);
    t.equal((await purged(s, 'x', false)).namesUntilMs, null);
    await assertErased(t, s);
    t.equal(await restored(s, OTHER.path), OTHER.bytes.toString());
  });
}

const INDEX_FAULTS: Record<string, (bytes: Buffer) => Buffer> = {
  stale: (bytes) => bytes,
  truncated: (bytes) => bytes.subarray(0, bytes.length >> 1),
  // The footer stays intact, so the table still claims its parts.
  corrupt: (bytes) => Buffer.from(bytes).fill(0, 0, 200),
};

for (const [fault, change] of Object.entries(INDEX_FAULTS)) {
  void t.test(`a ${fault} index hides no version`, async (t) => {
    const s = await Scene.start(TWO + ON_DEMAND);
    await fill(s);
    await s.with(({ effects: { random }, log, stop, catalogue }) => updateIndex(
      { random, log, stop, catalogue, now: () => Number.MAX_SAFE_INTEGER, checkOwner: async () => undefined },
      memoryScratch, false, EAGER_INDEX));
    t.not(tablesOn(s.near).length, 0, 'there is an index');

    // Only a part after the index relates the first version to the purged name.
    s.mount.rename('x', 'renamed');
    await s.once();
    await s.mount.write('renamed', Buffer.concat([SECRET, SECRET]));
    await s.once();
    s.mount.unlink('renamed');
    for (const target of [s.near, s.far]) {
      for (const [key, object] of target.objects) {
        if (tablesOn(target).includes(key)) object.bytes = change(object.bytes);
      }
    }

    await assertErased(t, s, 'renamed');
    t.equal(await restored(s, OTHER.path), OTHER.bytes.toString());
  });
}

void t.test('a name that is not ASCII is found in the catalogue and in tar headers', async (t) => {
  const name = 'résumé\n履歴';
  // The simulated volume takes one character per byte.
  const stored = Buffer.from(name).toString('latin1');
  for (const waitDays of [[], [0, 8, 31, 31]]) {
    const s = await Scene.start(ONE + ON_DEMAND);
    await s.mount.write(stored, SECRET);
    await s.mount.write(OTHER.path, OTHER.bytes);
    await s.once();
    s.mount.unlink(stored);
    await runAfter(s, ...waitDays);

    t.hasStrict((await purged(s, name, false)).lines, [{ action: 'erase', path: name }]);
    await assertErased(t, s, name);
  }
});

void t.test('an expired version under an earlier name is erased too', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await fill(s);
  s.mount.rename('x', 'later');
  await s.mount.write('later', SECRET);
  await runAfter(s, 0, 8, 31, 31);
  s.mount.unlink('later');
  await assertErased(t, s, 'later');
});

void t.test('the containers of a large file are deleted, even with keep: forever', async (t) => {
  const s = await Scene.start(`${TWO}${AT_ONCE}keep: forever\n`);
  await s.mount.write('x', bytesOf('secret', 200_000));
  await s.once();
  s.mount.unlink('x');
  await assertErased(t, s);
  t.strictSame([await s.once(), s.containers()], [[], []]);
});

void t.test('an object that a repack has replaced passes on its earlier versions', async (t) => {
  const s = await Scene.start(ONE + AT_ONCE);
  await fill(s, 'small');
  await runAfter(s, 31);
  s.mount.unlink(OTHER.path);
  await runAfter(s, 1, 1);
  t.strictSame(await holders(s), ['near', 'near']);

  s.mount.unlink('x');
  await assertErased(t, s);
  t.equal(await restored(s, OTHER.path), OTHER.bytes.toString());
  await runAfter(s, 1, 31);
  t.equal(s.containers().length, 1, 'they still expire');
  t.equal(await stage(s, 'small'), 'done');
});

void t.test('a file that was moved or linked elsewhere is kept and reported', async (t) => {
  for (const how of ['rename', 'link', 'directory'] as const) {
    const s = await Scene.start(ONE + AT_ONCE);
    s.mount.mkdir('d');
    await fill(s, 'd/f');
    const path = how === 'directory' ? 'e/f' : 'f';
    if (how === 'directory') s.mount.rename('d', 'e');
    else s.mount[how]('d/f', path);
    for (const name of ['d/f', 'd']) if (s.mount.lookup(name)) s.mount.unlink(name);

    const kept = { isComplete: false, lines: [{ action: 'keep', path }] };
    t.match(await purged(s, 'd', false), kept, how);
    t.match(await purged(s, 'd'), kept);
    s.mount.unlink(path);
    t.match(await purged(s, 'd'), kept, 'it is now the history of that name');
    t.equal(await restored(s, path), bytesOf('d/f').toString());
    t.ok((await purged(s, path)).isComplete && (await purged(s, 'd')).isComplete);
  }
});

void t.test('alternating members are erased, nightly more than a copy can have gaps', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  const numbers = Array.from({ length: nightly() ? GAPS_MAX + 50 : 3 }, (_, i) => i);
  for (const i of numbers) {
    await s.mount.write(`${i}-a`, bytesOf('secret', 8));
    await s.mount.write(`${i}-b`, bytesOf('other', 7));
  }
  await s.once();
  t.equal(s.containers().length, 1);

  s.mount.mkdir('x');
  for (const i of numbers) s.mount.rename(`${i}-a`, `x/${i}`);
  await s.once();
  for (const name of [...numbers.map((i) => `x/${i}`), 'x']) s.mount.unlink(name);
  await assertErased(t, s);
  const stored = s.containers().map((key) => s.near.objects.get(key)?.bytes.toString()).join();
  t.equal(stored.match(/<other>/g)?.length, numbers.length);
});

void t.test('a wrong path is refused', async (t) => {
  const s = await afterDeletion(ONE + AT_ONCE);
  await t.rejects(purged(s, 'typo'), /neither the catalogue/);
  await t.rejects(purged(s, OTHER.path), /still exists/);
  await t.rejects(purged(s, '/'), /root of the volume/);
  await t.rejects(purged(s, '.scoutfs-archive/gone'), /not a path/);
  t.strictSame(await holders(s), ['near']);
});

void t.test('an earlier dump and rebuild --at find the other files', async (t) => {
  const s = await Scene.start(ONE + AT_ONCE);
  const atMs = await fill(s, 'z');
  s.cluster.commitAll();
  const loaded = s.cluster.clone().mount();
  for (const name of ['x', 'z']) s.mount.unlink(name);
  await assertErased(t, s);

  const rebuilt = new SimCluster(s.clock, 2n).mount();
  await s.with(async (ctx) => {
    await using recovery = await recoveryOf(ctx, atMs);
    const volume = rebuilt.volume();
    await rebuild(recovery, volume, ctx.policyText, simRoot(volume), { drill: true });
  });
  t.equal(await staged(s, rebuilt, 'z'), bytesOf('z').toString());
  await t.rejects(s.with((ctx) => purgeIn(ctx, 'gone'), rebuilt.volume()), /drill/);

  await s.with(async (ctx) => {
    await using recovery = await recoveryOf(ctx);
    await adoptArchive(ctx, recovery, { root: simRootOf(ctx), onLoss: () => undefined });
  }, loaded.volume());
  t.equal(await staged(s, loaded, 'z'), bytesOf('z').toString());
});

void t.test('a second run finishes after a kill at any step', async (t) => {
  for (let steps = 0; ; steps += nightly() ? 1 : 9) {
    const s = await Scene.start(ONE + ON_DEMAND);
    const atMs = await fill(s, 'z');
    await s.mount.write('x', SECRET);
    await s.once();
    for (const name of ['x', 'z']) s.mount.unlink(name);
    const volume = s.mount.volume();
    const first =
      await s.clock.until(killedAfter(steps, { ...s.effects(volume), volume }, purgeIn));

    const { remains } = await purged(s);
    const isIntact = await restored(s, 'z', atMs) === bytesOf('z').toString();
    t.strictSame([remains, await holders(s), isIntact], [[], [], true], `step ${steps}`);
    if (first !== 'killed') return void t.ok(steps > 30);
  }
});

/** @returns a function that resumes the upload */
function stallUpload(s: Scene, stalledAt: string): () => void {
  let resume = (): void => undefined;
  s.near.onStep = async ({ op, key, phase }) => {
    if (op !== 'put' || !key.startsWith('c/') || phase !== stalledAt) return;
    s.near.onStep = null;
    await new Promise<void>((resolve) => { resume = resolve; });
  };
  return () => { resume(); };
}

void t.test('an upload of a killed or stalled agent does not keep the data', async (t) => {
  for (const stalledAt of ['begin', 'chunk', 'done']) {
    const s = await Scene.start(ONE + ON_DEMAND);
    await s.write('x');
    await s.once();
    await s.mount.write('x', SECRET);
    const resume = stallUpload(s, stalledAt);
    const agent = s.agent();
    await s.clock.advance(15_000);
    t.equal(s.near.onStep, null, `it stalls at ${stalledAt}`);

    s.mount.unlink('x');
    t.equal((await purged(s)).isComplete, stalledAt === 'done');
    t.strictSame([await holders(s), s.near.uploads.size], [[], 0]);
    resume();
    await s.clock.advance(5000);
    t.strictSame(await holders(s), []);
    t.ok((await purged(s)).isComplete);
    agent.kill();
  }
});

void t.test('an object that arrives after its upload was cancelled stays known', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('x');
  await s.once();
  await s.mount.write('x', SECRET);
  const resume = stallUpload(s, 'begin');
  const agent = s.agent();
  await s.clock.advance(15_000);
  s.mount.unlink('x');
  t.match((await purged(s)).remains, [{ reason: /can still arrive/, untilMs: Number }]);

  stallUpload(s, 'done');
  resume();
  await s.clock.advance(1000);
  agent.kill();
  await assertErased(t, s);
});

void t.test('an unrelated upload survives a wrong path, and fails no purge', async (t) => {
  for (const path of ['typo', 'x']) {
    const s = await afterDeletion(ONE + ON_DEMAND);
    await runAfter(s, 0, 1);
    await s.write('unrelated');
    stallUpload(s, 'chunk');
    const agent = s.agent();
    await s.clock.advance(15_000);
    if (path === 'x') {
      await assertErased(t, s);
    } else {
      await t.rejects(purged(s, path), /neither the catalogue/);
      t.equal(s.near.uploads.size, 1);
    }
    agent.kill();
  }
});

void t.test('a replacement that has become corrupt is written again', async (t) => {
  const s = await afterDeletion(ONE + AT_ONCE);
  s.near.onStep = ({ op, key }) => {
    if (op === 'delete' && key.startsWith('c/')) throw new TargetError('refused', 'near', 'denied');
  };
  await purged(s);
  s.near.onStep = null;
  s.near.corrupt(s.containers()[1] ?? '', 10_000);
  await assertErased(t, s);
  t.equal(await stage(s, OTHER.path), 'done');
});

void t.test('a version that restore --released has shared belongs to its original', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  const atMs = await fill(s);
  s.mount.unlink('x');
  await s.write('x');
  await s.once();
  const volume = s.mount.volume();
  await s.with(async (released) => {
    await using recovery = await recoveryOf(released, atMs);
    await restore(recovery, { sources: [sourceOf('x')], isList: true, to: 'tmp', overwrite: false,
      released, mount: { volume, path: '/', written: null }, fileSystem: simFileSystem(volume) });
  }, volume);
  await s.once();
  for (const name of ['tmp/x', 'tmp']) s.mount.unlink(name);
  t.match(await purged(s, 'tmp'), { isComplete: false, lines: [{ action: 'keep', path: 'x' }] });
  t.ok(await restored(s, 'x', atMs) === SECRET.toString());

  s.mount.unlink('x');
  t.match(JSON.stringify((await purged(s, 'x', false)).lines), '"erase","path":"tmp/x"');
  await assertErased(t, s);
});

void t.test('a merged container and its source both lose the data', async (t) => {
  const s = await Scene.start(ONE + AT_ONCE);
  const effects = s.effects.bind(s);
  s.effects = (volume) => ({ ...effects(volume), tuning: { mergeCount: 2 } });
  await fill(s);
  await s.write('z');
  await runAfter(s, 0, 1, 1);
  t.strictSame(await holders(s), ['near', 'near']);
  s.mount.unlink('x');
  await assertErased(t, s);
  t.equal(await restored(s, OTHER.path), OTHER.bytes.toString());
  t.equal(await staged(s, s.mount, 'z'), bytesOf('z').toString());
});

void t.test('nothing is deleted without an intact replacement', async (t) => {
  const s = await afterDeletion(ONE + AT_ONCE);
  s.near.onStep = ({ op, key }) => {
    if (op === 'delete' && key.startsWith('c/')) throw new TargetError('refused', 'near', 'denied');
  };
  t.match(await purged(s), { isComplete: false, remains: [{ target: 'near' }] });

  s.near.objects.delete(s.containers()[1] ?? '');
  s.near.onStep = ({ key }) => { s.near.corruptPuts = key.startsWith('c/'); };
  t.notOk((await purged(s)).isComplete);
  t.equal(await restored(s, OTHER.path), OTHER.bytes.toString());

  s.near.onStep = null;
  s.near.corruptPuts = false;
  await assertErased(t, s);
  t.equal(await stage(s, OTHER.path), 'done');
});

void t.test('a corrupt copy is erased once the healer has replaced it', async (t) => {
  const s = await afterDeletion(TWO + AT_ONCE);
  s.corrupt(s.far, 'other');
  t.match(await purged(s), { isComplete: false, remains: [{ target: 'far', reason: /corrupt/ }] });
  await s.once();
  await assertErased(t, s);
});

void t.test('an unreachable target is reported, and purged after its return', async (t) => {
  const s = await afterDeletion(TWO + AT_ONCE);
  s.far.failing = 'down';
  t.match(await purged(s), { isComplete: false, remains: [{ target: 'far' }] });
  t.strictSame(await holders(s), ['far']);
  s.far.failing = null;
  await assertErased(t, s);
});

void t.test('a forgotten target is reported, also after it has left the policy', async (t) => {
  const s = await afterDeletion(TWO + AT_ONCE);
  await s.setPolicy(TWO.replace('[near, far]', '[near]') + AT_ONCE, true);
  await s.with((ctx) => forgetTarget(ctx, 'far'));
  t.match((await purged(s)).remains, [{ target: 'far', reason: /does not know it/ }]);
  await s.setPolicy(ONE + AT_ONCE, true);
  t.match((await purged(s)).remains, [{ target: 'far', reason: /forgotten/ }]);
  t.strictSame(await holders(s), ['far']);
});

void t.test('cold objects and tapes are reported', async (t) => {
  const tape = TWO.replace('folder: /f', 'command: /tape, sequential: true');
  for (const [policy, reason] of [[TWO, /cold/], [tape, /tape/]] as const) {
    const s = await afterDeletion(policy + ON_DEMAND, policy === TWO);
    t.match(await purged(s), { isComplete: false, remains: [{ target: 'far', reason }] });
    await runAfter(s, 8);
    t.strictSame(await holders(s), ['far'], 'the healer does not bring it back');
  }
});

/** A bucket with versioning. */
class BucketScene extends Scene {
  readonly bucket = new LockedBucket(this.clock);

  get hasSecret(): boolean {
    return this.bucket.versions.some(({ bytes }) => bytes?.includes('<secret>'));
  }

  static async afterDeletion(settings = ''): Promise<BucketScene> {
    const s = new BucketScene(false);
    const text =
      `targets: {near: {s3: "http://127.0.0.1/bucket", keys: /keys${settings}}}\n${AT_ONCE}`;
    await s.clock.until(initArchive(s.effects(), readPolicy(Buffer.from(text), 'policy')));
    await fill(s);
    s.mount.unlink('x');
    return s;
  }

  override effects(volume?: SimVolume): Effects {
    const effects = super.effects(volume);
    return { ...effects,
      openTarget: (spec) => openTarget(spec, { ...effects, io: this.bucket.io }) };
  }
}

void t.test('a bucket with versioning keeps no version, or it is reported', async (t) => {
  const s = await BucketScene.afterDeletion();
  t.strictSame([(await purged(s)).remains, s.hasSecret], [[], false]);
  s.bucket.add('c/1.00.tar', SECRET);
  s.bucket.add('c/1.00.tar', null);
  t.match((await purged(s)).remains, [{ key: 'c/1.00.tar', reason: /noncurrent/ }]);
});

void t.test('a locked object is reported with the end of its lock, which stays', async (t) => {
  const s = await BucketScene.afterDeletion(', lock: 8d');
  const untilMs = s.bucket.versions.find(({ key }) => key.startsWith('c/'))?.untilMs;
  t.match(await purged(s), { isComplete: false, remains: [{ reason: /Object Lock/, untilMs }] });
  await runAfter(s, 9, 9);
  t.strictSame([(await purged(s)).remains, s.hasSecret], [[], false]);
});
