/**
 * A released file occupies no space, wherever it had preallocated blocks, and reads as before.
 * Automatic preallocation past EOF counts against a pin, until the file's copy frees it.
 */
import t from 'tap';
import { UserFiles } from '../../host/archiver/commands/user_files.js';
import { errnoError } from '../../host/observe/errors.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene, bytesOf } from './scene.js';
import { release, stage } from './scene_steps.js';
import { ALICE } from './users/in_process.js';

const SIZE = 1_000_001;
/** The offsets of the data in a preallocated file. */
const LAYOUTS = { start: [0], 'two places': [200_000, 800_000], dense: [0, 135_168], none: [] };

async function preallocated(policy: string, offsets: readonly number[]): Promise<[Scene, Buffer]> {
  const s = await Scene.start(policy);
  s.mount.create('a', 0o100644);
  s.mount.growByFallocate('a', SIZE);
  for (const offset of offsets) await s.mount.write('a', bytesOf('a'), offset);
  return [s, await s.read('a')];
}

function usedBytes(s: Scene): number {
  s.cluster.commitAll();
  return s.cluster.usedBytes();
}

for (const [name, offsets] of Object.entries(LAYOUTS)) {
  void t.test(`data: ${name}`, async (t) => {
    for (const hasBatchCalls of [true, false]) {
      const [s, contents] = await preallocated(ONE + AT_ONCE, offsets);
      const volume = s.mount.volume();
      if (!hasBatchCalls) volume.batch = null;
      t.strictSame(await s.once(volume), []);
      t.equal(usedBytes(s), 0);
      t.equal(await stage(s, 'a'), 'done');
      t.ok((await s.read('a')).equals(contents));
      t.ok(usedBytes(s) < SIZE / 4, 'staging does not write the zeros');
    }
  });
}

void t.test('a reservation that cannot become a hole stays, and is never staged', async (t) => {
  const [s, contents] = await preallocated(ONE + AT_ONCE, [0]);
  s.mount.find('a').retention = true;
  const onlineBytes = usedBytes(s);
  for (let round = 0; round < 2; round++) {
    await s.once();
    t.strictSame(s.offline('a'), ['a']);
    t.ok(onlineBytes - usedBytes(s) < SIZE / 4, 'staging needs no more room than the data');
    await stage(s, 'a');
    t.ok((await s.read('a')).equals(contents));
  }
});

void t.test('likewise on a module without PUNCH_OFFLINE', async (t) => {
  const [s] = await preallocated(ONE + ON_DEMAND, [0]);
  await s.once();
  const [onlineBytes, volume] = [usedBytes(s), s.mount.volume()];
  volume.onStep = (op) => (op === 'punch' ? Promise.reject(errnoError('ENOTTY')) : undefined);
  t.match(await release(s, 'a', volume), { outcome: 'released' });
  t.ok(onlineBytes - usedBytes(s) < SIZE / 4);
});

void t.test('blocks past the EOF of an offline file', async (t) => {
  const [s] = await preallocated(ONE + AT_ONCE, [0]);
  await s.once();
  s.mount.dirty(s.mount.find('a').ino).blocks
    .set(1000, { bytes: Buffer.alloc(4096), state: 'unwritten' });
  await s.once();
  t.equal(usedBytes(s), 0);
});

void t.test('a write into the preallocated range during the release survives', async (t) => {
  const [s] = await preallocated(ONE + ON_DEMAND, []);
  await s.once();
  const volume = s.mount.volume();
  volume.onStep = async (op) => { if (op === 'release') await s.write('a'); };
  t.match(await release(s, 'a', volume), { outcome: 'refused', reason: /changed/ });
  t.ok((await s.read('a')).includes(bytesOf('a')));
});

/** A file of 16 blocks, followed by preallocated ones. */
async function withTail(s: Scene, name: string, tailBlocks: number): Promise<void> {
  await s.mount.write(name, bytesOf(name, 16 * 4096));
  const { blocks } = s.mount.dirty(s.mount.find(name).ino);
  for (let nr = 16; nr < 16 + tailBlocks; nr++) {
    blocks.set(nr, { bytes: Buffer.alloc(4096), state: 'unwritten' });
  }
}

void t.test('a copy frees the automatic preallocation past EOF, and no reservation', async (t) => {
  for (const hasBatchCalls of [true, false]) {
    const s = await Scene.start(ONE + ON_DEMAND);
    await withTail(s, 'automatic', 15);
    await withTail(s, 'reserved', 40);
    await withTail(s, 'written', 15);
    const volume = Object.assign(s.mount.volume(), !hasBatchCalls && { batch: null }, {
      openFor: (ino: bigint) =>
        Promise.resolve(ino === s.mount.find('written').ino ? 'writing' : null),
    });

    t.strictSame(await s.once(volume), []);
    const names = ['automatic', 'reserved', 'written'];
    t.strictSame(names.map((name) => s.mount.find(name).blocks.size), [16, 56, 31]);
    t.strictSame([s.copied(...names), s.offline(...names)], [names, []]);
  }
});

void t.test('a pin counts the blocks past EOF', async (t) => {
  const s = await Scene.start(`${ONE}users: {pin_limit: 100K}\n`);
  await withTail(s, 'a', 15);
  const file = Object.assign(s.mount.find('a'), { uid: ALICE.uid });

  const reply = await s.with((ctx) =>
    new UserFiles(ctx, ALICE, ctx.stop, [file.ino]).pin({ forMs: null }));
  t.match(reply, { refusal: /need 124/ });
});
