/**
 * Files that are larger than the data device are read through it, with the default `stay`, and
 * the releases behind the reader keep the conditions of every other release.
 */
import { createHash } from 'node:crypto';
import t from 'tap';
import { HOUR_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import { releaseFile } from '../../host/archiver/reclaim/release_all.js';
import { Evidence } from '../../host/archiver/reclaim/release_evidence.js';
import { StageService, TOO_LARGE } from '../../host/archiver/stage/stage.js';
import { errnoOf } from '../lib/server.js';
import { ONE, ON_DEMAND, Scene } from './scene.js';
import { countBlocks } from './sim_cluster.js';

/** That of `Scene`. */
const SEGMENT = 65_536;
const SIZE = 32 * SEGMENT + 100;
/** Not a divisor of a segment, so that requests cross the boundaries. */
const REQUEST = 7000;
const DATA = createHash('shake256', { outputLength: SIZE }).update('large').digest();

/** A released file `large` on a device of this size, and an online file `other`. */
async function sceneWith(capacityBytes: number): Promise<Scene> {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.mount.write('large', DATA);
  await s.write('other');
  await s.once();
  await s.with(async (ctx) =>
    releaseFile(ctx, new StageService(ctx), s.mount.find('large').ino, await Evidence.gather(ctx)));
  await s.once();
  s.cluster.capacityBytes = capacityBytes;
  return s;
}

/** @returns whether the data was right, and the most that was online */
async function stream(s: Scene, from = 0, to = SIZE): Promise<{ isSame: boolean; most: number }> {
  let [isSame, most] = [true, 0];
  for (let at = from; at < to; at += REQUEST) {
    isSame &&= (await s.mount.read('large', at, REQUEST)).equals(DATA.subarray(at, at + REQUEST));
    most = Math.max(most, countBlocks(s.mount.find('large'), 'online') * 4096);
    await s.clock.sleep(20);
  }
  return { isSame, most };
}

const parts = (s: Scene): number => [...s.near.objects.keys()].filter((k) => k[0] === 'n').length;

t.setTimeout(10 * MINUTE_MS);

void t.test('one reader', async (t) => {
  const s = await sceneWith(8 * SEGMENT);
  s.agent();
  await s.clock.advance(MINUTE_MS);
  const before = parts(s);
  const stat = s.near.stat.bind(s.near);
  let stats = 0;
  s.near.stat = (...args) => {
    stats++;
    return stat(...args);
  };
  const { isSame, most } = await s.clock.until(stream(s), HOUR_MS);
  t.ok(isSame, 'reads four times the device');
  t.ok(most <= 5 * SEGMENT, `with ${most / SEGMENT} segments online`);
  t.ok(stats <= 3 * SIZE / SEGMENT, `and ${stats} checks of objects`);
  t.strictSame(s.offline('other'), [], 'other files stay online');
  t.equal(parts(s), before, 'no release has waited for a catalogue part');
  t.strictSame((await s.status()).failed.files, 0);
});

void t.test('a file that is renamed while it is read', async (t) => {
  const s = await sceneWith(8 * SEGMENT);
  s.agent();
  await s.clock.until(stream(s, 0, 4 * SEGMENT), HOUR_MS);
  const before = parts(s);
  s.mount.rename('large', 'away');
  s.mount.rename('away', 'large');
  t.ok((await s.clock.until(stream(s, 4 * SEGMENT, 20 * SEGMENT), HOUR_MS)).isSame);
  t.equal(parts(s), before + 1, 'needs one catalogue part');
  t.strictSame(s.offline('other'), [], 'and no space of other files');
});

void t.test('two readers, and one that reads backwards', async (t) => {
  const s = await sceneWith(8 * SEGMENT);
  s.agent();
  const both = await s.clock.until(Promise.all([stream(s), stream(s, SIZE >> 1)]), HOUR_MS);
  t.ok(both.every(({ isSame }) => isSame));
  for (let at = SIZE - REQUEST; at > 0; at -= 2 * SEGMENT) {
    t.ok((await s.clock.until(stream(s, at, at + 1), HOUR_MS)).isSame, `at ${at}`);
  }
});

void t.test('a device that is smaller than one segment', async (t) => {
  const s = await sceneWith(SEGMENT * 3 / 4);
  const first = s.agent();
  t.ok((await s.clock.until(stream(s, 0, 2.5 * SEGMENT), HOUR_MS)).isSame);
  first.kill();
  s.agent();
  t.ok((await s.clock.until(stream(s, 4 * SEGMENT, 8 * SEGMENT), HOUR_MS)).isSame,
    'the next agent releases pieces that it has not staged');

  const from = 10 * SEGMENT;
  for (const key of s.containers()) {
    const at = s.near.objects.get(key)?.bytes.indexOf(DATA.subarray(from, from + 64)) ?? -1;
    if (at >= 0) s.near.corrupt(key, at + SEGMENT - 1);
  }
  t.equal(await errnoOf(s.clock.until(s.mount.read('large', from, 1), HOUR_MS)), 'EIO',
    'no piece of a corrupt segment is staged');
});

void t.test('what needs the whole file fails at once', async (t) => {
  const s = await sceneWith(8 * SEGMENT);
  const { ino } = s.mount.find('large');
  t.strictSame((await s.with((ctx) => new StageService(ctx).stageFiles([ino]))).get(ino),
    { outcome: 'error', reason: TOO_LARGE });
  s.agent();
  t.equal(await errnoOf(s.clock.until(s.mount.write('large', Buffer.from('x')), MINUTE_MS)),
    'ENOSPC');
  t.equal((await s.status()).failed.files, 0, 'the file has no failure mark');
});

void t.test('only a line that the catalogue has spares a part', async (t) => {
  const changes: Record<string, (s: Scene) => void> = {
    nothing: () => undefined,
    rename: (s) => { s.mount.rename('large', 'new'); },
    xattr: (s) => { s.mount.setXattr('large', 'user.a', 'b'); },
  };
  for (const [name, change] of Object.entries(changes)) {
    for (const when of ['before', 'after']) {
      const s = await sceneWith(2 * SIZE);
      const { ino } = s.mount.find('large');
      const result = await s.with(async (ctx) => {
        const stager = new StageService(ctx);
        if (when === 'before') change(s);
        await stager.lines.remember([ino]);
        const needs = await stager.plan(ino);
        if (Array.isArray(needs)) await stager.stage(needs.slice(0, 1), { purpose: 'command' });
        if (when === 'after') change(s);
        return await releaseFile(ctx, stager, ino, await Evidence.gather(ctx));
      });
      t.equal(result.outcome, name === 'nothing' ? 'released' : 'uncatalogued',
        `${name} ${when} staging`);
    }
  }
});

void t.test('nothing is released behind a reader without a copy', async (t) => {
  const s = await sceneWith(8 * SEGMENT);
  s.agent();
  await s.clock.until(stream(s, 0, 1), HOUR_MS);
  const key = s.containers()
    .find((k) => s.near.objects.get(k)?.bytes.includes(DATA.subarray(0, 64)));
  s.near.objects.delete(key ?? '');
  await s.clock.until(stream(s, 0, 6 * SEGMENT), HOUR_MS);
  t.equal(s.mount.find('large').blocks.get(0)?.state, 'online');
});
