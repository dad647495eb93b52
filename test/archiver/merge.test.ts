/** Small containers are merged, and the agents divide and resume the verification of copies. */
import t from 'tap';
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../host/archiver/context.js';
import { verifyDueCopies } from '../../host/archiver/agent/verify_pass.js';
import { ALL_SHARES } from '../../host/archiver/agent/cursor.js';
import { AT_ONCE, ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';

const NAMES = Array.from({ length: 20 }, (_, nr) => `f${nr}`);

/** One container per file. */
async function trickle(policy: string, isCold = false): Promise<Scene> {
  const s = await Scene.start(policy, isCold);
  for (const name of NAMES) {
    await s.write(name);
    await s.once();
  }
  return s;
}

async function runDays(s: Scene, days: number, hasBatch = true): Promise<string[]> {
  const undone: string[] = [];
  for (let day = 0; day < days; day++) {
    await s.clock.advance(DAY_MS);
    const volume = s.mount.volume();
    if (!hasBatch) Object.assign(volume, { batch: null });
    undone.push(...await s.once(volume));
  }
  return undone;
}

const ctimes = (s: Scene): bigint[] => NAMES.map((name) => s.mount.find(name).ctimeNs);

void t.test('released files move to one container, and stay released with their ctime', async (t) => {
  const s = await trickle(`${TWO}${AT_ONCE}keep: 2d\n`);
  const [before, old] = [ctimes(s), s.containers()];
  t.equal(old.length, 20);
  t.strictSame(await runDays(s, 2), []);
  t.equal(s.containers().length, 21, 'the old containers stay for keep');
  t.strictSame(await runDays(s, 5), []);
  t.strictSame([s.containers().length, s.containers(s.far).length], [1, 1]);
  t.strictSame([ctimes(s), s.offline(...NAMES)], [before, NAMES]);
  t.match((await s.status()).archived, { containers: 1, segments: 20, bytes: 100_000 });
  s.near.objects.delete(s.containers()[0] ?? '');
  s.agent();
  for (const name of NAMES) t.strictSame(await s.read(name), bytesOf(name));
});

void t.test('old containers stay while their successor is missing', async (t) => {
  const s = await trickle(`${TWO}${AT_ONCE}keep: 2d\n`);
  const old = s.containers();
  await runDays(s, 2);
  const [merged = ''] = s.containers().filter((key) => !old.includes(key));
  for (const target of [s.near, s.far]) t.ok(target.objects.delete(merged));
  await runDays(s, 8);
  t.strictSame([s.containers(), s.containers(s.far)], [old, old]);
  t.equal((await s.status()).lost.containers, 1);
});

void t.test('a corrupt small container is not merged from its bad copy', async (t) => {
  const s = await trickle(`${TWO}${AT_ONCE}keep: 2d\n`);
  s.corrupt(s.near, 'f3');
  await runDays(s, 9);
  t.equal(s.containers().length, 2);
  for (const key of s.containers(s.far)) s.far.objects.delete(key);
  s.agent();
  for (const name of NAMES) t.strictSame(await s.read(name), bytesOf(name));
});

void t.test('a file that is written during a merge keeps its new contents', async (t) => {
  const s = await trickle(`${TWO}${ON_DEMAND}keep: 2d\n`);
  const put = s.near.put.bind(s.near);
  s.near.put = async (key, ...rest) => {
    await put(key, ...rest);
    s.near.put = put;
    await s.mount.write('f5', bytesOf('new'));
  };
  await runDays(s, 9);
  await s.setPolicy(`${TWO}${AT_ONCE}keep: 2d\n`);
  await runDays(s, 1);
  t.strictSame([s.offline('f5'), s.containers().length], [['f5'], 2]);
  s.agent();
  t.strictSame(await s.read('f5'), bytesOf('new'));
});

void t.test('nothing is merged where that costs more or changes a ctime', async (t) => {
  const never = TWO.replace('/f}', '/f, repack: never}');
  for (const [why, policy, isCold, hasBatch] of [
    ['keep: forever', `${TWO}keep: forever\n`, false, true],
    ['repack: never', `${never}keep: 2d\n`, false, true],
    ['a cold target', `${TWO}keep: 2d\n`, true, true],
    ['no batch calls', `${TWO}keep: 2d\n`, false, false],
  ] as const) {
    const s = await trickle(policy + AT_ONCE, isCold);
    const old = s.containers();
    await runDays(s, 3, hasBatch);
    t.strictSame(s.containers(), old, why);
  }
});

const VERIFIED = `${TWO.replace('/n}', '/n, verify: 4h}')}${ON_DEMAND}keep: forever\n`;

function countReads(s: Scene): string[] {
  const keys: string[] = [];
  const get = s.near.get.bind(s.near);
  s.near.get = (key, range) => {
    if (key.startsWith('c/')) keys.push(key);
    return get(key, range);
  };
  return keys;
}

void t.test('each share verifies its own copies, and a later pass only the rest', async (t) => {
  const s = await trickle(VERIFIED);
  await s.clock.advance(5 * HOUR_MS);
  const read = countReads(s);
  await s.with((ctx) => verifyDueCopies(ctx, ALL_SHARES.filter((share) => share % 2 === 0)));
  t.ok(read.length > 0 && read.length < 20, `${read.length} of 20`);
  await s.with((ctx) => verifyDueCopies(ctx, ALL_SHARES));
  t.strictSame(read.sort(), s.containers().sort());
});

void t.test('two agents both verify, and read each copy once', async (t) => {
  const s = await trickle(VERIFIED);
  s.agent();
  s.agent(s.cluster.mount());
  await s.clock.advance(2 * MINUTE_MS);
  const read = countReads(s);
  await s.clock.advance(5.2 * HOUR_MS);
  t.strictSame(read.sort(), s.containers().sort());
  t.strictSame((await s.status()).agents.map((a) => a.counters.verifiedBytes > 0), [true, true]);
});
