/**
 * `archive purge` when the catalogue lacks a change: no part has recorded it, or its part is lost.
 *
 * The promises: it erases no restorable version of an existing file, and it succeeds without a
 * warning only if no target has the data.
 */
import t from 'tap';
import type { Test } from 'tap';
import { MINUTE_MS } from '../../host/archiver/tuning.js';
import { SECRET, fill, holders, purged, restored } from './purge_scene.js';
import { archive, removeTree } from './restore/site.js';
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
