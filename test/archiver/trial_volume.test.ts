/** What a volume that is not the owner may release. The oracle is archive-ownership.md. */
import t from 'tap';
import { FileCommands } from '../../host/archiver/commands/file_commands.js';
import { copyNow } from '../../host/archiver/copy/copy_now.js';
import { recordOwner } from '../../host/archiver/keeper/owner_renewal.js';
import { rebuild } from '../../host/archiver/recovery/rebuild.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import { verifyCatalogue } from '../../host/archiver/store/verify.js';
import { MINUTE_MS } from '../../host/archiver/tuning.js';
import { asScoutfsError } from '../../host/observe/errors.js';
import { command, takeover } from './restore/site.js';
import { ONE, ON_DEMAND, Scene, bytesOf } from './scene.js';
import type { SimMount } from './sim_cluster.js';
import { SimCluster, countBlocks } from './sim_cluster.js';
import { loadDump, simRoot } from './sim_tree.js';
import type { SimVolume } from './sim_volume.js';

const NAMES = ['a', 'b', 'c', 'd'];
const FILE_BYTES = 40 * 4096;

async function started(): Promise<Scene> {
  const s = await Scene.start(ONE + ON_DEMAND);
  for (const name of NAMES) await s.mount.write(name, bytesOf(name, FILE_BYTES));
  await s.once();
  return s;
}

async function rebuilt(s: Scene, drill: boolean): Promise<SimMount> {
  const mount = new SimCluster(s.clock, 2n).mount();
  const volume = mount.volume();
  await command(s, {},
    (recovery, { policyText }) => rebuild(recovery, volume, policyText, simRoot(volume), { drill }));
  await s.clock.advance(1000);
  return mount;
}

/** A drill, or a volume that was rebuilt beside an owner with a lease. */
async function trial(isDrill: boolean): Promise<{ s: Scene; mount: SimMount }> {
  const s = await started();
  if (!isDrill) {
    const agent = s.agent();
    await s.clock.advance(2000);
    agent.kill();
  }
  return { s, mount: await rebuilt(s, isDrill) };
}

/** `archive stage` and `archive release`. @returns `released`, or why not */
async function stageAndRelease(s: Scene, mount: SimMount, name: string,
  between?: () => unknown, volume = (): SimVolume => mount.volume()): Promise<string> {
  const { ino } = mount.find(name);
  await s.with((ctx) => new StageService(ctx).stageFiles([ino]), volume());
  await between?.();

  let reason = '';
  await s.with((ctx) => FileCommands.run(ctx, (commands) => commands.release([{ ino }],
    (_, result) => { reason = 'reason' in result ? result.reason : ''; })), volume())
    .catch((e: unknown) => { reason = asScoutfsError(e).message; });
  return countBlocks(mount.find(name), 'online') === 0 ? 'released' : reason;
}

function watchWrites({ near }: Scene): string[] {
  const writes: string[] = [];
  near.onStep = ({ op, key }) => {
    if (op === 'put' || op === 'delete') writes.push(`${op} ${key}`);
  };
  return writes;
}

for (const isDrill of [true, false]) {
  const kind = isDrill ? 'a drill' : 'a volume that was rebuilt beside the owner';

  void t.test(`${kind} releases only what a target has`, async (t) => {
    const { s, mount } = await trial(isDrill);
    const writes = watchWrites(s);
    const releases = (name: string, between?: () => unknown): Promise<string> =>
      stageAndRelease(s, mount, name, between);

    t.equal(await releases('a'), 'released');
    t.match(await releases('b', () => mount.write('b', Buffer.from('changed'))), /no copy/);
    t.match(await releases('c', () => mount.find('c').blocks
      .set(0, { bytes: Buffer.alloc(4096, '!'), state: 'online' })), /differ/);
    t.match(await releases('d', () => {
      for (const key of s.containers()) s.near.objects.delete(key);
    }), /copy on near is missing/);
    t.strictSame(writes, []);
  });

  void t.test(`${kind} reads more than its data device holds`, async (t) => {
    const { s, mount } = await trial(isDrill);
    const writes = watchWrites(s);
    mount.cluster.capacityBytes = 1.5 * FILE_BYTES;
    s.agent(mount);

    for (const name of NAMES) {
      const bytes = await s.clock.until(mount.read(name), 2 * MINUTE_MS);
      t.ok(bytes.equals(bytesOf(name, FILE_BYTES)), name);
    }
    t.strictSame(writes, []);
  });
}

void t.test('a former owner, a clone and a loaded dump release nothing', async (t) => {
  const s = await started();
  s.cluster.commitAll();
  const dump = loadDump(s.cluster.clone()).mount();
  const clone = s.cluster.clone().mount();
  const cloneVolume = (): SimVolume =>
    Object.assign(clone.volume(), { cloneId: () => Promise.resolve(5) });
  t.match(await stageAndRelease(s, clone, 'a', undefined, cloneVolume), /is a clone/);

  const heir = await rebuilt(s, false);
  await s.once(heir.volume());
  t.match(await stageAndRelease(s, s.mount, 'a'), /owns the archive/);
  t.match(await stageAndRelease(s, dump, 'a'), /owns the archive/);

  await takeover(s);
  t.match(await stageAndRelease(s, heir, 'a'), /owns the archive/, 'a former interim owner');
});

void t.test('a rebuilt volume keeps a file that it has copied as the interim owner', async (t) => {
  const s = await started();
  const heir = await rebuilt(s, false);
  await heir.write('own', bytesOf('own'));
  const { ino } = heir.find('own');
  await s.with(async (ctx) => {
    await recordOwner(ctx, 'leave');
    await ctx.state.settle(ctx.clock);
    await copyNow(ctx, [ino]);
  }, heir.volume());

  await takeover(s);
  t.match(await stageAndRelease(s, heir, 'own'), /no longer the owner/);
});

void t.test('a drill verifies the catalogue, and repairs nothing', async (t) => {
  const { s, mount } = await trial(true);
  const writes = watchWrites(s);
  t.match(await s.with(verifyCatalogue, mount.volume()), { corrupt: 0, errors: { length: 0 } });

  s.near.corrupt([...s.near.objects.keys()].find((key) => /^n\/\d/.test(key)) ?? '', 40);
  t.match(await s.with(verifyCatalogue, mount.volume()), { corrupt: 1, lost: { length: 1 } });
  t.strictSame(writes, []);
});

void t.test('a drill reports a part that a target lacks', async (t) => {
  const { s, mount } = await trial(true);
  await s.write('later');
  await s.once();

  s.near.objects.delete([...s.near.objects.keys()].find((key) => /^n\/\d/.test(key)) ?? '');
  t.strictSame((await s.with(verifyCatalogue, mount.volume())).errors,
    ['target near lacks catalogue part 1']);
});

void t.test('a dump of a drill releases nothing', async (t) => {
  const { s, mount } = await trial(true);
  mount.cluster.commitAll();
  t.match(await stageAndRelease(s, loadDump(mount.cluster.clone()).mount(), 'a'), /--drill/);
});
