/** A target does not leave while the copies that would remain have not been read for long. */
import t from 'tap';
import { forgetTarget } from '../../host/archiver/commands/setup.js';
import { verifyCopies } from '../../host/archiver/store/verify.js';
import { DAY_MS } from '../../host/archiver/tuning.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene, TWO } from './scene.js';

const UNUSED = TWO.replace('[near, far]', '[near]');
const UNREAD = { errno: 'EBUSY', message: /"a".*'scoutfs archive verify near'.*--confirm/ };

const forget = (s: Scene, confirm = false): Promise<number> =>
  s.with((ctx) => forgetTarget(ctx, 'far', { confirm }));

/** The file `a` was copied to both targets 40 days ago, and no rule uses `far` now. */
async function agedScene(rest: string, unused = UNUSED): Promise<Scene> {
  const s = await Scene.start(TWO + rest);
  await s.write('a');
  await s.once();
  await s.clock.advance(40 * DAY_MS);
  await s.setPolicy(unused + rest);
  return s;
}

await t.test('the last copy of a released file is read first', async (t) => {
  const s = await agedScene(AT_ONCE);
  await t.rejects(forget(s), UNREAD);
  await t.rejects(s.setPolicy(ONE + AT_ONCE), UNREAD);

  await s.with((ctx) => verifyCopies(ctx, [ctx.targets.get('near')], [], () => undefined));
  t.equal(await forget(s), 1);
  await t.resolves(s.setPolicy(ONE + AT_ONCE));
});

await t.test('so is that of a deleted file', async (t) => {
  const s = await agedScene(ON_DEMAND);
  s.mount.unlink('a');
  await t.rejects(forget(s), UNREAD);
  t.equal(await forget(s, true), 1);
});

await t.test('a moved copy is read first, however new', async (t) => {
  const s = await Scene.start(TWO + AT_ONCE);
  await s.write('a');
  await s.once();
  await s.clock.advance(1000);
  const moved = (policy: string): string => policy.replace('/n}', '/moved}') + AT_ONCE;
  await t.rejects(s.setPolicy(moved(ONE)), /store the move of near first/);
  await s.setPolicy(moved(UNUSED));
  await t.rejects(forget(s), UNREAD);
});

await t.test('no read is required that cannot help, or that the policy excludes', async (t) => {
  t.equal(await forget(await agedScene(ON_DEMAND)), 1, 'the file is online');

  const lost = await agedScene(AT_ONCE);
  lost.far.unmounted = true;
  t.equal(await forget(lost), 1, 'the leaving target is lost');

  const never = await agedScene(AT_ONCE, UNUSED.replace('/n}', '/n, verify: never}'));
  t.equal(await forget(never), 1, 'verify: never');
});
