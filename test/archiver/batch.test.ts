/** The agent's use of batch calls: what they refuse is done with the same care by single calls. */
import t from 'tap';
import type { Filesystem } from '../../host/api/filesystem.js';
import { ALL_SHARES } from '../../host/archiver/state/cursor.js';
import { MovesPass } from '../../host/archiver/agent/moves_pass.js';
import { MINUTE_MS } from '../../host/archiver/tuning.js';
import { InodeBatch } from '../../host/archiver/volume/inode_batch.js';
import { MountedBatch } from '../../host/archiver/volume/mounted_batch.js';
import { releaseFile } from '../../host/archiver/reclaim/release.js';
import { Evidence } from '../../host/archiver/reclaim/release_evidence.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import { StatusReader } from '../../host/archiver/commands/status.js';
import { errnoError } from '../../host/observe/errors.js';
import { forEachLimit } from '../../host/util/async.js';
import { countCalls } from './call_counts.js';
import { FLAGS, ONE, ON_DEMAND, Scene, bytesOf } from './scene.js';
import type { SimBatch } from './sim_batch.js';

void t.test('a refused release looks at the target again after waiting for a slot', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('small');
  await s.once();
  const [object = ''] = s.containers();
  const large = Array.from({ length: 20 }, (_, nr) => `large${nr}`);
  for (const name of large) await s.mount.write(name, bytesOf(name, 20_000));
  await s.once();
  const volume = s.mount.volume();
  const batch = volume.batch as SimBatch;
  batch.release = (files) => Promise.resolve(files.map(() => false));
  const open = volume.open.bind(volume);
  const slow = new Set(large.map((name) => s.mount.find(name).ino));
  volume.open = async (ino) => {
    if (slow.has(ino)) await s.clock.sleep(10 * MINUTE_MS);
    return open(ino);
  };
  s.clock.after(5 * MINUTE_MS, () => s.near.objects.delete(object));
  await s.with(async (ctx) => {
    const [stager, evidence] = [new StageService(ctx), await Evidence.gather(ctx)];
    await forEachLimit([...large, 'small'], evidence.inodes.parallel, async (name) => {
      await releaseFile(ctx, stager, s.mount.find(name).ino, evidence);
    });
  }, volume);
  t.strictSame(s.offline(...large, 'small'), large);
});

void t.test('a change is not based on an outdated snapshot', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('a');
  s.mount.setXattr('a', FLAGS, Buffer.from('x'));
  s.cluster.commitAll();
  let runs = 0;
  await s.with((ctx) => new InodeBatch(ctx).use(s.mount.find('a').ino, async (file) => {
    const value = await file.getXattr(FLAGS);
    if (runs++ === 0) s.mount.setXattr('a', FLAGS, Buffer.from('xy'));
    await file.setXattr(FLAGS, Buffer.from(`${String(value)}z`));
  }));
  t.equal(s.flags('a'), 'xyz');
});

void t.test('after a directory rename, only files that need a copy are opened', async (t) => {
  const s = await Scene.start('targets: {near: {folder: /n}}\n'
    + `rules: [{match: "tmp/*.log", copies: []}, {copies: [near]}]\n${ON_DEMAND}`);
  const names = Array.from({ length: 200 }, (_, nr) => `tmp/f${nr}`);
  s.mount.mkdir('tmp');
  await s.write(...names, 'tmp/a.log');
  await s.once();
  const volume = s.mount.volume();
  const calls = countCalls(volume, names.map((name) => s.mount.find(name)));
  let getxattrs = 0;
  volume.onStep = (op) => { if (op.startsWith('getxattr')) getxattrs++; };
  s.mount.rename('tmp', 'kept');
  s.cluster.commitAll();
  const status = await s.with((ctx) => new StatusReader(ctx).read(), volume);
  t.equal(status.uncopied.files, 1);
  t.ok(await s.with((ctx) => new MovesPass(ctx).run(ALL_SHARES, s.cluster.committedSeq), volume));
  t.equal(calls.opens, 0);
  t.ok(getxattrs > 0 && getxattrs < names.length, `${getxattrs} getxattr calls`);
  await s.once();
  t.strictSame(s.copied('kept/a.log'), ['kept/a.log']);
});

void t.test('a call that fails as a whole refuses its inodes', async (t) => {
  for (const [errno, isSupported] of [['ENOMEM', true], ['ENOTTY', false], ['EPERM', false]] as const) {
    const fail = (): Promise<never> => Promise.reject(errnoError(errno));
    const batch = new MountedBatch({ describeInodes: fail, releaseInodes: fail } as unknown as Filesystem);
    t.strictSame([await batch.describe([2n], 0), await batch.release([{ ino: 2n, dataVersion: 1n }]),
      batch.isSupported], [[null], [false], isSupported], errno);
  }
});
