/** What `init`, `policy`, `forget`, `adopt`, `resolve` and `status` refuse and report. */
import t from 'tap';
import { restoreIdentity } from '../../host/archiver/recovery/adopt.js';
import { Context } from '../../host/archiver/store/context.js';
import { dryRun } from '../../host/archiver/commands/dry_run.js';
import { resolveConflict } from '../../host/archiver/commands/resolve.js';
import { forgetTarget, initArchive, readPolicy } from '../../host/archiver/commands/setup.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import { STATE_DIR } from '../../host/archiver/volume/state_paths.js';
import { StatusReader } from '../../host/archiver/commands/status.js';
import { MARKER_KEY, README_KEY } from '../../host/archiver/targets/marker.js';
import { TARGET_README } from '../../host/archiver/targets/readme.js';
import { TargetError } from '../../host/archiver/targets/target.js';
import { errnoOf } from '../lib/server.js';
import { KEYS } from './codec_rig.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';
import {
  adopt, archived, corruptBlock, failing, recover, stage, verifyFile,
} from './scene_steps.js';
import { SimCluster } from './sim_cluster.js';
import type { SimVolume } from './sim_volume.js';

const parse = (text: string) => readPolicy(Buffer.from(text), 'policy');
const init = (s: Scene, volume?: SimVolume): Promise<string> =>
  s.clock.until(initArchive(s.effects(volume), parse(TWO)));
const resolve = (s: Scene, side: 'disk' | 'copy', volume?: SimVolume): Promise<boolean> =>
  s.with((ctx) => resolveConflict(ctx, new StageService(ctx), s.mount.find('a').ino, side), volume);

void t.test('init can be repeated after a failure, and never replaces an archive', async (t) => {
  const s = new Scene(false);
  s.far.capacityBytes = 0;
  await t.rejects(init(s), /no space/);
  s.far.capacityBytes = Infinity;
  const id = await init(s);
  await t.rejects(init(s), /has an archive already/);
  const other = new SimCluster(s.clock, 2n).mount();
  await t.rejects(init(s, other.volume()), /holds another archive/);
  t.equal(other.lookup(STATE_DIR), undefined);
  t.match(await s.status(), { id, targets: [{ reachable: true }, { reachable: true }] });
});

void t.test('init claims no target that has foreign objects under its keys', async (t) => {
  const [s, old] = [new Scene(false), await archived(TWO)];
  const readme = (text: string) => s.far.put(README_KEY, [Buffer.from(text)]);
  await s.clock.until(readme('x'.repeat(1 << 20)));
  await t.rejects(init(s), /far: README.txt exists/);
  t.equal(s.near.objects.size, 0, 'all targets are checked first');
  await s.clock.until(readme(`${TARGET_README.split('\n')[0]}\nof an earlier release\n`));
  await init(s);
  t.equal(s.far.objects.get(README_KEY)?.bytes.toString(), TARGET_README);

  old.near.objects.delete(MARKER_KEY);
  await t.rejects(init(old, new SimCluster(old.clock, 2n).mount().volume()),
    /near: it has the catalogue of an archive/);
});

void t.test('a state directory that is not private to root is refused', async (t) => {
  for (const change of [{ uid: 1000 }, { mode: 0o40770 }, { mode: 0o120700 }]) {
    const s = await Scene.start(TWO);
    Object.assign(s.mount.find(STATE_DIR), change);
    t.equal(await errnoOf(s.once()), 'EPERM');
    t.equal(await errnoOf(init(s)), 'EPERM');
  }
});

void t.test('bad input', async (t) => {
  t.throws(() => parse(`${ONE}#${'"'.repeat(40_000)}`), /must be smaller/);
  t.throws(() => parse(ONE.replace('[{', '[{match: "[z-a]", copies: []}, {')), /line 2.*glob/);
  const s = await archived(ONE + ON_DEMAND);
  await t.rejects(s.with((ctx) => forgetTarget(ctx, 'typo')), /no target "typo"; it has near/);
  await t.rejects(resolve(s, 'copy'), /no conflict/);
});

void t.test('a command times out if another mount does not commit', async (t) => {
  const s = await Scene.start(ONE);
  s.cluster.mount().seq = s.cluster.nextSeq();
  t.equal(await errnoOf(s.once()), 'ETIMEDOUT');
});

void t.test('a dry run counts what would be copied and released', async (t) => {
  const s = await archived(ONE + ON_DEMAND, 8192);
  for (const name of ['b', 'c', 'pin', 'tmp', 'bad']) await s.mount.write(name, bytesOf(name, 8192));
  s.cluster.capacityBytes = 6 * 8192;
  const rules = ONE.replace('[{',
    '[{match: tmp, copies: []}, {match: pin, copies: [near], release: never}, {');
  const run = (stay: string) => dryRun(s.effects(failing(s, 'bad', 'stat', 'EIO')),
    parse(`${rules}release: {high: 90%, low: 70%, stay: ${stay}}`).policy, () => undefined);
  const amount = (files: number) => ({ files, bytes: files * 8192 });
  t.match(await run('0s'), { rules: [1, 1, 3].map(amount), targets: { near: amount(4) },
    copy: amount(3), releasable: amount(3), release: amount(2), unreadable: 1 });
  t.strictSame((await run('1h')).release, amount(0));
});

void t.test('adopt refuses the archive of another volume', async (t) => {
  const s = await archived(ONE + AT_ONCE);
  await s.clock.advance(1000);
  const other = new SimCluster(s.clock, 2n).mount();
  await t.rejects(recover(s, (r) => restoreIdentity(r, other.volume(), ONE)), /another volume/);
  t.equal(other.lookup(STATE_DIR), undefined);
});

void t.test('adopt with an unreachable target needs --allow-gaps, and exits 1', async (t) => {
  const s = await archived(TWO + AT_ONCE);
  s.far.failing = 'down';
  await t.rejects(adopt(s), /--allow-gaps/);
  t.match(await adopt(s, true), { status: 1, withoutData: 0 });
});

void t.test('adopt reports a file whose container is gone', async (t) => {
  const s = await archived(ONE + AT_ONCE);
  for (const key of s.containers()) s.near.objects.delete(key);
  t.match(await adopt(s), { status: 1, withoutData: 1 });
});

void t.test('adopt does not succeed if the containers cannot be listed', async (t) => {
  const s = await archived(ONE + AT_ONCE);
  s.near.onStep = ({ key }) => { if (key === 'c/') throw new TargetError('down', 'near', 'down'); };
  t.match(await adopt(s), { status: 1 });
  t.equal(await stage(s, 'a'), 'done');
});

void t.test('resolve changes nothing until both sides are safe', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  const [kept] = s.containers();
  corruptBlock(s, 'a');
  const disk = await s.read('a');
  await verifyFile(s, 'a');
  t.equal(await errnoOf(resolve(s, 'disk', failing(s, 'a', 'read', 'EIO'))), 'EIO');
  const down = new TargetError('down', 'near', 'down');
  s.near.onStep = ({ op, key }) => { if (op === 'put' && key.startsWith('c/')) throw down; };
  await t.rejects(resolve(s, 'copy'), /must be archived first/);
  s.near.onStep = ({ key }) => { if (key === kept) throw down; };
  await t.rejects(resolve(s, 'copy'), /cannot be read now/);
  t.ok((await s.read('a')).equals(disk));
  s.near.onStep = null;
  await resolve(s, 'copy');
  t.ok((await s.read('a')).equals(bytesOf('a')));
});

async function withoutKeptRecord(): Promise<Scene> {
  const s = await archived(ONE + ON_DEMAND);
  corruptBlock(s, 'a');
  await verifyFile(s, 'a');
  await s.once();
  s.mount.setXattr('a', 'scoutfs.hide.arc.1', null);
  return s;
}

void t.test('resolve takes the lost record of a kept copy from the catalogue', async (t) => {
  const s = await withoutKeptRecord();
  t.ok(await resolve(s, 'copy'));

  s.agent();
  t.strictSame(await s.read('a'), bytesOf('a'));
});

void t.test('resolve refuses a kept copy whose record the catalogue has lost too', async (t) => {
  const s = await withoutKeptRecord();
  await s.once();
  await t.rejects(resolve(s, 'copy'), /--keep disk/);
  t.ok(await resolve(s, 'disk'));
});

void t.test('status counts beyond its examples, and flags a partial count', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('a', 'b');
  s.cluster.commitAll();
  await using ctx = await Context.open(s.effects());
  const reader = new StatusReader(ctx);
  t.match((await reader.read({ inodesMax: 1 })).uncopied, { complete: false });
  t.match((await reader.read()).uncopied, { complete: true, files: 2 });
  await s.once();
  t.equal((await reader.read()).uncopied.files, 0);
  for (const name of ['a', 'b']) {
    corruptBlock(s, name);
    await verifyFile(s, name);
  }
  s.cluster.commitAll();
  const { conflicts, failed } = await reader.read({ examplesMax: 1 });
  for (const { files, examples } of [conflicts, failed]) t.strictSame([files, examples.length], [2, 1]);
});

void t.test('status names a key that only parts in the middle of the catalogue need', async (t) => {
  const trust = `trust: [${KEYS.map(({ recipient }) => recipient).join()}]`;
  const policies = KEYS.map(({ recipient }) =>
    `targets: {near: {folder: /n, encrypt: [${recipient}], recipients: 1, ${trust}, identity: /id}}`);
  const s = await Scene.start(policies[0] ?? '');
  s.secrets.set('/id', KEYS.map(({ identity }) => identity).join('\n'));
  for (const [nr, policy] of policies.entries()) {
    await s.setPolicy(policy);
    s.mount.mkdir(`d${nr}`);
    await s.once();
  }
  t.strictSame((await s.status()).targets[0]?.keys?.needs.flatMap((n) => n.recipients).sort(),
    KEYS.map(({ recipient }) => recipient).sort());
});
