/** `status` exits with 1 if a file has no data or no target responds, and otherwise with 0. */
import t from 'tap';
import { UNRECORDED } from '../../host/archiver/copy/copy_now.js';
import { markFailed } from '../../host/archiver/store/inspect.js';
import { errnoError } from '../../host/observe/errors.js';
import { exitStatusOf } from '../../host/cli/archive/status.js';
import type { MemoryTarget } from './memory_target.js';
import type { Scene } from './scene.js';
import { ONE, ON_DEMAND, TWO } from './scene.js';
import { archived, release, stage } from './scene_steps.js';

const exitStatus = async (s: Scene): Promise<number> => exitStatusOf(await s.status());

function deleteContainers({ objects }: MemoryTarget): void {
  for (const key of objects.keys()) if (key.startsWith('c/')) objects.delete(key);
}

void t.test('the copies of a released file disappear', async (t) => {
  const s = await archived(TWO + ON_DEMAND);
  await release(s, 'a');
  await s.write('uncopied');
  t.equal(await exitStatus(s), 0, 'a backlog');

  deleteContainers(s.near);
  t.equal(await exitStatus(s), 0, 'one copy is left');
  deleteContainers(s.far);
  t.equal(await exitStatus(s), 1, 'only the probe has found that');
  await stage(s, 'a');
  t.equal(await exitStatus(s), 1, 'a failed read has marked the copies');
});

void t.test('an online file loses its copy', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  deleteContainers(s.near);
  t.equal(await exitStatus(s), 0);
});

void t.test('a released file loses its record', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  await release(s, 'a');
  for (const name of [...s.mount.find('a').xattrs.keys()]) s.mount.setXattr('a', name, null);
  t.equal(await exitStatus(s), 1);
});

void t.test('targets are down', async (t) => {
  const s = await archived(TWO + ON_DEMAND);
  s.near.failing = 'down';
  t.equal(await exitStatus(s), 0);
  s.far.failing = 'down';
  t.equal(await exitStatus(s), 1);
});

void t.test('many failed files do not hide one without a record', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  const names = Array.from({ length: 12 }, (_, i) => `f${i}`);
  for (const name of [...names, 'last']) await s.write(name);
  await s.once();
  await release(s, 'last');
  await s.with(async (ctx) => {
    for (const name of names) {
      await markFailed(ctx, s.mount.find(name).ino, 'release', errnoError('EIO', 'injected'));
    }
  });
  t.equal(await exitStatus(s), 0);

  for (const name of [...s.mount.find('last').xattrs.keys()]) s.mount.setXattr('last', name, null);
  t.equal(await exitStatus(s), 1, 'no agent has come to it');
  await s.with((ctx) =>
    markFailed(ctx, s.mount.find('last').ino, 'stage', errnoError('ENODATA', UNRECORDED)));
  t.equal(await exitStatus(s), 1, 'it has failed too');
});
