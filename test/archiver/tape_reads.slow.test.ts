/** Bulk reads from tape load each cartridge once, and read each container once. */
import type { Test } from 'tap';
import t from 'tap';
import { verifyDueCopies } from '../../host/archiver/agent/verify_pass.js';
import type { NamedFile } from '../../host/archiver/commands/stage_named.js';
import { StageJob, stagingAsRoot } from '../../host/archiver/commands/stage_named.js';
import { Healer } from '../../host/archiver/keeper/heal.js';
import { healMarked } from '../../host/archiver/keeper/heal_pass.js';
import { Holdings } from '../../host/archiver/restore/holdings.js';
import { Recovery } from '../../host/archiver/restore/recovery.js';
import { restore } from '../../host/archiver/restore/restore.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import { ALL_SHARES } from '../../host/archiver/state/cursor.js';
import { inspect } from '../../host/archiver/store/inspect.js';
import { verifyCopies } from '../../host/archiver/store/verify.js';
import { NO_FEATURES } from '../../host/archiver/targets/features.js';
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import { memoryScratch } from './catalogue/oracle.js';
import type { LibraryOptions, QueueingTarget } from './queueing_target.js';
import { AT_ONCE, ON_DEMAND, Scene, TAPE, bytesOf } from './scene.js';
import { SimCluster, contentsOf } from './sim_cluster.js';
import { simFileSystem } from './sim_tree.js';

const BOTH = 'targets: {far: {command: /tape, sequential: true}, near: {folder: /n}}\n'
  + 'rules: [{copies: [far, near]}]\n';
/** By directory. Files in `c` have three segments. */
const SIZES = { a: 3000, b: 20_000, c: 150_000, d: 9000 };

interface Site { s: Scene; tape: QueueingTarget; files: Map<string, Buffer> }

/** Released files on three cartridges. Every directory has files on each of them. */
async function archived(policy = TAPE, options?: LibraryOptions): Promise<Site> {
  const { s, tape } = await Scene.withTape(policy + AT_ONCE, options);
  const effects = s.effects.bind(s);
  s.effects = (volume) => ({ ...effects(volume), scratch: memoryScratch,
    tuning: { ...effects(volume).tuning, spillChars: 300, pollMs: 10_000,
      waiterBusyPollMs: 2000, waiterIdlePollMs: 20_000 } });
  const files = new Map<string, Buffer>();
  for (const dir of Object.keys(SIZES)) s.mount.mkdir(dir);
  for (let day = 0; day < 3; day++) {
    tape.nextMedium();
    for (const [dir, size] of Object.entries(SIZES)) {
      for (const name of [`${dir}/x${day}`, `${dir}/y${day}`]) {
        files.set(name, bytesOf(name, size));
        await s.mount.write(name, bytesOf(name, size));
      }
    }
    s.mount.addName(s.mount.find(`b/x${day}`).ino, `d/link${day}`);
    await s.once();
  }
  await s.setPolicy(policy + ON_DEMAND);
  tape.resetCounts();
  return { s, tape, files: new Map([...files].sort(([a], [b]) => (a < b ? -1 : 1))) };
}

function readsOnce(t: Test, { s, tape }: Site): void {
  const { loads, reads, reversals } = tape.counts;
  t.strictSame({ loads, reads, reversals },
    { loads: 3, reads: s.containers(tape).length, reversals: 0 });
}

function stageAll({ s, files }: Site, isRequest = false): Promise<string[]> {
  async function* walk(): AsyncGenerator<NamedFile[]> {
    for (const [name, { length: size }] of files) {
      yield [{ path: Buffer.from(name), ino: s.mount.find(name).ino, size, nlink: 1, argument: 0 }];
    }
  }
  return s.with(async (ctx) => {
    const failed: string[] = [];
    await new StageJob({ get failed() { return failed.length; },
      fail: (path) => { failed.push(path.toString()); } },
    { ...stagingAsRoot(ctx, isRequest), batchFiles: 2 }, Infinity).run(walk);
    return failed;
  });
}

/** @returns the files that are missing or wrong */
async function restoreAll({ s, files }: Site, to = new SimCluster(s.clock).mount(), tuning = {}):
Promise<string[]> {
  await s.with(async ({ effects, policy }) => {
    await using recovery = await Recovery.open({ ...effects, scratch: memoryScratch,
      tuning: { ...effects.tuning, ...tuning }, err: () => undefined }, policy, null);
    await restore(recovery, { sources: [{ shown: '/', names: [], existing: 0 }], isList: false,
      to: 'to', overwrite: false, mount: null, fileSystem: simFileSystem(to.volume()) });
  });
  return [...files].filter(([name, bytes]) => to.lookup(`to/${name}`) === undefined ||
    !contentsOf(to.find(`to/${name}`)).equals(bytes)).map(([name]) => name);
}

async function verifyAll({ s }: Site): Promise<string[]> {
  const verdicts: string[] = [];
  await s.with((ctx) => verifyCopies(ctx, ctx.targets.all, [], (_, v) => { verdicts.push(v); }));
  return verdicts.filter((verdict) => verdict !== 'good');
}

const verifyDue = ({ s }: Site): Promise<number | null> =>
  s.with((ctx) => verifyDueCopies(ctx, ALL_SHARES));
const sleep = ({ clock }: Scene, ms: number): Promise<void> => clock.until(clock.sleep(ms), 2 * ms);

for (const hasQueue of [true, false]) {
  void t.test(`verify, restore and stage, ${hasQueue ? 'with' : 'without'} a queue`, async (t) => {
    const site = await archived();
    const { s, tape, files } = site;
    if (!hasQueue) tape.announced = NO_FEATURES;
    for (const command of [verifyAll, restoreAll, stageAll]) {
      tape.resetCounts();
      t.strictSame(await command(site), [], command.name);
      readsOnce(t, site);
      t.equal(tape.inFlightMax.get, hasQueue ? 4 : 1);
      t.equal(tape.counts.locates, hasQueue ? 1 : s.containers(tape).length);
    }
    t.strictSame(s.offline(...files.keys()), []);
  });
}

void t.test('recovery scans the containers that no ledger names in tape order', async (t) => {
  const site = await archived();
  const { s, tape, files } = site;
  for (const key of tape.objects.keys()) if (key.startsWith('n/')) tape.objects.delete(key);
  const reaches = await s.with(async (ctx) => {
    const records = [];
    for (const name of files.keys()) {
      await using file = await ctx.volume.openPath(name);
      const record = file && (await inspect(ctx, file))?.record;
      if (record) records.push(record);
    }
    await using recovery = await Recovery.open(
      { ...ctx.effects, scratch: memoryScratch, err: () => undefined }, ctx.policy, null);
    const holdings = new Holdings(recovery, []);
    await holdings.examine(records);
    return await Promise.all(records.map(async (r) => (await holdings.availability(r)).reach));
  });
  t.strictSame(reaches, Array.from(files, () => 'reachable'));
  readsOnce(t, site);
});

void t.test('two drives read two cartridges at once', async (t) => {
  const site = await archived(TAPE, { drives: 2 });
  t.strictSame(await restoreAll(site), []);
  t.ok(site.tape.inFlightMax.get > 4);
  t.strictSame(await restoreAll(site, undefined, { openFiles: 1 }), [], 'with few descriptors');
});

void t.test('a restore continues with the cartridge that was absent', async (t) => {
  const site = await archived();
  const { s, tape, files } = site;
  const to = new SimCluster(s.clock).mount();
  tape.exported.add('T00002');
  t.strictSame(await restoreAll(site, to), [...files.keys()].filter((name) => name.endsWith('1')));
  t.equal(to.find('to/b').mode, s.mount.find('b').mode);
  t.equal(to.find('to/b').mtimeNs, s.mount.find('b').mtimeNs);
  t.equal(to.find('to/d/link0').ino, to.find('to/b/x0').ino);
  tape.exported.clear();
  tape.resetCounts();
  t.strictSame(await restoreAll(site, to), []);
  t.match(tape.counts, { loads: 1, reads: s.containers(tape).length / 3 });
});

void t.test('stage reads the other cartridges while it waits for one', async (t) => {
  const site = await archived();
  const { s, tape, files } = site;
  let [offline, refusals] = [[] as string[], 0];
  const get = tape.get.bind(tape);
  tape.get = async function* (...request) {
    try {
      yield* get(...request);
    } catch (e) {
      if (request[0].startsWith('c/') && tape.counts.loads === 0) refusals++;
      throw e;
    }
  };
  tape.exported.add('T00001');
  s.clock.after(9 * MINUTE_MS, () => {
    offline = s.offline(...files.keys());
    tape.exported.clear();
  });
  t.strictSame(await stageAll(site), []);
  t.strictSame(offline, [...files.keys()].filter((name) => name.endsWith('0')));
  t.equal(refusals, 4, 'the first round asks for only a few of its containers');
  t.strictSame([s.offline(...files.keys()), tape.counts.loads], [[], 3]);
});

for (const mode of ['agent', 'once']) {
  void t.test(`${mode}: stage requests are sorted across batches`, async (t) => {
    const site = await archived();
    const { s, tape, files } = site;
    const effects = s.effects.bind(s);
    s.effects = (volume) =>
      ({ ...effects(volume), tuning: { ...effects(volume).tuning, batchFiles: 2 } });
    s.corrupt(tape, 'b/y1');
    await stageAll(site, true);
    if (mode === 'agent') s.agent();
    await (mode === 'agent' ? sleep(s, 25 * MINUTE_MS) : s.once());
    t.strictSame(s.offline(...files.keys()), ['b/y1']);
    t.strictSame([...files.keys()].filter((name) => s.flags(name) !== s.flags('a/x0')), ['b/y1']);
    const first = tape.trace.filter((line) => line.startsWith('read c/'));
    t.equal(first.filter((line) => line === first[0]).length, 1, 'a container is read once');
  });
}

void t.test('an interrupted verification continues on its cartridge', async (t) => {
  const site = await archived();
  const { s, tape } = site;
  const count = s.containers(tape).length;
  await sleep(s, 91 * DAY_MS);
  await t.rejects(s.with((ctx) => {
    tape.onStep = () => { if (tape.counts.reads > count / 3) ctx.stop.stop(); };
    return verifyDueCopies(ctx, ALL_SHARES);
  }), /interrupted/);
  tape.onStep = null;
  t.ok(tape.counts.reads < count * 2 / 3);
  t.equal(await verifyDue(site), 0);
  readsOnce(t, site);
});

void t.test('a corrupt member costs no other file', async (t) => {
  const site = await archived();
  site.s.corrupt(site.tape, 'b/y1');
  t.strictSame(await restoreAll(site), ['b/y1']);
  t.strictSame(await stageAll(site), ['b/y1']);
});

void t.test('reading a directory recalls each container once', async (t) => {
  const { s, tape, files } = await archived();
  s.agent();
  for (const [name, bytes] of files) t.ok((await s.clock.until(s.mount.read(name))).equals(bytes));
  t.equal(tape.counts.reads, s.containers(tape).length);
});

void t.test('a recall stages no other file above the high watermark', async (t) => {
  const { s, files } = await archived();
  s.cluster.capacityBytes = 40_960;
  await s.setPolicy(`${TAPE}${ON_DEMAND}release: {high: 40%, low: 35%}\n`);
  s.agent();
  await s.read('a/x0');
  await sleep(s, 1000);
  t.strictSame(s.offline('b/x0', 'b/y0'), ['b/x0', 'b/y0']);
  t.ok((await s.read('b/y0')).equals(files.get('b/y0') as Buffer));
});

void t.test('the copies on a cartridge fall due together', async (t) => {
  const site = await archived();
  const { s, tape } = site;
  await sleep(s, 30 * DAY_MS);
  await s.write('late');
  await s.once();
  await sleep(s, 61 * DAY_MS);
  tape.resetCounts();
  tape.announced = { ...tape.announced, drives: 0 };
  t.equal(await verifyDue(site), null, 'not on a host without a drive');
  tape.announced = { ...tape.announced, drives: 1 };
  tape.exported.add('T00001');
  t.equal(await verifyDue(site), (s.containers(tape).length - 1) / 3);
  tape.exported.clear();
  for (const ms of [2 * HOUR_MS, 60 * DAY_MS]) {
    await sleep(s, ms);
    t.equal(await verifyDue(site), 0);
    readsOnce(t, site);
  }
});

void t.test('one of two agents verifies', async (t) => {
  const site = await archived();
  const { s } = site;
  await sleep(s, 91 * DAY_MS);
  s.agent();
  s.agent(s.cluster.mount());
  await sleep(s, 25 * MINUTE_MS);
  t.equal(site.tape.counts.reads, s.containers(site.tape).length);
  t.equal(site.tape.inFlightMax.get, 4);
});

void t.test('verification pauses for a recall', async (t) => {
  const { s, tape } = await archived();
  await sleep(s, 91 * DAY_MS);
  await s.with(async (ctx) => {
    const verified = verifyDueCopies(ctx, ALL_SHARES);
    await s.clock.sleep(MINUTE_MS);
    await new StageService(ctx).stageFiles([s.mount.find('a/x2').ino], { purpose: 'waiter' });
    t.equal(tape.counts.reads, 4 + 1, 'only the queued reads precede it');
    t.equal(await verified, 0);
  });
});

void t.test('a lost target is filled in tape order', async (t) => {
  const site = await archived(BOTH);
  const { s, tape } = site;
  for (const key of s.containers()) s.near.objects.delete(key);
  await verifyAll(site);
  s.cluster.commitAll();
  tape.resetCounts();
  for (const agent of [1, 0]) {
    t.equal(await s.with((ctx) => healMarked(ctx, new Healer(ctx, new StageService(ctx)),
      () => ALL_SHARES.filter((share) => share % 2 === agent))), 0);
  }
  readsOnce(t, site);
  t.equal(tape.counts.locates, 1);
});

void t.test('many compressed files share one read', async (t) => {
  const policy = TAPE.replace('true', 'true, compress: true');
  const { s, tape } = await archived(policy);
  const names = Array.from({ length: 120 }, (_, i) => `f${999 - i}`);
  await s.write(...names);
  await s.setPolicy(policy + AT_ONCE);
  await s.once();
  await s.setPolicy(policy + ON_DEMAND);
  tape.resetCounts();
  s.agent();
  for (const name of [...names, 'b/y2']) await s.read(name);
  t.equal(tape.counts.reads, 2);
  t.equal(tape.inFlightMax.get, 2, 'the last member has a request of its own');
});

void t.test('stage makes room without reading a container again', async (t) => {
  const site = await archived();
  const { s, tape, files } = site;
  const count = s.containers(tape).length;
  await s.mount.write('filler', bytesOf('filler', 800_000));
  await s.once();
  s.cluster.capacityBytes = 1_400_000;
  tape.resetCounts();
  t.strictSame(await stageAll(site), []);
  t.strictSame(s.offline('filler', ...files.keys()), ['filler']);
  t.equal(tape.counts.reads, count);
});
