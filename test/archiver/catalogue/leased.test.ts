/** The deletion of a file is recorded even if the file was leased or unreadable before. */
import t from 'tap';
import { ONE, ON_DEMAND, Scene } from '../scene.js';
import { failing, leased } from '../scene_steps.js';
import type { SimVolume } from '../sim_volume.js';
import { namespaceOf, snapshotOf } from './oracle.js';

async function start(): Promise<Scene> {
  const s = await Scene.start(ONE + ON_DEMAND);
  s.mount.mkdir('old');
  await s.write('old/a', 'old/b');
  await s.once();
  return s;
}

/** @returns the files that the catalogue has afterwards */
async function writePart(s: Scene, volume?: SimVolume): Promise<string[]> {
  s.cluster.commitAll();
  const { archive } = await s.with(async ({ catalogue }) => {
    await catalogue.write({ drain: true });
    return catalogue.list();
  }, volume);
  const found = await namespaceOf(await snapshotOf([s.near], archive));
  return [...found.values()].flatMap(({ paths }) => paths).filter((path) => /\/[ab]$/.test(path)).sort();
}

for (const state of ['leased', 'unreadable']) {
  void t.test(`a file that is moved to a new directory while ${state}`, async (t) => {
    const s = await start();
    s.mount.mkdir('new');
    s.mount.rename('old/a', 'new/a');
    const volume = state === 'leased' ? leased(s, 'new/a') : failing(s, 'new/a', 'stat', 'EIO');
    t.strictSame(await writePart(s, volume), ['old/a', 'old/b']);

    s.mount.unlink('new/a');
    t.strictSame(await writePart(s), ['old/b']);
  });
}

void t.test('a leased file that loses its last name while it is open', async (t) => {
  const s = await start();
  const { ino } = s.mount.find('old/a');
  const volume = leased(s, 'old/a');
  const open = volume.open.bind(volume);
  const file = await s.clock.until(open(ino));
  if (file !== null) file[Symbol.asyncDispose] = () => Promise.resolve();
  volume.open = (each) => (each === ino ? Promise.resolve(file) : open(each));
  s.mount.unlink('old/a');
  t.strictSame(await writePart(s, volume), ['old/b']);
});
