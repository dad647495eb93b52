/**
 * Objects that a lifecycle rule of their bucket has made cold, behind the agent's back.
 */
import t from 'tap';
import { DAY_MS } from '../../host/archiver/tuning.js';
import { AT_ONCE, Scene, TWO, bytesOf } from './scene.js';

async function cooled(): Promise<Scene> {
  const s = await Scene.start(`${TWO}${AT_ONCE}keep: 1d\n`);
  await s.mount.write('deleted', bytesOf('deleted', 50_000));
  await s.write('kept');
  await s.once();
  for (const [key, object] of s.near.objects) if (key.startsWith('c/')) object.state = 'cold';
  return s;
}

const statesOf = (s: Scene) => s.containers().map((key) => s.near.objects.get(key)?.state);

void t.test('such an object is neither repacked nor retrieved', async (t) => {
  const s = await cooled();
  s.mount.unlink('deleted');
  for (let day = 0; day < 4; day++) {
    await s.clock.advance(DAY_MS);
    t.strictSame(await s.once(), []);
  }
  t.strictSame(statesOf(s), ['cold']);
  t.notOk(s.containers(s.far).some((key) => s.far.objects.get(key)?.bytes.includes('<deleted>')),
    'the warm copy is repacked');
});

void t.test('a reader gets the warm copy, and the cold one only if that is gone', async (t) => {
  const s = await cooled();
  s.agent();
  t.strictSame([await s.read('kept'), statesOf(s)], [bytesOf('kept'), ['cold']]);
  for (const key of s.containers(s.far)) s.far.objects.delete(key);
  const read = s.mount.read('deleted');
  await s.clock.advance(10_000);
  t.strictSame(statesOf(s), ['thawing']);
  s.near.finishThaws();
  t.strictSame(await s.clock.until(read, 600_000), bytesOf('deleted', 50_000));
});
