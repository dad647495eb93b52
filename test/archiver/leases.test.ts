/**
 * A catalogue part leaves out a file that has a write lease, and its cursor passes that file.
 */
import t from 'tap';
import { Keeper } from '../../host/archiver/agent/keeper.js';
import { releaseFile } from '../../host/archiver/reclaim/release_all.js';
import { Evidence } from '../../host/archiver/reclaim/release_evidence.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import { errnoError } from '../../host/observe/errors.js';
import { ONE, ON_DEMAND, Scene } from './scene.js';
import type { SimVolume } from './sim_volume.js';

/** The view of a process that cannot open one file. */
function withLease(s: Scene, leased: bigint): SimVolume {
  const volume = s.mount.volume();
  if (volume.batch !== null) volume.batch.refuses = (ino) => ino === leased;
  const open = volume.open.bind(volume);
  volume.open = async (ino) => {
    const file = await open(ino);
    if (file !== null && ino === leased) file.stat = () => Promise.reject(errnoError('EAGAIN'));
    return file;
  };
  return volume;
}

void t.test('a file that the catalogue has left out is not released', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('old');
  await s.once();
  s.mount.rename('old', 'new');
  const { ino } = s.mount.find('new');
  const release = async (): Promise<string> => (await s.with(async (ctx) =>
    releaseFile(ctx, new StageService(ctx), ino, await Evidence.gather(ctx)))).outcome;
  // The first part marks the file, which moves it. The second finds the mark and passes it.
  for (let part = 0; part < 2; part++) {
    await s.write(`other${part}`);
    s.cluster.commitAll();
    await s.with((ctx) => new Keeper(ctx).writeCatalogue(0), withLease(s, ino));
  }
  t.equal(await release(), 'refused', 'the lease has ended, but the mark is still there');
  await s.once();
  await s.once();
  t.equal(await release(), 'released');
});
