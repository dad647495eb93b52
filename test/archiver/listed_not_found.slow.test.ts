/** A container that a bucket lists, and answers 404 for, is replaced and is never given up. */
import t from 'tap';
import { STREAK_MAX } from '../../host/archiver/store/objects.js';
import { copiesOn, verifyCopy } from '../../host/archiver/store/verify.js';
import { ListedNotFoundError } from '../../host/archiver/targets/s3_errors.js';
import { MINUTE_MS } from '../../host/archiver/tuning.js';
import { problemsOf } from '../../host/cli/archive/status.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';
import { release, runDays } from './scene_steps.js';

/** Each of the files `a` and `b` has its own container. */
async function site(policy: string): Promise<Scene> {
  const s = await Scene.start(policy);
  for (const name of ['a', 'b']) {
    await s.write(name);
    await s.once();
  }
  return s;
}

function answer404({ near }: Scene, isAffected: (key: string) => boolean): void {
  near.onStep = ({ op, key }) => {
    if (!['get', 'stat'].includes(op) || !isAffected(key)) return;
    throw new ListedNotFoundError('near', `${key}: HTTP 404`);
  };
}

/** @returns the key of the container of `a` */
function loseFirst(s: Scene): string {
  const [lost = ''] = s.containers();
  answer404(s, (key) => key === lost);
  return lost;
}

const verify = (s: Scene): Promise<string[]> => s.with(async (ctx) => {
  const verdicts = [];
  for await (const { id, copy } of copiesOn(ctx, ctx.targets.all, [])) {
    verdicts.push(await verifyCopy(ctx, id, copy));
  }
  return verdicts;
});

void t.test('it permits no release until it is replaced from the online file', async (t) => {
  for (const policy of [ONE, TWO]) {
    const s = await site(policy + ON_DEMAND);
    const lost = loseFirst(s);
    t.match(await release(s, 'a'), { outcome: 'unreachable', reason: /HTTP 404/ });
    t.equal((await release(s, 'b')).outcome, 'released');

    await s.once();
    await s.once();
    t.equal(s.containers().filter((key) => key !== lost).length, 2);
    t.equal((await release(s, 'a')).outcome, 'released');
    t.strictSame(problemsOf(await s.status()), []);
    t.notOk((await verify(s)).includes('bad'));
  }
});

void t.test('an agent reports it, and replaces it from another target', async (t) => {
  const s = await site(TWO + AT_ONCE);
  s.tuning = { retryMs: 4 * MINUTE_MS };
  const lost = loseFirst(s);
  await verify(s);
  s.agent();
  await s.clock.advance(2 * MINUTE_MS);
  t.match(problemsOf(await s.status()).join(), lost);
  t.equal(s.containers().length, 2, 'a short failure costs no upload');

  await s.clock.advance(6 * MINUTE_MS);
  for (const key of s.containers(s.far)) s.far.objects.delete(key);
  t.ok((await s.read('a')).equals(bytesOf('a')));
});

void t.test('a failure of the key service makes no copy bad, and loses none', async (t) => {
  // The marker or some containers can be unencrypted, or have another key.
  for (const scope of ['all objects', 'all containers', 'one container']) {
    for (const policy of scope === 'one container' ? [ONE] : [ONE, TWO]) {
      const s = await site(`${policy + AT_ONCE}keep: 1d\n`);
      const keys = s.containers();
      if (scope === 'one container') loseFirst(s);
      else answer404(s, (key) => scope === 'all objects' || key.startsWith('c/'));

      t.notOk([await verify(s), await verify(s)].flat().includes('bad'), scope);
      await runDays(s, 3);
      s.near.onStep = null;
      await s.once();
      t.strictSame([s.containers(), new Set(await verify(s))], [keys, new Set(['good'])], scope);
    }
  }
});

void t.test('a failure of the key service does not send every container to repair', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  for (let nr = 0; nr < 20; nr++) {
    await s.write(`f${nr}`);
    await s.once();
  }
  answer404(s, (key) => key.startsWith('c/'));
  await verify(s);

  const copies = await s.with((ctx) => Array.fromAsync(copiesOn(ctx, ctx.targets.all, [])));
  const marked = copies.filter(({ copy }) => copy.failing !== undefined);
  t.strictSame([copies.length, marked.length], [20, STREAK_MAX]);
});
