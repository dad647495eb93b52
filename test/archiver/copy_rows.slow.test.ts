/** Copying works on pages of rows, and gives the same result with single calls. */
import t from 'tap';
import { Roster } from '../../host/archiver/agent/roster.js';
import { Workers } from '../../host/archiver/agent/workers.js';
import { Children } from '../../host/archiver/catalogue/children.js';
import { Collector, PART_LIMITS } from '../../host/archiver/catalogue/collector.js';
import { planInterim } from '../../host/archiver/catalogue/interim.js';
import { loadBatches } from '../../host/archiver/catalogue/journal.js';
import { decodeLine, encodeLine } from '../../host/archiver/catalogue/line.js';
import { openStateFile } from '../../host/archiver/catalogue/state.js';
import { ALL_SHARES, Cursor, START, readCursor } from '../../host/archiver/state/cursor.js';
import { parseRecordName, referenceName } from '../../host/archiver/state/record.js';
import { DAY_MS } from '../../host/archiver/tuning.js';
import type { Inode } from '../../host/archiver/volume/volume.js';
import { errnoError } from '../../host/observe/errors.js';
import { countCalls } from './call_counts.js';
import { ONE, ON_DEMAND, Scene, bytesOf } from './scene.js';
import type { SimBatch } from './sim_batch.js';
import type { SimVolume } from './sim_volume.js';

const NAMES = Array.from({ length: 20 }, (_, nr) => `f${nr}`);
const REFERENCE = referenceName(0n).slice(0, -'0.0'.length);

async function writeAll(s: Scene, seed: string): Promise<void> {
  for (const name of NAMES) await s.mount.write(name, bytesOf(seed + name, 100));
}

/** Batch calls refuse the inode, and `change` replaces some of its single calls. */
function withOpenInode(s: Scene, ino: bigint, change: (file: Inode) => void): SimVolume {
  const volume = s.mount.volume();
  (volume.batch as SimBatch).refuses = (each) => each === ino;
  const open = volume.open.bind(volume);
  volume.open = async (each) => {
    const file = await open(each);
    if (file !== null && each === ino) change(file);
    return file;
  };
  return volume;
}

/** @param waitedFor the files whose writers wait for space */
async function copyStep(s: Scene, volume: SimVolume, waitedFor: bigint[] = []): Promise<void> {
  await s.with(async (ctx) => {
    const { copy, pressure, seqTimes } = new Workers(ctx, await Roster.create(ctx), false);
    pressure.readDemands = async () => { pressure.waitedFor = new Set(waitedFor); };
    await ctx.state.settle(ctx.clock);
    await seqTimes.tick();
    await copy.run(ALL_SHARES);
  }, volume);
}

void t.test('a first copy describes a file for its plan and for its data', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await writeAll(s, 'a');
  const volume = s.mount.volume();
  const calls = countCalls(volume, NAMES.map((name) => s.mount.find(name)));
  await copyStep(s, volume);
  t.strictSame(s.copied(...NAMES), NAMES);
  t.hasStrict(calls, { opens: 0, described: 2 * NAMES.length, recorded: NAMES.length });

  const { batches } = await s.with((ctx) => loadBatches(ctx.volume, PART_LIMITS, ctx.now()));
  const texts = batches.flatMap(({ lines }) => lines.map(({ text }) => text));
  t.equal(texts.filter((text) => text.includes(REFERENCE)).length, NAMES.length);
  t.strictSame(texts, texts.map((text) => encodeLine(decodeLine(text))), 'canonical journal lines');
});

for (const isRefused of [false, true]) {
  void t.test(`a record replaces the last one, with ${isRefused ? 'single' : 'batch'} calls`, async (t) => {
    const s = await Scene.start(ONE + ON_DEMAND);
    await writeAll(s, 'a');
    await s.once();
    await writeAll(s, 'b');
    const volume = s.mount.volume();
    if (isRefused) (volume.batch as SimBatch).record = (all) => Promise.resolve(all.map(() => false));
    const calls = countCalls(volume, NAMES.map((name) => s.mount.find(name)));
    await copyStep(s, volume);

    t.hasStrict(calls, { opens: isRefused ? NAMES.length : 0, recorded: NAMES.length });
    t.strictSame(s.copied(...NAMES), NAMES);
    const left = NAMES.map((name) => [...s.mount.find(name).xattrs.keys()])
      .map((names) => [names.filter(parseRecordName).length,
        names.filter((name) => name.startsWith(REFERENCE)).length]);
    t.strictSame(left, NAMES.map(() => [1, 1]), 'one record and one reference');
  });
}

void t.test('a leased file whose writer waits for space does not block the walk', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('leased', 'other');
  const { ino } = s.mount.find('leased');
  const volume = withOpenInode(s, ino, (file) => {
    file.stat = () => Promise.reject(errnoError('EAGAIN'));
    // The writer holds the inode lock.
    file.setXattr = () => new Promise(() => undefined);
  });
  await copyStep(s, volume, [ino]);
  t.strictSame(s.copied('leased', 'other'), ['other']);
});

void t.test('a rescan reports the unreadable ledger of a file once', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('a');
  await s.once();
  await s.once();
  await s.clock.advance(8 * DAY_MS);

  const volume = s.mount.volume();
  const openPath = volume.openPath.bind(volume);
  volume.openPath = (path) =>
    (String(path).includes('containers/') ? Promise.reject(errnoError('EIO')) : openPath(path));
  await s.with(async (ctx) => {
    const { copy, seqTimes } = new Workers(ctx, await Roster.create(ctx), false);
    await seqTimes.tick();
    await new Cursor(volume, ctx.state, 'release').store(await readCursor(ctx.state, 'copy'));
    await copy.rescan(ALL_SHARES);
    t.equal(ctx.stats.counters.failedFiles, 1);
  }, volume);
});

void t.test('a record that waits for an inode lock does not delay the others', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('rewritten');
  await s.once();
  await s.mount.write('rewritten', bytesOf('again'));
  await s.write('locked');

  let copiedMeanwhile: string[] | undefined;
  const volume = withOpenInode(s, s.mount.find('locked').ino, (file) => {
    const setXattr = file.setXattr.bind(file);
    file.setXattr = async (...args) => {
      await s.clock.sleep(10_000);
      copiedMeanwhile ??= s.copied('locked', 'rewritten');
      return setXattr(...args);
    };
  });
  (volume.batch as SimBatch).refuses = () => true;
  await copyStep(s, volume);
  t.strictSame(copiedMeanwhile, ['rewritten']);
  t.strictSame(s.copied('locked'), ['locked']);
});

void t.test('the comparison with the journal keeps no xattrs of users in memory', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('same', 'renamed');
  const [same, renamed] = [s.mount.find('same'), s.mount.find('renamed')];
  for (const { xattrs } of [same, renamed]) xattrs.set('user.large', Buffer.alloc(60_000, 'x'));
  await copyStep(s, s.mount.volume());
  s.mount.rename('renamed', 'new');

  await s.with(async (ctx) => {
    const { volume, tuning } = ctx;
    const { batches } = await loadBatches(volume, PART_LIMITS, ctx.now());
    await using file = await openStateFile(volume, 'children');
    const collector = new Collector({ volume, tuning, limits: PART_LIMITS, cursor: START,
      children: new Children(file, ctx.effects.random), deferred: new Map(), ignored: new Set(),
      journal: batches.flatMap(({ lines }) => lines) });
    await collector.addJournalled();

    t.ok(collector.part.textBytes > 120_000, 'the part has the xattrs');
    t.ok([...collector.journalled.values()].join('').length < 4096, 'the comparison has not');
    const missed = planInterim(batches, collector.journalled).flatMap(({ lines }) => [...lines.keys()]);
    t.strictSame(missed, [Number(renamed.ino)]);
  });
});
