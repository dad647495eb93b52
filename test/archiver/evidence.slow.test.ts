/**
 * Release and deletion act only on what the targets and the catalogue show at that moment, and a
 * target gets only the data of its own rule.
 */
import t from 'tap';
import { runOnce } from '../../host/archiver/agent/once.js';
import { FileCommands } from '../../host/archiver/commands/file_commands.js';
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import { Context } from '../../host/archiver/store/context.js';
import { GAPS_MAX } from '../../host/archiver/format/container_repack.js';
import { withinGapLimit } from '../../host/archiver/keeper/allotment.js';
import { forgetTarget } from '../../host/archiver/commands/setup.js';
import type { MemoryTarget } from './memory_target.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';
import { corruptBlock } from './scene_steps.js';

const KEEP = 'keep: 2d\n';
const TARGETS = 'targets: {near: {folder: /n}, far: {folder: /f}}\n';
const PRIVATE = `${TARGETS}rules: [{match: "private/", copies: [near]}, {copies: [near, far]}]\n`;

function has(s: Scene, target: MemoryTarget, name: string): boolean {
  return s.containers(target).some((key) => target.objects.get(key)?.bytes.includes(bytesOf(name)));
}

async function runDaily(s: Scene, days: number): Promise<void> {
  for (let day = 0; day < days; day++) {
    await s.clock.advance(DAY_MS);
    await s.once();
  }
}

/** One run on a host whose clock is off, and which may have been rebooted. */
function runWith(s: Scene, offsetMs: number, boot = 'first'): Promise<unknown> {
  const { clock } = s;
  const now = () => ({ ...clock.now(), sec: clock.now().sec + offsetMs / 1000 });
  return clock.until((async () => {
    await using ctx = await Context.open({ ...s.effects(),
      clock: Object.assign(Object.create(null) as typeof clock, { now,
        monotonicMs: () => clock.monotonicMs(), after: clock.after.bind(clock),
        sleep: clock.sleep.bind(clock) }),
      uptime: () => ({ boot, ms: clock.monotonicMs() }) });
    await runOnce(ctx);
  })());
}

function dropHiddenXattrs(s: Scene, name: string): void {
  const { xattrs } = s.mount.find(name);
  for (const key of [...xattrs.keys()]) if (key.includes('.hide.')) xattrs.delete(key);
}

void t.test('the agent releases nothing during an outage, and resumes after it', async (t) => {
  const s = await Scene.start(`${ONE}after: 0s\nrelease: {idle: 12m}\n`);
  await s.write('a');
  s.agent();
  await s.clock.advance(11 * MINUTE_MS);
  s.near.unmounted = true;
  await s.clock.advance(5 * MINUTE_MS);
  t.strictSame([s.copied('a'), s.offline('a')], [['a'], []]);
  s.near.unmounted = false;
  await s.clock.advance(3 * MINUTE_MS);
  t.strictSame(s.offline('a'), ['a']);
});

void t.test('a release notices a copy that has vanished', async (t) => {
  const s = await Scene.start(`${TWO}after: 0s\nrelease: {idle: 1h}\n`);
  await s.write('a');
  await s.once();
  await s.clock.advance(2 * HOUR_MS);
  for (const key of s.containers(s.far)) s.far.objects.delete(key);
  s.far.capacityBytes = 0;
  await s.once();
  t.strictSame(s.offline('a'), []);
});

void t.test('one reachable copy is enough if the other target was complete', async (t) => {
  const s = await Scene.start(`${TWO}after: 0s\nrelease: {idle: 1h}\n`);
  await s.write('a');
  await s.once();
  await s.clock.advance(2 * HOUR_MS);
  s.far.failing = 'down';
  await s.once();
  t.strictSame(s.offline('a'), ['a']);
});

void t.test('a target that has lost its catalogue gets it again before a release', async (t) => {
  const s = await Scene.start(`${TWO}after: 0s\nrelease: {idle: 1h}\n`);
  await s.write('a');
  await s.once();
  await s.clock.advance(2 * HOUR_MS);
  for (const key of [...s.far.objects.keys()]) if (key.startsWith('n/0')) s.far.objects.delete(key);
  s.far.capacityBytes = 0;
  t.match(await s.once(),
    { length: 2, 0: /target far has the current catalogue/, 1: /the catalogue on far/ });
  t.strictSame(s.offline('a'), []);
  s.far.capacityBytes = Infinity;
  await s.once();
  t.strictSame(s.offline('a'), ['a']);
});

void t.test('a part that is lost on all targets is replaced in the same run', async (t) => {
  const s = await Scene.start(ONE + AT_ONCE);
  await s.write('a');
  await s.once();
  const parts = (): string[] => [...s.near.objects.keys()].filter((key) => key.startsWith('n/0'));
  await s.once();
  for (const key of parts()) s.near.objects.delete(key);
  t.match(await s.once(), [/catalogue part is lost on all targets/]);
  t.not((await s.status()).catalogue.baseMs, null);
  t.ok(parts().length > 0);
  t.strictSame(await s.once(), []);
});

void t.test('a target that garbles every read does not end the catalogue chain', async (t) => {
  const s = await Scene.start(TWO + ON_DEMAND);
  await s.write('a');
  await s.once();
  const maintain = () => s.with((ctx) => ctx.catalogue.maintain({ keepMs: null }));
  for (const key of [...s.far.objects.keys()]) if (key.startsWith('n/0')) s.far.objects.delete(key);
  // The listing checks the marker, so the fault begins after it.
  s.near.onStep = async ({ op, key }) => {
    if (op === 'get' && key.startsWith('n/0')) s.near.corruptGets = true;
  };

  const garbled = await maintain();
  s.near.onStep = null;
  s.near.corruptGets = false;
  t.has(garbled, { corrupt: 0, filled: 0 });
  t.strictSame(garbled.lost, []);
  t.match(garbled.errors, [/target near/]);
  t.not((await s.status()).catalogue.baseMs, null, 'the base still counts');

  t.ok((await maintain()).filled > 0, 'the parts are copied once they can be read');
});

void t.test('forget needs a copy that another target shows now', async (t) => {
  const s = await Scene.start(TWO + AT_ONCE);
  await s.write('a');
  await s.once();
  await s.setPolicy(`${TARGETS}rules: [{copies: [near]}]\n`);
  for (const key of s.containers()) s.near.objects.delete(key);
  await t.rejects(s.with((ctx) => forgetTarget(ctx, 'far')), /last copy of 1 released/);
});

void t.test('forget keeps the only copy of an online file that is corrupt on disk', async (t) => {
  for (const isCorrupt of [false, true]) {
    const s = await Scene.start(`${TARGETS}rules: [{copies: [far]}]\nafter: 0s\n`);
    await s.write('a');
    await s.once();
    await s.setPolicy(`${TARGETS}rules: [{copies: [near]}]\nafter: 0s\n`);
    const forget = (): Promise<number> => s.with((ctx) => forgetTarget(ctx, 'far'));
    if (isCorrupt) {
      corruptBlock(s, 'a');
      await t.rejects(forget(), /last copy of 1 .*resolve/);
      await s.with((ctx) =>
        FileCommands.run(ctx, (commands) => commands.resolve(s.mount.find('a').ino, 'copy')));
    } else {
      await t.rejects(forget(), /only copy of 1 version/, 'the file could be overwritten next');
    }
    await s.once();
    t.ok(await forget() > 0);
    t.ok((await s.read('a')).equals(bytesOf('a')));
  }
});

for (const [what, others] of [['deleted', 0], ['repacked', 1]] as const) {
  void t.test(`a container is not ${what} because a released file has lost its xattrs`, async (t) => {
    const s = await Scene.start(ONE + AT_ONCE + KEEP);
    await s.mount.write('victim', bytesOf('victim', 50_000));
    if (others > 0) await s.write('other');
    await s.once();
    dropHiddenXattrs(s, 'victim');
    await runDaily(s, 6);
    t.strictSame(s.copied('victim'), ['victim'], 'its record is back');
    s.agent();
    t.strictSame(await s.read('victim'), bytesOf('victim', 50_000));
  });
}

void t.test('a version that was replaced by rename stays until its successor is copied',
  async (t) => {
    const s = await Scene.start(`${ONE}after: 12h\nmax_delay: never\n${KEEP}`);
    await s.mount.write('doc', bytesOf('first'));
    await runDaily(s, 1);
    const [oldest] = [...s.near.objects.keys()].filter((key) => key.startsWith('n/0'));
    for (let day = 0; day < 20; day++) {
      await s.clock.advance(DAY_MS);
      await s.mount.write('doc.new', bytesOf(`day ${day}`));
      s.mount.rename('doc.new', 'doc');
      await s.once();
    }
    t.strictSame([has(s, s.near, 'first'), s.near.objects.has(oldest ?? '')], [true, true],
      'its container and its catalogue part are kept');
    t.ok([...s.near.objects.keys()].filter((key) => key.startsWith('n/0')).length < 12);
    await runDaily(s, 12);
    t.strictSame([has(s, s.near, 'first'), s.near.objects.has(oldest ?? '')], [false, false]);
    t.ok(has(s, s.near, 'day 19'));
  });

void t.test('an edited file keeps its old version on a target that lacks the new one', async (t) => {
  const s = await Scene.start(TWO + ON_DEMAND + KEEP);
  await s.mount.write('a', bytesOf('first'));
  await s.once();
  s.far.onStep = ({ op, key }) => {
    if (op === 'put') s.far.capacityBytes = key.startsWith('c/') ? 0 : Infinity;
  };
  await s.mount.write('a', bytesOf('second'));
  await runDaily(s, 6);
  t.strictSame([has(s, s.far, 'first'), has(s, s.far, 'second')], [true, false]);
  s.far.onStep = null;
  s.far.capacityBytes = Infinity;
  await runDaily(s, 7);
  t.strictSame([has(s, s.far, 'first'), has(s, s.far, 'second')], [false, true]);
});

for (const [offsetMs, boot] of [[365 * DAY_MS, 'first'], [-365 * DAY_MS, 'first'],
  [365 * DAY_MS, 'second']] as const) {
  void t.test(`a clock that is off by ${offsetMs / DAY_MS} days in the ${boot} boot`, async (t) => {
    const s = await Scene.start(ONE + ON_DEMAND + KEEP);
    await s.write('a');
    await runWith(s, 0);
    s.mount.unlink('a');
    for (const offset of [offsetMs, offsetMs, 0, 0, offsetMs, offsetMs, 2 * offsetMs, 0]) {
      await s.clock.advance(2 * HOUR_MS);
      await runWith(s, offset, boot);
    }
    t.ok(has(s, s.near, 'a'), 'deletes nothing early');
    t.ok(Math.abs((await s.status()).clockJump?.byMs ?? 0) > 300 * DAY_MS, 'is reported');
    for (let day = 0; day < 5; day++) {
      await s.clock.advance(DAY_MS);
      await runWith(s, 0, boot);
    }
    t.strictSame([has(s, s.near, 'a'), (await s.status()).clockJump], [false, null]);
  });
}

void t.test('keep passes when two hosts take turns', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND + KEEP);
  await s.write('a');
  await runWith(s, 0);
  s.mount.unlink('a');
  const kept: boolean[] = [];
  for (let turn = 0; turn < 10; turn++) {
    await s.clock.advance(DAY_MS / 2);
    await runWith(s, 0, turn % 2 === 0 ? 'first' : 'second');
    kept.push(has(s, s.near, 'a'));
  }
  t.strictSame([kept.slice(0, 4), kept.at(-1)], [[true, true, true, true], false]);
});

void t.test('released files leave a private directory one at a time', async (t) => {
  const s = await Scene.start(PRIVATE + AT_ONCE);
  s.mount.mkdir('private');
  const names = ['deleted', 'one', 'stays', 'two'];
  for (const name of names) await s.mount.write(`private/${name}`, bytesOf(name));
  await s.once();
  s.mount.unlink('private/deleted');
  const onFar = (): string[] => names.filter((name) => has(s, s.far, name));
  for (const [name, expected] of [['one', ['one']], ['two', ['one', 'two']]] as const) {
    s.mount.rename(`private/${name}`, name);
    t.strictSame([await s.once(), onFar(), s.offline(name)], [[], expected, [name]]);
  }
  s.far.objects.delete(s.containers(s.far)[0] ?? '');
  await s.clock.advance(91 * DAY_MS);
  await s.once();
  t.strictSame([await s.once(), onFar()], [[], ['one', 'two']], 'a lost copy is replaced');
  s.near.failing = 'down';
  s.agent();
  t.strictSame([await s.read('one'), await s.read('two')], [bytesOf('one'), bytesOf('two')]);
});

void t.test('members are sent in groups that can be cut out exactly', (t) => {
  const segments = (distance: number) => Array.from({ length: 5000 }, (_, i) =>
    ({ offset: 0, length: 512, container: 1n, at: 1536 + i * (512 + distance), sha256: '' }));
  t.equal(withinGapLimit(segments(1536)).length, 1, 'neighbours');
  const groups = withinGapLimit(segments(1536 + 2048));
  t.strictSame([groups.flat().length, groups.every((group) => group.length < GAPS_MAX)],
    [5000, true]);
  t.end();
});

void t.test('a directory that moves under another rule', async (t) => {
  const s = await Scene.start(`${TARGETS}after: 5m
rules: [{match: "scratch/", copies: []}, {copies: [near]}]\n`);
  for (const path of ['scratch', 'scratch/job', 'scratch/job/deep', 'kept']) s.mount.mkdir(path);
  await s.mount.write('scratch/job/deep/a', bytesOf('a'));
  await s.clock.advance(10 * MINUTE_MS);
  await s.once();
  s.mount.rename('scratch/job', 'job');
  await s.write('job/new');
  t.equal((await s.status()).uncopied.files, 2, 'its files count as uncopied at once');
  s.agent();
  await s.clock.advance(7 * MINUTE_MS);
  t.ok(has(s, s.near, 'a'));

  s.mount.rename('job', 'scratch/job');
  await s.mount.write('scratch/job/b', bytesOf('b'));
  await s.clock.advance(2 * MINUTE_MS);
  s.mount.rename('scratch/job', 'job');
  await s.clock.advance(2 * MINUTE_MS + 5 * MINUTE_MS);
  t.ok(has(s, s.near, 'b'), 'also when it moves away and back');
});
