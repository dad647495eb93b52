/**
 * The targets restore what the volume has lost of the manager's state, and both sides of a
 * conflict survive until it is resolved.
 */
import t from 'tap';
import { verifyOnline } from '../../host/archiver/stage/conflict.js';
import { DAY_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import { resolveConflict } from '../../host/archiver/commands/resolve.js';
import type { Side } from '../../host/archiver/commands/resolve.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';
import { isFile } from './sim_cluster.js';

const DIR = '.scoutfs-archive';

/** Removes the entries of the state directory whose path below it matches. */
function remove(s: Scene, pattern: RegExp, onlyFiles = true): void {
  const paths = [...s.cluster.nodes.values()].filter((node) => !onlyFiles || isFile(node))
    .flatMap((node) => s.cluster.pathsOf(node.ino)).filter((path) => path.startsWith(DIR));
  for (const path of paths.sort().reverse()) {
    if (pattern.test(path.slice(DIR.length + 1))) s.mount.unlink(path);
  }
}

function dropHiddenXattrs(s: Scene, name: string): void {
  for (const key of [...s.mount.find(name).xattrs.keys()]) s.mount.setXattr(name, key, null);
}

async function released(): Promise<Scene> {
  const s = await Scene.start(TWO + AT_ONCE);
  await s.write('a');
  await s.once();
  return s;
}

for (const pattern of [/^containers/, /^state$/, /^catalogue$/, /^parts$/, /./]) {
  void t.test(`the agent continues after the loss of ${String(pattern)}`, async (t) => {
    const s = await released();
    remove(s, pattern);
    await s.write('b');
    t.strictSame([await s.once(), s.offline('a', 'b')], [[], ['a', 'b']]);
    t.match(await s.status(), { owner: { owned: true }, lostLedgers: 0 });
    t.strictSame(s.near.overwritten, []);
    s.agent();
    t.strictSame(await s.read('a'), bytesOf('a'));
  });
}

void t.test('a running agent restores the whole directory, and then only stages', async (t) => {
  const s = await released();
  s.agent();
  await s.clock.advance(MINUTE_MS);
  remove(s, /^/, false);
  await s.clock.advance(MINUTE_MS);
  t.strictSame(await s.read('a'), bytesOf('a'));
  t.match((await s.status()).owner, { owned: false, reason: /archive adopt/ });
});

void t.test('a read succeeds before the agent notices that the directory is gone', async (t) => {
  const s = await released();
  s.agent();
  await s.clock.advance(MINUTE_MS + 5000);
  remove(s, /^/, false);
  t.strictSame(await s.read('a'), bytesOf('a'));
  await s.clock.advance(MINUTE_MS);
  t.match(await s.status(), { failed: { files: 0 }, owner: { owned: false } });
});

void t.test('a reader of a file without a record waits for the catalogue', async (t) => {
  const s = await released();
  dropHiddenXattrs(s, 'a');
  t.match((await s.status()).failed, { files: 1, examples: [{ reason: /record is lost/ }] });
  s.near.failing = s.far.failing = 'down';
  s.agent();
  const read = s.mount.read('a');
  await s.clock.advance(2 * MINUTE_MS);
  s.near.failing = s.far.failing = null;
  t.strictSame(await s.clock.until(read, MINUTE_MS), bytesOf('a'));
  await s.clock.advance(MINUTE_MS);
  t.strictSame([s.copied('a'), s.containers().length], [['a'], 1], 'it is not copied again');
});

void t.test('an offline file that never had a copy is a problem', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('a');
  const node = s.mount.find('a');
  for (const [nr, { bytes }] of node.blocks) node.blocks.set(nr, { bytes, state: 'offline' });
  await s.once();
  t.match((await s.status()).failed, { files: 1, examples: [{ path: Buffer.from('a') }] });
});

/** A copied file of two segments, whose second one then changes on the data device. */
async function corrupted(policy: string) {
  const s = await Scene.start(`${TWO}after: 0s\nkeep: 1d\n${policy}`);
  const good = Buffer.from(Array.from({ length: 20_000 }, (_, i) => i).join('\n'));
  await s.mount.write('a', good);
  await s.once();
  s.mount.find('a').blocks.set(20, { bytes: Buffer.alloc(4096, 'rot'), state: 'online' });
  const bad = await s.read('a');
  const holds = (bytes: Buffer): boolean => s.containers(s.far).some((key) =>
    s.far.objects.get(key)?.bytes.includes(bytes.subarray(65_536)));
  const runDaily = async (days: number): Promise<void> => {
    for (let day = 0; day < days; day++) {
      await s.clock.advance(DAY_MS);
      await s.once();
    }
  };
  const resolve = (side: Side): Promise<boolean> =>
    s.with((ctx) => resolveConflict(ctx, new StageService(ctx), s.mount.find('a').ino, side));
  const conflicts = async (): Promise<number> => (await s.status()).conflicts.files;
  return { s, good, bad, holds, runDaily, resolve, conflicts };
}

for (const [how, policy] of [['the periodic pass', 'verify_online: 1d'],
  ['a release', 'release: {idle: 1h}']] as const) {
  for (const side of ['disk', 'copy'] as const) {
    void t.test(`a conflict that ${how} finds, resolved for the ${side}`, async (t) => {
      const { s, good, bad, holds, runDaily, resolve, conflicts } = await corrupted(policy);
      await runDaily(6);
      t.strictSame([await conflicts(), holds(good), holds(bad)], [1, true, true]);
      await resolve(side);
      await runDaily(6);
      t.strictSame([await conflicts(), holds(good), holds(bad)],
        [0, side === 'copy', side === 'disk']);
      s.agent();
      t.strictSame(await s.read('a'), side === 'copy' ? good : bad);
    });
  }
}

void t.test('a new copy for a lost container notices the conflict too', async (t) => {
  const { s, runDaily, conflicts } = await corrupted('verify_online: never');
  for (const target of [s.near, s.far]) target.objects.delete(s.containers(target)[0] ?? '');
  await s.clock.advance(90 * DAY_MS);
  await runDaily(2);
  t.equal(await conflicts(), 1);
});

void t.test('the kept copy replaces nothing unless it is readable and current', async (t) => {
  const { s, good, bad, holds, runDaily, resolve, conflicts } = await corrupted('');
  const keys = s.containers();
  await s.with((ctx) => verifyOnline(ctx, new StageService(ctx), s.mount.find('a').ino));
  const hidden = [s.near, s.far].flatMap((target) => keys.map((key) =>
    ({ target, key, object: target.objects.get(key) })));
  for (const { target, key } of hidden) target.objects.delete(key);
  await t.rejects(resolve('copy'), /the kept copy cannot be read/);
  t.strictSame(await s.read('a'), bad);
  for (const { target, key, object } of hidden) if (object) target.objects.set(key, object);
  await s.mount.write('a', bytesOf('edit'));
  await runDaily(5);
  await t.rejects(resolve('copy'), /written after the conflict/);
  t.strictSame([await conflicts(), holds(good)], [1, true]);
});

void t.test('the periodic pass keeps to its rate', async (t) => {
  const s = await Scene.start(`${ONE}${ON_DEMAND}verify_online: {every: 1d, rate: 10K}\n`);
  await s.mount.write('a', bytesOf('a', 1_024_000));
  await s.once();
  await s.clock.advance(DAY_MS);
  const startMs = s.clock.monotonicMs();
  await s.once();
  t.ok(s.clock.monotonicMs() - startMs >= 100_000);
});
