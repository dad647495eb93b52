/** The versions within `keep` survive outages, unreadable objects and old dumps. */
import t from 'tap';
import { forgetTarget } from '../../host/archiver/commands/setup.js';
import { Healer } from '../../host/archiver/keeper/heal.js';
import { healMarked } from '../../host/archiver/keeper/heal_pass.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import { TargetError } from '../../host/archiver/targets/target.js';
import { DAY_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import { archive, discard, restoreIn, takeover } from './restore/site.js';
import { ONE, ON_DEMAND, Scene, TWO } from './scene.js';
import { loadDump } from './sim_tree.js';

const FOREVER = `${ON_DEMAND}keep: forever\n`;
const TEN_DAYS = `${ON_DEMAND}keep: 10d\n`;
const only = (name: string): string => TWO.replace('[near, far]', `[${name}]`);

async function runAfter(s: Scene, days: readonly number[], mount = s.mount): Promise<void> {
  for (const count of days) {
    await s.clock.advance(count * DAY_MS);
    await archive(s, mount);
  }
}

/** The only container is dead, and has the deleted file `a`. */
async function withHistory(policy: string): Promise<Scene> {
  const s = await Scene.start(policy);
  await s.write('a');
  await archive(s);
  s.mount.unlink('a');
  await runAfter(s, [1]);
  return s;
}

function failNewestPart({ near }: Scene): void {
  const newest = [...near.objects.keys()].findLast((key) => key.startsWith('n/0'));
  near.onStep = ({ op, key }) => {
    if (op === 'get' && key === newest) throw new TargetError('down', near.name, 'injected');
  };
}

void t.test('forget refuses while the only target with the catalogue is down', async (t) => {
  const s = await withHistory(ONE + FOREVER);
  s.near.failing = 'down';
  await s.setPolicy(only('far') + FOREVER);
  await s.once();
  await t.rejects(s.with((ctx) => forgetTarget(ctx, 'near')), /cannot tell.*--confirm/);
});

void t.test('a target that is added during an outage gets the history afterwards', async (t) => {
  const s = await withHistory(ONE + FOREVER);
  s.near.failing = 'down';
  await s.setPolicy(TWO + FOREVER);
  await s.once();
  s.near.failing = null;
  t.strictSame([await s.once(), s.containers(s.far).length], [[], 1]);
});

void t.test('a target that is replaced between two runs gets the history again', async (t) => {
  const s = await withHistory(TWO + FOREVER);
  await s.setPolicy(only('near') + FOREVER);
  await s.with((ctx) => forgetTarget(ctx, 'far'));
  await s.setPolicy(ONE + FOREVER);
  s.far.objects.clear();
  await s.setPolicy(TWO + FOREVER);
  t.strictSame([await s.once(), s.containers(s.far).length], [[], 1]);
});

void t.test('an unreadable part keeps no other history from a new target', async (t) => {
  const s = await withHistory(ONE + FOREVER);
  failNewestPart(s);
  await s.setPolicy(only('far') + FOREVER);
  await s.once();
  t.strictSame([await s.once(), s.containers(s.far).length], [[], 1]);
});

void t.test('an unreadable part does not stop expiry', async (t) => {
  const s = await withHistory(ONE.replace('[{', '[{match: tmp, copies: []}, {') + TEN_DAYS);
  failNewestPart(s);
  // The search for an earlier version of this file reads every part.
  await s.write('tmp');
  await runAfter(s, [8, 8]);
  t.strictSame(s.containers(), []);
});

void t.test('an unreadable object does not keep a tape drive busy', async (t) => {
  const s = await withHistory(
    `targets: {near: {command: /tape, sequential: true, verify: 1d}}\n${FOREVER}`);
  let reads = 0;
  s.near.onStep = ({ op, key }) => {
    if (op !== 'get' || !key.startsWith('c/')) return;
    reads++;
    throw new TargetError('down', 'near', 'injected');
  };
  await runAfter(s, [2]);
  reads = 0;
  await s.with(async (ctx) => {
    const healer = new Healer(ctx, new StageService(ctx));
    for (let i = 0; i < 9; i++) {
      await healMarked(ctx, healer);
      await ctx.clock.sleep(5 * MINUTE_MS);
    }
  }, undefined, 'agent');
  t.equal(reads, 2);
});

void t.test('the dead mark in a dump does not expire a file that was restored since', async (t) => {
  const s = await withHistory(ONE + TEN_DAYS);
  await runAfter(s, [1]);
  const dump = s.cluster.clone();
  await restoreIn(s, 'a', { released: true });
  await runAfter(s, [1, 8]);
  const [atMs, loaded] = [await archive(s), loadDump(dump).mount()];
  await takeover(s, loaded.volume());
  await discard(s, loaded);
  await runAfter(s, [1, 8], loaded);
  t.equal((await restoreIn(s, 'a', { atMs, volume: loaded.volume() })).status, 0);
  loaded.unlink('a');
  await runAfter(s, [2, 2], loaded);
  t.strictSame(s.containers(), [], 'it expires a whole keep after the adoption');
});
