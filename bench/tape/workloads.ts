/**
 * The workloads of the tape benchmark. Each builds its own archive, and throws if data is wrong.
 */
import { Readable } from 'node:stream';
import { verifyDueCopies } from '../../host/archiver/agent/verify_pass.js';
import { StageJob, stagingAsRoot } from '../../host/archiver/commands/stage_named.js';
import { Recovery } from '../../host/archiver/restore/recovery.js';
import { restore } from '../../host/archiver/restore/restore.js';
import { ALL_SHARES } from '../../host/archiver/state/cursor.js';
import { DAY_MS, MINUTE_MS, SECOND_MS } from '../../host/archiver/tuning.js';
import { memoryScratch } from '../../test/archiver/catalogue/oracle.js';
import { SimCluster } from '../../test/archiver/sim_cluster.js';
import { simFileSystem } from '../../test/archiver/sim_tree.js';
import { SECONDS } from '../../test/archiver/tape/fake/timing.js';
import type { Host, Measurement, Setup } from './model.js';
import { GIB, Model } from './model.js';

export const CARTRIDGES = 3;
const LARGE_FILE_GIB = 10;
const DIRECTORY = { files: 90, fileGib: 1 / 4 };
const DIRECTORY_GIB = DIRECTORY.files * DIRECTORY.fileGib;
const CARTRIDGES_PER_PB = Math.ceil(1000 / 18);
const CHANGE_SEC =
  SECONDS.rewind + SECONDS.unload + 2 * SECONDS.robot + SECONDS.load + SECONDS.locate;

export interface Result extends Measurement {
  recallSec?: number;
  daysPerPb?: number;
  readsPerContainer?: number;
}

const namesOf = (count: number): string[] =>
  Array.from({ length: Math.ceil(count) }, (_, i) => `f${String(i).padStart(4, '0')}`);

/** Neighbours by name are on different cartridges. @returns the names in the order of creation */
async function scatter(model: Model, files: number, gib: number): Promise<string[]> {
  const groups = Array.from({ length: CARTRIDGES },
    (_, nr) => namesOf(files).filter((_name, i) => i % CARTRIDGES === nr));
  for (const names of groups) await model.fillCartridge(names, gib);
  return groups.flat();
}

function readsPerContainer(model: Model, { counters }: Measurement): number {
  return counters.bytesRead / model.containers().reduce((sum, { length }) => sum + length, 0);
}

export async function write(setup: Setup, gib: number, agents: Host[] = ['a']): Promise<Result> {
  using model = await Model.create(setup);
  const names = namesOf(gib / LARGE_FILE_GIB);
  return await model.measure(names.length * LARGE_FILE_GIB, async () => {
    await model.write(names, LARGE_FILE_GIB);
    for (const host of agents) model.startAgent(host);
    await model.awaitCopies(names);
  }, 'write');
}

/** Three minutes into the writes, a process reads a large file that is on another cartridge. */
export async function recallDuringWrites(setup: Setup, gib: number): Promise<Result> {
  using model = await Model.create(setup);
  const [{ clock }, names] = [model.site, namesOf(gib / LARGE_FILE_GIB)];
  await model.fillCartridge(['old'], LARGE_FILE_GIB);
  await model.write(names, LARGE_FILE_GIB);
  let recallSec = 0;
  const result = await model.measure(names.length * LARGE_FILE_GIB, async () => {
    model.startAgent('a');
    await clock.sleep(3 * MINUTE_MS);
    const startMs = clock.monotonicMs();
    await model.read('old');
    recallSec = (clock.monotonicMs() - startMs) / SECOND_MS;
    await model.awaitCopies(names);
  }, 'write');
  return { ...result, recallSec };
}

export async function restoreDirectory(setup: Setup): Promise<Result> {
  using model = await Model.create(setup);
  const names = await scatter(model, DIRECTORY.files, DIRECTORY.fileGib);
  const to = new SimCluster(model.site.clock).mount();
  return await model.measure(DIRECTORY_GIB, () => model.command(async ({ effects, policy }) => {
    await using recovery = await Recovery.open(
      { ...effects, scratch: memoryScratch, err: () => undefined }, policy, null);
    await restore(recovery, { sources: [{ shown: '/', names: [], existing: 0 }], isList: false,
      to: 'to', overwrite: false, mount: null, fileSystem: simFileSystem(to.volume()) });
    for (const name of names) model.check(name, to.find(`to/${name}`));
  }));
}

export async function stageDirectory(setup: Setup): Promise<Result> {
  using model = await Model.create(setup);
  const names = (await scatter(model, DIRECTORY.files, DIRECTORY.fileGib)).sort();
  const files = names.map((name) => {
    const { ino, size } = model.mounts.a.find(name);
    return { path: Buffer.from(name), ino, size, nlink: 1, argument: 0 };
  });
  return await model.measure(DIRECTORY_GIB, () => model.command(async (ctx) => {
    const fail = (path: Buffer): void => { throw new Error(`cannot stage ${path.toString()}`); };
    await new StageJob({ failed: 0, fail }, stagingAsRoot(ctx, false), Infinity)
      .run(() => Readable.from([files]));
    for (const name of names) model.check(name);
  }));
}

/** Reads one file after the other in the order of readdir, as `tar c` does. */
export async function readDirectory(setup: Setup): Promise<Result> {
  using model = await Model.create(setup);
  const names = await scatter(model, DIRECTORY.files, DIRECTORY.fileGib);
  await model.startIdleAgents(['a']);
  const result = await model.measure(DIRECTORY_GIB, async () => {
    for (const name of names) await model.read(name);
  });
  return { ...result, readsPerContainer: readsPerContainer(model, result) };
}

export async function readFile(setup: Setup, gib: number, host: Host = 'a'): Promise<Result> {
  using model = await Model.create(setup);
  await model.fillCartridge(['large'], gib);
  await model.startIdleAgents(['a', host]);
  const result = await model.measure(gib, () => model.read('large', host));
  return { ...result, readsPerContainer: readsPerContainer(model, result) };
}

/** The periodic pass. The projection has full cartridges, at the rate between the changes. */
export async function verify(setup: Setup, gib: number): Promise<Result> {
  using model = await Model.create(setup);
  const fileGib = Math.ceil(gib / CARTRIDGES);
  await scatter(model, CARTRIDGES, fileGib);
  await model.site.clock.advance(91 * DAY_MS);
  const result = await model.measure(CARTRIDGES * fileGib, () => model.command(async (ctx) => {
    if (await verifyDueCopies(ctx, ALL_SHARES) !== 0) throw new Error('verification failed');
  }));
  if (readsPerContainer(model, result) < 1) throw new Error('some containers were not read');
  const changesSec = result.trace
    .filter(({ kind }) => ['rewind', 'unload', 'load', 'locate'].includes(kind))
    .reduce((sum, { seconds }) => sum + seconds, 0);
  const readSec = (result.elapsedSec - changesSec) * 1e15 / (CARTRIDGES * fileGib * GIB);
  return { ...result, daysPerPb: (readSec + CARTRIDGES_PER_PB * CHANGE_SEC) * SECOND_MS / DAY_MS };
}
