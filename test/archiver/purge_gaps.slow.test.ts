/**
 * `archive purge` when the catalogue lacks a change: no part has recorded it, or its part is lost.
 *
 * The promises: it erases no restorable version of an existing file, and it succeeds without a
 * warning only if no target has the data.
 */
import t from 'tap';
import type { Test } from 'tap';
import { MINUTE_MS } from '../../host/archiver/tuning.js';
import { SECRET, fill, holders, purgeIn, purged, restored } from './purge_scene.js';
import { archive, rebuildIn, removeTree, takeover } from './restore/site.js';
import { ONE, ON_DEMAND, Scene } from './scene.js';

/** Runs the agent, and deletes the catalogue parts that it writes. */
async function loseNextPart(s: Scene): Promise<void> {
  const before = new Set(s.near.objects.keys());
  await s.once();
  for (const key of s.near.objects.keys()) {
    if (key.startsWith('n/') && !before.has(key)) s.near.objects.delete(key);
  }
}

/** The secret is archived as `x`, and then moved into the archived directory `d`. */
async function movedIn(): Promise<Scene> {
  const s = await Scene.start(ONE + ON_DEMAND);
  s.mount.mkdir('d');
  await fill(s);
  s.mount.rename('x', 'd/x');
  return s;
}

async function assertNoFalseSuccess(t: Test, s: Scene, confirm = true): Promise<string> {
  const { isComplete, warnings, lines } = await purged(s, 'd', confirm);
  const isSuccess = isComplete && warnings.length === 0 && (confirm || lines.length === 0);
  t.notOk(isSuccess && (await holders(s)).length > 0, 'no success while a target has the data');
  return warnings.join('\n');
}

for (const hasLaterPart of [false, true]) {
  void t.test(`only a lost part has a move out; a part follows: ${hasLaterPart}`, async (t) => {
    const s = await Scene.start(ONE + ON_DEMAND);
    const atMs = await fill(s);
    s.mount.rename('x', 'y');
    await s.write('y');
    await loseNextPart(s);
    if (hasLaterPart) await archive(s);
    await s.write('unrelated');

    t.match(await purged(s), { isComplete: false, lines: [{ action: 'keep', path: 'y' }] });
    t.ok(await restored(s, 'x', atMs) === SECRET.toString(), 'y keeps its earlier version');
  });
}

for (const isRebuilt of [false, true]) {
  void t.test(`only a lost part has a moved file's version; rebuilt: ${isRebuilt}`, async (t) => {
    const s = await Scene.start(ONE + ON_DEMAND);
    await s.write('x');
    await archive(s);
    await s.mount.write('x', SECRET);
    await loseNextPart(s);
    s.mount.rename('x', 'y');
    await s.write('y');
    await archive(s);
    await archive(s);
    const { mount } = isRebuilt ? await rebuildIn(s, { allowGaps: true }) : s;
    if (isRebuilt) await takeover(s, mount.volume());

    const { isComplete, lines } = await s.with((ctx) => purgeIn(ctx), mount.volume());
    t.strictSame(await holders(s), ['near'], 'the version is kept');
    t.notOk(isComplete);
    t.strictSame(new Set(lines.map((line) => `${line.action} ${'path' in line && line.path}`)),
      new Set(['keep y']));
  });
}

void t.test('only lost parts have a file that has passed through the path', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  s.mount.mkdir('d');
  await archive(s);
  await s.mount.write('x', SECRET);
  await loseNextPart(s);
  s.mount.rename('x', 'd/x');
  await loseNextPart(s);
  removeTree(s.mount, 'd');
  t.match(await assertNoFalseSuccess(t, s), /catalogue is incomplete/);
});

void t.test('a corrupt part is a reason for doubt', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  s.mount.mkdir('d');
  await archive(s);
  const before = new Set(s.near.objects.keys());
  await s.mount.write('x', SECRET);
  await archive(s);
  for (const key of s.near.objects.keys()) {
    if (/^n\/\d/.test(key) && !before.has(key)) s.near.corrupt(key, 20);
  }
  s.mount.rename('x', 'd/x');
  removeTree(s.mount, 'd');
  await assertNoFalseSuccess(t, s);
});

void t.test('only a lost part has a move into the path', async (t) => {
  const s = await movedIn();
  await loseNextPart(s);
  removeTree(s.mount, 'd');
  await assertNoFalseSuccess(t, s);
});

void t.test('a move into the path just before its deletion', async (t) => {
  const s = await movedIn();
  removeTree(s.mount, 'd');
  await assertNoFalseSuccess(t, s, false);
  t.match(await assertNoFalseSuccess(t, s), '(x)');
});

void t.test('the removal ends one part after the moved file is gone', async (t) => {
  const s = await movedIn();
  s.mount.unlink('d/x');
  await archive(s);
  s.mount.unlink('d');
  t.match(await assertNoFalseSuccess(t, s), '(x)');
});

void t.test('a deletion while the path was unchanged is no reason for doubt', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  s.mount.mkdir('d');
  await fill(s, 'd/a');
  s.mount.unlink('x');
  await archive(s);
  await s.clock.advance(MINUTE_MS);
  removeTree(s.mount, 'd');
  t.strictSame(await purged(s, 'd').then((r) => [r.isComplete, r.warnings]), [true, []]);
});
