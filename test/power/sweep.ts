/**
 * The power-cut sweep: the fsync workload with a cut at every write and flush of both devices.
 *
 * Each cut yields several images (cuts.ts). One is skipped if an equal one had to keep the same
 * fsyncs. The recovery of one image per workload is swept in the same way. That image has the most
 * acknowledged fsyncs since a commit, which leaves recovery the most to do.
 *
 * Every image must pass `check`, mount, show a prefix of the operations that includes all
 * acknowledged fsyncs, and pass `check` after the unmount. What a recovered mount has shown must
 * survive the second cut. With the sync log, some images also go through `repair`, and through
 * the in-memory replay of `check` and `norecovery`.
 */
import { checkVolume } from '../../host/tools/check.js';
import { installMemoryPool, releaseMemories } from '../cluster/memory.js';
import { SimDevice } from '../lib/sim_device.js';
import type { SimVolume } from '../lib/simmount.js';
import { SIM_CHECK, SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';
import { compareReplays } from '../lib/sync_log_oracle.js';
import { copyOf, repair } from '../repair/sync_log_scene.js';
import { adopt, readMount } from './compare.js';
import type { Cut } from './cuts.js';
import { takeCuts } from './cuts.js';
import type { Moment } from './model.js';
import { Model } from './model.js';
import { Violation, check, compare, end, momentOf, must } from './power.js';
import type { SuiteOptions } from './suites.js';
import { mountOptions } from './suites.js';
import { FSYNC_STEPS, HIDDEN_XATTRS, Work } from './workload.js';

const DATA_BYTES = 8 * 2 ** 30;

export interface SweepOptions extends Pick<SuiteOptions, 'seed' | 'figures' | 'volume'> {
  /** Recovers only this many of the first cuts, evenly spaced, and as many second cuts. */
  sample?: number;
}

/** What a cut at some moment must preserve. */
interface Expected {
  model: Model;
  moment: Moment;
  /** acknowledged fsyncs since the last commit */
  fsyncs: number;
}

type Image = Cut & Expected;

/** Sweeps one workload. @throws Violation */
export async function sweep(o: SweepOptions): Promise<void> {
  installMemoryPool();
  o.figures.seeds += 1;
  const images = await runWorkload(o);
  for (const image of sampleOf(images, o)) await recover(image, o, false);
  const hardest = images.reduce((a, b) =>
    (b.fsyncs - a.fsyncs || b.moment.floorStep - a.moment.floorStep) > 0 ? b : a);
  if (o.volume?.syncLog === true) {
    const some = sampleOf(images, { ...o, sample: Math.min(o.sample ?? Infinity, 100) / 4 });
    for (const image of [hardest, ...some]) {
      await verifyView(image);
      await recover(await repaired(image), o, false);
    }
  }
  for (const image of sampleOf(await recover(hardest, o, true), o)) {
    o.figures.nested += 1;
    await recover(image, o, false);
  }
}

/** The volume must be consistent and have all fsyncs without being recovered. */
async function verifyView(image: Image): Promise<void> {
  const at = `${image.at}, replayed in memory`;
  const { meta, data } = image.volume;
  const w = new SimWorld(image.seed);
  const v = { meta: w.addDevice('meta', 0, meta), data: w.addDevice('data', 0, data) };
  const { findings } =
    await w.run(checkVolume(v.meta, v.data, { ...SIM_CHECK, readsFreeBlocks: true }));
  if (findings.length > 0) throw new Violation(`${at}: ${JSON.stringify(findings)}`);

  const m = await w.run(SimMount.start(w.host(1), v, { options: 'norecovery' }));
  compare(await must(at, 'reading', readMount(w, m, HIDDEN_XATTRS)), image, at);
  m.crash();
}

/** A copy whose sync log `repair` has verified and replayed. A crash alone is no damage. */
async function repaired(image: Image): Promise<Image> {
  const [v, at] = [copyOf(image.volume), `${image.at}, repaired`];
  const output = new SimDevice('meta', v.meta.sizeBytes);
  const report = await must(at, 'repair', repair(v, { output }));
  if (report.status !== 'consistent') throw new Violation(`${at}: ${JSON.stringify(report)}`);
  return { ...image, at, volume: { meta: output, data: v.data } };
}

function sampleOf(images: Image[], { sample = Infinity }: SweepOptions): Image[] {
  const stride = Math.max(1, Math.floor(images.length / sample));
  return images.filter((_, i) => i % stride === stride >> 1);
}

async function runWorkload(o: SweepOptions): Promise<Image[]> {
  const at = `sweep ${o.seed}`;
  const w = new SimWorld(o.seed, { latencyMaxMs: 2 });
  const { below } = w;
  const v = await simVolume(w, { dataBytes: DATA_BYTES, ...o.volume });
  const m = await w.run(SimMount.start(w.host(1), v, { options: mountOptions(below) }));
  const model = new Model(adopt(await readMount(w, m, HIDDEN_XATTRS), new Map()));
  const wrong: string[] = [];
  compareReplays(m, v, { checks: o.figures, violated: (what) => { wrong.push(what); } });
  const work = new Work(m, model,
    { below, ops: FSYNC_STEPS.length, workers: 4 - o.seed % 4, fsyncs: true });
  await w.run(work.populate());
  await w.run(work.sync());
  const acknowledged = (): number => work.done.get('fsync') ?? 0;
  let opened = { seq: 0, fsyncs: 0 };
  const images = takeImages(w, v, o, at, () => {
    const { seq } = m.client.trans;
    if (seq !== opened.seq) opened = { seq, fsyncs: acknowledged() };
    const moment = momentOf(() => model.moment());
    return { model, moment, fsyncs: acknowledged() - opened.fsyncs };
  });
  await must(at, 'working', w.run(work.run()));
  work.close();
  await end(w, v, m, model, at);
  if (wrong.length > 0) throw new Violation(`${at}: ${wrong.join('\n    ')}`);
  model.synced(model.lastStep);
  w.powerCut();
  images.push({
    model, moment: model.moment(), fsyncs: -1, volume: v, at: `${at}, cut after the unmount`,
    seed: o.seed, units: 0, lost: 0,
  });
  for (const [what, n] of work.done) o.figures.ops.set(what, (o.figures.ops.get(what) ?? 0) + n);
  releaseMemories();
  return images;
}

/** @returns the images of the second cuts, if `cutsAgain` */
async function recover(image: Image, o: SweepOptions, cutsAgain: boolean): Promise<Image[]> {
  const { at, volume: { meta, data } } = image;
  o.figures.cuts += 1;
  o.figures.unitsAtRisk += image.units;
  o.figures.unitsLost += image.lost;
  await check(image.volume, `${at}, before recovery`);
  const w = new SimWorld(image.seed, { latencyMaxMs: cutsAgain ? 2 : 0 });
  const v = {
    meta: w.addDevice('meta', meta.sizeBytes, meta),
    data: w.addDevice('data', data.sizeBytes, data),
  };
  let expected: Expected = image;
  const images = cutsAgain ? takeImages(w, v, o, at, () => expected) : [];
  const m = await must(at, 'mounting', w.run(SimMount.start(w.host(1), v)));
  const found = await must(at, 'reading', readMount(w, m, HIDDEN_XATTRS));
  const model = new Model(compare(found, image, at));
  expected = { model, moment: model.moment(), fsyncs: 0 };
  await end(w, v, m, model, at);
  releaseMemories();
  return images;
}

/** @returns a list that grows at every write and flush until the unmount */
function takeImages(w: SimWorld, v: SimVolume, { figures }: SweepOptions, at: string,
  expectedNow: () => Expected): Image[] {
  return takeCuts(w, v, { figures, at, expectedNow, keyOf: ({ moment }) => moment.floorStep });
}
