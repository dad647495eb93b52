/** Small containers are merged, and the agents divide and resume the verification of copies. */
import t from 'tap';
import { adoptArchive } from '../../host/archiver/recovery/adopt.js';
import { DAY_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import { verifyDueCopies } from '../../host/archiver/agent/verify_pass.js';
import { ALL_SHARES } from '../../host/archiver/state/cursor.js';
import { Recovery } from '../../host/archiver/restore/recovery.js';
import { TotalsReader } from '../../host/archiver/commands/status_totals.js';
import { TargetError } from '../../host/archiver/targets/target.js';
import { memoryScratch } from './catalogue/oracle.js';
import { AT_ONCE, ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';
import { simRootOf } from './sim_tree.js';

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

void t.test('the old containers serve the files when the merged one is lost', async (t) => {
  const s = await trickle(`${TWO}${AT_ONCE}keep: 2d\n`);
  const old = s.containers();
  await runDays(s, 2);
  const [merged = ''] = s.containers().filter((key) => !old.includes(key));
  for (const target of [s.near, s.far]) t.ok(target.objects.delete(merged));
  for (const target of [s.near, s.far]) {
    // They need no line from before the merge, which can expire first.
    for (const key of [...target.objects.keys()].filter((each) => each.startsWith('n/'))) target.objects.delete(key);
  }
  await runDays(s, 8);
  s.agent();
  for (const name of NAMES) t.strictSame(await s.read(name), bytesOf(name));
});

void t.test('the old containers stay while a lifecycle rule would delete the merged one', async (t) => {
  const s = await trickle(`${TWO}${AT_ONCE}keep: 2d\n`);
  await runDays(s, 2);
  s.near.expiresMs = Date.UTC(2099, 0, 31);
  await runDays(s, 5);
  t.equal(s.containers(s.far).length, 21);

  s.near.expiresMs = null;
  await runDays(s, 5);
  t.equal(s.containers(s.far).length, 1);
});

for (const days of [0, 8]) {
  void t.test(`a corrupt merged container loses nothing after ${days} days`, async (t) => {
    const s = await trickle(`${TWO}${AT_ONCE}keep: 2d\n`);
    const old = s.containers();
    await runDays(s, 2);
    const [merged = ''] = s.containers().filter((key) => !old.includes(key));
    for (const target of [s.near, s.far]) {
      target.corrupt(merged, target.objects.get(merged)?.bytes.indexOf(bytesOf('f3')) ?? -1);
    }
    await runDays(s, days);
    s.agent();
    t.strictSame(await s.read('f3').catch(String), bytesOf('f3'));
  });
}

void t.test('adopt of a dump from before a merge finds the files', async (t) => {
  const s = await trickle(`${TWO}${AT_ONCE}keep: 2d\n`);
  s.cluster.commitAll();
  const dump = s.cluster.clone(s.clock).mount();
  await runDays(s, 8);
  t.equal(s.containers().length, 1);
  const adopted = await s.with(async (ctx) => {
    await using recovery = await Recovery.open(
      { ...ctx.effects, scratch: memoryScratch, err: () => undefined }, ctx.policy, ctx.archive.id, {});
    return await adoptArchive(ctx, recovery, { root: simRootOf(ctx), onLoss: () => undefined });
  }, dump.volume());
  t.match(adopted, { status: 0, records: 20, withoutData: 0 });
  s.agent(dump);
  t.strictSame(await s.clock.until(dump.read('f7')), bytesOf('f7'));
});

void t.test('an unreadable object does not stop a merge', async (t) => {
  const s = await trickle(`${TWO}${AT_ONCE}keep: 2d\n`);
  const [broken] = s.containers();
  const get = s.near.get.bind(s.near);
  s.near.get = (key, range) => {
    if (key === broken) throw new TargetError('down', 'near', 'bad sector');
    return get(key, range);
  };
  await runDays(s, 7);
  t.equal(s.containers(s.far).length, 1);
});

void t.test('a merge does not postpone the release of idle files', async (t) => {
  const s = await trickle(`${TWO}after: 0s\nrelease: {idle: 5d}\nkeep: 2d\n`);
  await runDays(s, 5);
  t.strictSame(s.offline(...NAMES), NAMES);
});

void t.test('a corrupt small container is merged from its good copy', async (t) => {
  const s = await trickle(`${TWO}${AT_ONCE}keep: 2d\n`);
  s.corrupt(s.near, 'f3');
  await runDays(s, 9);
  t.equal(s.containers().length, 1);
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

const VERIFIED = `${TWO.replace('/n}', '/n, verify: 8m}')}${ON_DEMAND}keep: forever\n`;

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
  await s.clock.advance(10 * MINUTE_MS);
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
  await s.clock.advance(9 * MINUTE_MS);
  t.strictSame(read.sort(), s.containers().sort());
  t.strictSame((await s.status()).agents.map((a) => a.counters.verifiedBytes > 0), [true, true]);
});

void t.test('slow totals are read again only after a pause, or for a new container', async (t) => {
  const s = await Scene.start(TWO);
  const volume = s.mount.volume();
  let readings = 0;
  volume.totals = async function* () {
    await s.clock.sleep(1000);
    yield { id: BigInt(++readings), total: 7, count: 2 };
  };
  const reader = new TotalsReader({ volume, clock: s.clock });
  const read = (...ids: bigint[]) => s.clock.until(reader.read(ids));
  await read(1n, 2n);
  t.strictSame([(await read(1n)).archived, readings], [{ containers: 1, segments: 2, bytes: 7 }, 1]);
  t.equal((await read(2n)).totals.get(2n), 7);
  await s.clock.advance(4 * MINUTE_MS);
  await read();
  t.equal(readings, 3);
});
