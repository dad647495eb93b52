/** A successful stage removes the mark of a failed one. */
import t from 'tap';
import { markFailed } from '../../host/archiver/store/inspect.js';
import { errnoOf } from '../lib/server.js';
import type { Scene } from './scene.js';
import { AT_ONCE, ONE, bytesOf } from './scene.js';
import { archived, stage } from './scene_steps.js';

const SEGMENTS_BYTES = 200_000;

async function failedFiles(s: Scene): Promise<number> {
  await s.clock.advance(2000);
  return (await s.status()).failed.files;
}

function ctimeNsOf(s: Scene, name: string): Promise<bigint | undefined> {
  return s.with(async ({ volume }) => {
    await using file = await volume.open(s.mount.find(name).ino);
    return file?.posix.ctimeNs;
  });
}

void t.test('a read after the missing object has returned', async (t) => {
  const s = await archived(ONE + AT_ONCE);
  const objects = [...s.near.objects].filter(([key]) => key.startsWith('c/'));
  for (const [key] of objects) s.near.objects.delete(key);
  s.agent();
  t.equal(await errnoOf(s.read('a')), 'EIO');
  t.equal(await failedFiles(s), 1);

  for (const [key, object] of objects) s.near.objects.set(key, object);
  const ctimeNs = await ctimeNsOf(s, 'a');
  t.ok((await s.read('a')).equals(bytesOf('a')));
  t.equal(await failedFiles(s), 0);
  t.equal(await ctimeNsOf(s, 'a'), ctimeNs, 'tar would report a changed file');
});

void t.test('a command removes only the mark of a stage', async (t) => {
  for (const step of ['stage', 'verify'] as const) {
    const s = await archived(ONE + AT_ONCE, SEGMENTS_BYTES);
    await s.with((ctx) => markFailed(ctx, s.mount.find('a').ino, step, new Error('injected')));

    t.equal(await stage(s, 'a'), 'done');
    t.equal(await failedFiles(s), step === 'stage' ? 0 : 1, step);
  }
});

void t.test('the mark stays while one segment is lost', async (t) => {
  const s = await archived(ONE + AT_ONCE, SEGMENTS_BYTES);
  s.near.objects.delete(s.containers().at(-1) ?? '');
  await s.with((ctx) => markFailed(ctx, s.mount.find('a').ino, 'stage', new Error('injected')));

  t.equal(await stage(s, 'a'), 'lost');
  t.equal(await failedFiles(s), 1);
});
