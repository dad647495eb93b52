/** `archive stage` makes room, always ends, and succeeds only if all its files are online. */
import { Readable } from 'node:stream';
import t from 'tap';
import { WHOLE_FILE_HINT_BYTES } from '../../host/archiver/agent/streaming.js';
import { MINUTE_MS } from '../../host/archiver/tuning.js';
import type { NamedFile } from '../../host/archiver/commands/stage_named.js';
import { StageJob, stagingAsRoot } from '../../host/archiver/commands/stage_named.js';
import { countCalls } from './call_counts.js';
import { ON_DEMAND, Scene, bytesOf } from './scene.js';
import { release } from './scene_steps.js';
import type { SimVolume } from './sim_volume.js';

const FILE_BYTES = 32 << 10;
const DEVICE_FILES = 20;
const POLICY = `${ON_DEMAND}targets: {near: {folder: /n}}
rules: [{match: "pin*", copies: [near], release: never}, {copies: [near]}]`;

function namesOf(prefix: string, count: number): string[] {
  return Array.from({ length: count }, (_, i) => `${prefix}${i}`);
}

async function start(offline: string[], online: string[], bytes = FILE_BYTES, policy = POLICY):
Promise<Scene> {
  const s = await Scene.start(policy);
  for (const name of offline) await s.mount.write(name, bytesOf(name, bytes));
  for (const name of online) await s.mount.write(name, bytesOf(name, FILE_BYTES));
  await s.once();
  for (const name of offline) await release(s, name);
  s.cluster.commitAll();
  s.cluster.capacityBytes = DEVICE_FILES * FILE_BYTES;
  return s;
}

/** @returns the distinct reasons of the failures */
function stageAll(s: Scene, names: string[], beforePass?: () => void, volume?: SimVolume):
Promise<string[]> {
  async function* walk(): AsyncGenerator<NamedFile[]> {
    beforePass?.();
    for (const name of names) {
      const { ino, size } = s.mount.find(name);
      yield [{ path: Buffer.from(name), ino, size, nlink: 1, argument: 0 }];
    }
  }
  return s.with(async (ctx) => {
    const reasons = new Set<string>();
    const named = { failed: 0, fail(_: Buffer, why: string) { this.failed = reasons.add(why).size; } };
    await new StageJob(named, stagingAsRoot(ctx, false), s.cluster.capacityBytes).run(walk);
    return [...reasons];
  }, volume);
}

for (const agents of [0, 1, 2]) {
  const withAgents = async (s: Scene): Promise<Scene> => {
    for (let i = 0; i < agents; i++) s.agent(s.cluster.mount());
    await s.clock.advance(MINUTE_MS);
    return s;
  };

  void t.test(`${agents} agents: other files make room`, async (t) => {
    for (const [count, bytes] of [[8, FILE_BYTES], [16, FILE_BYTES], [1, 14 * FILE_BYTES]] as const) {
      const [project, oldest] = [namesOf('p', count), namesOf('a', 2)];
      const s = await withAgents(await start(project, [...oldest, ...namesOf('r', 13)], bytes));
      t.strictSame(await stageAll(s, [...project, ...oldest, ...project]), []);
      await s.clock.advance(MINUTE_MS);
      t.strictSame(s.offline(...project, ...oldest), [], 'and the files stay online');
    }
  });

  void t.test(`${agents} agents: too little can be released`, async (t) => {
    for (const [count, bytes] of [[10, FILE_BYTES], [1, 10 * FILE_BYTES]] as const) {
      const project = namesOf('p', count);
      const s = await withAgents(await start(project, [...namesOf('pin', 14), 'r'], bytes));
      t.match(await stageAll(s, project), [/no more files can be released/]);
    }
  });
}

void t.test('a killed agent is not waited for', async (t) => {
  const project = namesOf('p', 10);
  const s = await start(project, namesOf('r', 14));
  const agent = s.agent();
  await s.clock.advance(MINUTE_MS);
  agent.kill();
  t.strictSame([await stageAll(s, project), s.offline(...project)], [[], []]);
});

void t.test('files that are open for reading make room last', async (t) => {
  for (const prefix of ['r', 'pin']) {
    const s = await start(['p'], ['written', 'read']);
    for (const name of namesOf(prefix, DEVICE_FILES - 2)) {
      await s.mount.write(name, bytesOf(name, FILE_BYTES));
    }
    await s.once();
    const open =
      new Map([[s.mount.find('written').ino, 'writing'], [s.mount.find('read').ino, 'reading']]);
    const volume = Object.assign(s.mount.volume(),
      { openFor: (ino: bigint) => Promise.resolve(open.get(ino) ?? null) });
    t.strictSame([await stageAll(s, ['p'], undefined, volume), s.offline('p', 'written', 'read')],
      [[], prefix === 'r' ? [] : ['read']]);
  }
});

void t.test('more is released if a writer takes the freed space', async (t) => {
  const s = await start(['p'], namesOf('r', DEVICE_FILES));
  const volume = s.mount.volume();
  const space = volume.space.bind(volume);
  let hasWritten = false;
  volume.space = async () => {
    if (!hasWritten && (await space()).freeBytes >= FILE_BYTES) {
      hasWritten = true;
      await s.mount.write('new', bytesOf('new', FILE_BYTES));
      s.cluster.commitAll();
    }
    return space();
  };
  t.strictSame([await stageAll(s, ['p'], undefined, volume), hasWritten], [[], true]);
});

void t.test('a target that is down is named, and not tried for every file', async (t) => {
  const s = await start(['p'], namesOf('r', DEVICE_FILES), FILE_BYTES,
    `${ON_DEMAND}targets: {near: {folder: /n}, far: {folder: /f}}
rules: [{match: "r*", copies: [far]}, {copies: [near]}]`);
  s.far.failing = 'down';
  let listings = 0;
  s.near.onStep = ({ op, phase }) => { if (op === 'list' && phase === 'begin') listings++; };
  t.match(await stageAll(s, ['p']), [/releasing files has failed: .*far/]);
  t.ok(listings < DEVICE_FILES / 2, `${listings} listings`);
});

void t.test('files that exceed the device together displace nothing', async (t) => {
  const project = namesOf('p', DEVICE_FILES + 1);
  const s = await start(project, ['r']);
  t.match(await stageAll(s, project), [/but the data device has/]);
  t.strictSame(s.offline('r'), []);
});

void t.test('a file that is released meanwhile is staged again, or reported', async (t) => {
  for (const releases of [2, Infinity]) {
    const s = await start(['a', 'b'], []);
    let passes = 0;
    const reasons = await stageAll(s, ['a', 'b'], () => {
      if (passes++ < releases) s.mount.volume().releaseRange(s.mount.find('a'), 0, FILE_BYTES);
    });
    if (releases === Infinity) t.match(reasons, [/released again/]);
    else t.strictSame([reasons, s.offline('a', 'b')], [[], []]);
  }
});

void t.test("a user's reads get room for a file that would otherwise stream", async (t) => {
  for (const prefix of ['r', 'pin']) {
    const s = await start(['a'], namesOf(prefix, 12), 14 * FILE_BYTES);
    s.agent();
    for (let segment = 0; segment < 7; segment++) {
      const offset = segment * 2 * FILE_BYTES + WHOLE_FILE_HINT_BYTES;
      await s.clock.until(s.mount.read('a', offset, 1), 10 * MINUTE_MS);
    }
    t.strictSame(s.offline('a'), prefix === 'r' ? [] : ['a'], 'and they end without room too');
  }
});

/** A file as the walk of root's command yields it. */
async function planned(s: Scene, name: string): Promise<NamedFile> {
  const { ino, size } = s.mount.find(name);
  const file = { path: Buffer.from(name), ino, size, nlink: 1, argument: 0 };
  return { view: await s.with((ctx) => stagingAsRoot(ctx, false).view(file)), ...file };
}

/** One pass. @returns the reasons of the failures */
function stagePlanned(s: Scene, files: NamedFile[], volume?: SimVolume, batchFiles = files.length):
Promise<string[]> {
  return s.with(async (ctx) => {
    const reasons: string[] = [];
    const named = { failed: 0, fail(_: Buffer, why: string) { reasons.push(why); } };
    const method = { ...stagingAsRoot(ctx, false), batchFiles };
    await new StageJob(named, method, Infinity).pass(Readable.from([files]));
    return reasons;
  }, volume);
}

void t.test('a small file that the walk has planned is not read again', async (t) => {
  const s = await start(['a', 'b'], [], 100);
  const files = [await planned(s, 'a'), await planned(s, 'b')];
  const volume = s.mount.volume();
  const counts = countCalls(volume, files);

  t.strictSame(await stagePlanned(s, files, volume), []);
  t.strictSame([counts.described, counts.opens, s.offline('a', 'b')], [0, 0, []]);
  t.strictSame(await s.read('b'), bytesOf('b', 100));
});

for (const isDeleted of [false, true]) {
  const fate = isDeleted ? 'is gone' : 'has the earlier version';
  void t.test(`the container of an outdated plan ${fate}`, async (t) => {
    const s = await start(['a'], [], 100);
    const [file, earlier] = [await planned(s, 'a'), s.containers()];
    await stageAll(s, ['a']);
    await s.mount.write('a', bytesOf('new', 100));
    await s.once();
    await release(s, 'a');
    for (const key of isDeleted ? earlier : []) s.near.objects.delete(key);

    t.strictSame([await stagePlanned(s, [file]), s.offline('a')], [[], []]);
    t.strictSame(await s.read('a'), bytesOf('new', 100));
  });
}

// After a failure there is no second pass.
void t.test('a pass stages a file that was released after the walk had read it', async (t) => {
  const s = await start(['a'], ['b']);
  const files = [await planned(s, 'a'), await planned(s, 'b')];
  await release(s, 'b');

  t.strictSame([await stagePlanned(s, files, undefined, 1), s.offline('a', 'b')], [[], []]);
});

for (const isRequest of [false, true]) {
  void t.test(`${isRequest ? '--no-wait' : 'stage'} counts only its own work`, async (t) => {
    const s = await start(['own', 'deleted', 'other'], [], 100);
    const files = [await planned(s, 'own'), await planned(s, 'deleted')];
    if (!isRequest) files.push(await planned(s, 'other'));
    await stageAll(s, ['other']);
    s.mount.unlink('deleted');

    const total = await s.with(async (ctx) => {
      const named = { failed: 0, fail(_: Buffer, why: string) { t.fail(why); } };
      const job = new StageJob(named, stagingAsRoot(ctx, isRequest), Infinity);
      await job.pass(Readable.from([files]));
      return job.total;
    });
    t.strictSame(total, { files: 1, bytes: 100 });
  });
}
