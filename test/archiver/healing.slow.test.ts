/**
 * Corruption that loses no file must leave no alarm behind: after a verification and one run,
 * nothing is left undone, and neither `status` nor another verification finds a bad copy.
 */
import t from 'tap';
import { DAY_MS } from '../../host/archiver/tuning.js';
import { copiesOn, verifyCopy } from '../../host/archiver/store/verify.js';
import { ONE, ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';

const SOUND = { undone: [], badCopies: 0, missingCopies: 0 };

/** @returns the number of bad copies, as `scoutfs archive verify` counts them */
function verify(s: Scene): Promise<number> {
  return s.with(async (ctx) => {
    let bad = 0;
    for await (const { id, copy } of copiesOn(ctx, ctx.targets.all, [])) {
      if (await verifyCopy(ctx, id, copy) === 'bad') bad++;
    }
    return bad;
  });
}

async function corruptAndHeal(s: Scene) {
  for (const key of s.containers()) s.near.corrupt(key, 0);
  await verify(s);
  const undone = await s.once();
  const missingCopies = (await s.status()).targets.reduce((sum, x) => sum + x.missingCopies, 0);
  return { undone, badCopies: await verify(s), missingCopies };
}

/** @returns false when the run ended before that change of an xattr */
async function killAtChange(s: Scene, nr: number): Promise<boolean> {
  const volume = s.mount.volume();
  let changes = 0;
  volume.onStep = (op) => {
    if (/^(set|remove)xattr/.test(op) && ++changes === nr) volume.kill();
  };
  // The simulation ends with an error when the killed run was all that it waited for.
  await s.once(volume).catch((e: unknown) => { if (!volume.isKilled) throw e; });
  return volume.isKilled;
}

void t.test('one of two targets is corrupted after a copy was killed at any step', async (t) => {
  let nr = 1;
  for (; ; nr++) {
    const s = await Scene.start(TWO + ON_DEMAND);
    await s.write('a');
    if (!await killAtChange(s, nr)) break;
    t.strictSame([await corruptAndHeal(s), s.copied('a')], [SOUND, ['a']], `step ${nr}`);
  }
  t.ok(nr > 10, `${nr} steps`);
});

void t.test('the only copy is corrupted while its files are online', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('a', 'b');
  await s.once();
  t.strictSame(await corruptAndHeal(s), SOUND);
  t.equal(s.containers().filter((key) => s.near.objects.get(key)?.bytes.includes(bytesOf('a')))
    .length, 2, 'the files have a new copy, and the corrupt one stays for `keep`');
});

void t.test('a copy of deleted files is corrupted', async (t) => {
  const s = await Scene.start(TWO + ON_DEMAND);
  await s.write('a');
  await s.once();
  s.mount.unlink('a');
  await s.clock.advance(2 * DAY_MS);
  await s.once();
  t.strictSame(await corruptAndHeal(s), SOUND);
  t.equal(s.containers(s.far).length, 1, 'the good copy stays for `keep`');
});
