/** Replacing a target hides no corruption, and strands no file that has lost its xattrs. */
import t from 'tap';
import { forgetTarget } from '../../host/archiver/commands/setup.js';
import { TargetError } from '../../host/archiver/targets/target.js';
import { restoreIn } from './restore/site.js';
import { AT_ONCE, ONE, ON_DEMAND, TWO, bytesOf } from './scene.js';
import type { Scene } from './scene.js';
import { adopt, archived, corruptBlock, failing, leased, stage, verifyFile }
  from './scene_steps.js';
import { History, dataOf } from './sim/history.js';

const rule = (copies: string): string => TWO.replace('[near, far]', `[${copies}]`);
const forget = (s: Scene, volume = s.mount.volume()): Promise<number> =>
  s.with((ctx) => forgetTarget(ctx, 'far', { confirm: true }), volume);

function loseXattrs(s: Scene, pattern: RegExp): Promise<void> {
  return s.with(async ({ volume }) => {
    await using file = await volume.openPath('a');
    for (const name of await file?.hiddenXattrNames() ?? []) {
      if (pattern.test(name)) await file?.removeXattr(name);
    }
  });
}

async function releasedOn(copies: string): Promise<Scene> {
  const s = await archived(rule(copies) + AT_ONCE);
  await s.setPolicy(rule('near') + ON_DEMAND);
  return s;
}

for (const [what, pattern] of Object.entries({ xattrs: /\.arc\./, references: /\.totl\./ })) {
  void t.test(`the last copy of a released file without ${what} stays`, async (t) => {
    const s = await releasedOn('far');
    await loseXattrs(s, pattern);
    await t.rejects(forget(s), /last copy of 1 released/);
    t.equal(await stage(s, 'a'), 'done');
    t.ok((await s.read('a')).equals(bytesOf('a')));
  });
}

void t.test('so does that of a file whose loss has not moved it in the index', async (t) => {
  const s = await archived(rule('far') + AT_ONCE);
  await s.once();
  await s.setPolicy(rule('near') + ON_DEMAND);
  s.cluster.commitAll();
  const { xattrs } = s.mount.find('a');
  for (const name of [...xattrs.keys()]) xattrs.delete(name);

  await t.rejects(forget(s), /last copy of 1 released/);
  t.equal(await stage(s, 'a'), 'done');
});

void t.test('a ledger that is lost after forget comes back with the replacing copy', async (t) => {
  const s = await archived(rule('far') + AT_ONCE);
  await s.setPolicy(rule('near') + ON_DEMAND);
  // The copy reaches the new target, but no catalogue part records that.
  for (const target of [s.near, s.far]) {
    target.onStep = ({ op, key }) => {
      const isNewPart = op === 'put' && /^n\/\d+\.[^.]+\.gz$/.test(key);
      if (isNewPart) throw new TargetError('full', target.name, 'injected');
    };
  }
  await s.once();
  await s.once();
  for (const target of [s.near, s.far]) target.onStep = null;

  t.equal(await forget(s), 1);
  await s.setPolicy(ONE + ON_DEMAND);
  for (const node of s.cluster.nodes.values()) {
    if (node.xattrs.has('scoutfs.hide.arc.done')) node.xattrs.clear();
  }

  t.equal(await stage(s, 'a'), 'done');
  t.ok((await s.read('a')).equals(bytesOf('a')));
});

void t.test('a lost record may be in a part that is out of reach', async (t) => {
  const s = await releasedOn('far');
  await loseXattrs(s, /\.arc\./);
  for (const key of s.far.objects.keys()) if (key.startsWith('n/')) s.far.objects.delete(key);
  s.near.failing = 'down';
  await t.rejects(forget(s), /"a" is offline and has no record/);
  await s.once();
  await t.rejects(forget(s), /"a" is offline and has no record/, 'after the copy pass too');
  s.near.failing = null;
  await t.rejects(forget(s), /last copy of 1 released/);
});

void t.test('an offline file that never had a record does not keep a lost target', async (t) => {
  const s = await releasedOn('near, far');
  await s.write('foreign');
  const { blocks } = s.mount.find('foreign');
  for (const [nr, { bytes }] of blocks) blocks.set(nr, { bytes, state: 'offline' });
  s.far.failing = 'down';
  t.equal(await forget(s), 1);
});

void t.test('a new file that cannot be examined is named, unless it has a lease', async (t) => {
  const s = await releasedOn('near, far');
  await s.write('b');
  await t.rejects(forget(s, failing(s, 'b', 'stat', 'EIO')), /which copies "b" needs: injected/);
  t.equal(await forget(s, leased(s, 'b')), 1);
});

void t.test('a corrupt scratch file keeps its checksum after its target is lost', async (t) => {
  const s = await archived(rule('far') + ON_DEMAND);
  await s.setPolicy(rule('') + ON_DEMAND);
  corruptBlock(s, 'a');
  for (const key of s.containers(s.far)) s.far.objects.delete(key);
  t.equal(await forget(s), 1);
  t.match(await verifyFile(s, 'a'), { outcome: 'conflict' });
});

for (const [when, copies, isReported] of [
  ['before', [], true], ['after', [], false], ['after', ['near'], true],
] as const) {
  const name = `corruption ${when} forget, under copies: [${copies.join()}]`;
  void t.test(`the simulation's model and the manager agree on ${name}`, async (t) => {
    const s = await archived(rule('far') + ON_DEMAND);
    await s.setPolicy(rule(copies.join()) + ON_DEMAND);
    const node = s.mount.find('a');
    // The model identifies a file by its uid.
    node.uid = 1;

    const history = new History(() => 0);
    history.layout = { targets: ['near', 'far'], one: [], pin: [], rest: [...copies] };
    history.observe(s.cluster);
    const data = dataOf(history.of(node));
    data.archivedOn.add('far');
    const corrupt = (): void => {
      corruptBlock(s, 'a');
      history.noteRot(node);
    };

    if (when === 'before') corrupt();
    // `forget` would refuse to drop an intact copy of a corrupt file.
    for (const key of s.containers(s.far)) s.far.objects.delete(key);
    await forget(s);
    history.noteForgotten('far');
    if (when === 'after') corrupt();

    t.match(await verifyFile(s, 'a'), { outcome: isReported ? 'conflict' : 'unchecked' });
    t.equal(data.rotten.length > 0, isReported, 'the model expects the same');
  });
}

void t.test('corruption that the filling of a new target finds is reported', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  corruptBlock(s, 'a');
  await s.setPolicy(TWO + ON_DEMAND);
  await s.once();
  await s.once();
  t.match(await s.status(), { conflicts: { files: 1 } });
});

void t.test('a target that is down keeps the last copy of a corrupt online file', async (t) => {
  const s = await archived(rule('far') + ON_DEMAND);
  await s.setPolicy(rule('near') + ON_DEMAND);
  corruptBlock(s, 'a');
  s.far.failing = 'down';
  await t.rejects(forget(s), /last copy of 1 released or corrupt/);
});

for (const how of ['adopt', 'restore']) {
  for (const isSameKey of [true, false]) {
    void t.test(`${how} uses a forgotten copy, same key: ${isSameKey}`, async (t) => {
      const s = await archived(rule(isSameKey ? 'near, far' : 'far') + AT_ONCE);
      await s.setPolicy(rule('near') + ON_DEMAND);
      await s.once();
      t.equal(s.containers()[0] === s.containers(s.far)[0], isSameKey);
      s.corrupt(s.near, 'a');
      await forget(s);
      t.not(await stage(s, 'a'), 'done');
      await s.once();
      t.match(await (how === 'adopt' ? adopt(s) : restoreIn(s, 'a', { overwrite: true })),
        { status: 0 });
      t.equal(await stage(s, 'a'), 'done');
      t.ok((await s.read('a')).equals(bytesOf('a')));
    });
  }
}
