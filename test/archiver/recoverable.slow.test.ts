/**
 * "Copied" means recoverable: from the targets alone, whatever happens to the file afterwards, and
 * also for a file that never rests.
 */
import t from 'tap';
import { runAgent } from '../../host/archiver/agent/agent.js';
import { listBatches } from '../../host/archiver/catalogue/journal.js';
import { FileCommands } from '../../host/archiver/commands/file_commands.js';
import { StatusReader } from '../../host/archiver/commands/status.js';
import { copyNow } from '../../host/archiver/copy/copy_now.js';
import { parsePolicy } from '../../host/archiver/policy/parser.js';
import { maxDelayMsOf } from '../../host/archiver/policy/policy.js';
import type { PathVersion } from '../../host/archiver/restore/path_versions.js';
import { listVersions } from '../../host/archiver/restore/path_versions.js';
import { rebuild } from '../../host/archiver/recovery/rebuild.js';
import type { Report } from '../../host/archiver/restore/report.js';
import { Recovery } from '../../host/archiver/restore/recovery.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import { JOURNAL_FILE } from '../../host/archiver/state/journal_file.js';
import type { FileRecord } from '../../host/archiver/state/record.js';
import {
  decodeRecord, parseRecordName, readRecords, recordFor,
} from '../../host/archiver/state/record.js';
import { Stop } from '../../host/archiver/stop.js';
import { Context } from '../../host/archiver/store/context.js';
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import type { Inode, Volume } from '../../host/archiver/volume/volume.js';
import { problemsOf } from '../../host/cli/archive/status.js';
import { nowMs } from '../../host/observe/archive/stored.js';
import { errnoError } from '../../host/observe/errors.js';
import { silentLog } from '../../host/observe/log.js';
import { memoryScratch } from './catalogue/oracle.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';
import { archived, failing, recover, release, runDays, verifyFile } from './scene_steps.js';
import { simRoot } from './sim_tree.js';
import { userFiles } from './sim/history.js';
import type { SimMount } from './sim_cluster.js';
import { SimCluster, contentsOf } from './sim_cluster.js';
import type { SimVolume } from './sim_volume.js';

const policyOf = (text: string): Recovery['policy'] => parsePolicy(Buffer.from(text), 'policy');

/** Rebuilds a new volume from the target `near`, and reads its files. */
async function rebuilt(s: Scene, options: Parameters<typeof Recovery.open>[3] = {}):
Promise<{ files: Record<string, string>; report: Report; mount: SimMount }> {
  const mount = new SimCluster(s.clock, 2n).mount();
  const near = s.near.frozen();
  const effects = { ...s.effects(mount.volume()), openTarget: () => near };
  return s.clock.until((async () => {
    await using recovery = await Recovery.open(
      { ...effects, scratch: memoryScratch, err: () => undefined }, policyOf(ONE), null, options);
    const { report } =
      await rebuild(recovery, effects.volume, ONE, simRoot(mount.volume()));
    await using ctx = await Context.open(effects);
    const all = userFiles(mount.cluster);
    if (report.problemCount === 0) {
      await new StageService(ctx).stageFiles(all.map(({ node }) => node.ino));
    }
    return { report, mount,
      files: Object.fromEntries(all.map(({ path, node }) => [path, contentsOf(node).toString()])) };
  })());
}

async function versions(s: Scene, path: string): Promise<PathVersion[]> {
  const source = { shown: path, names: path.split('/').map((n) => Buffer.from(n)), existing: 0 };
  return (await recover(s, (recovery) => listVersions(recovery, source, null))).versions;
}

/** Writes a file, and copies it as an agent that is then killed. @returns the time of that */
async function copied(s: Scene, path: string, text: string): Promise<number> {
  await s.clock.advance(1000);
  await s.mount.write(path, Buffer.from(text));
  s.cluster.commitAll();
  await s.with((ctx) => copyNow(ctx, [s.mount.find(path).ino]));
  const atMs = nowMs(s.clock);
  await s.clock.advance(1000);
  return atMs;
}

async function copyCommand(s: Scene, path: string): Promise<string[]> {
  const failures: string[] = [];
  s.cluster.commitAll();
  await s.with((ctx) => FileCommands.run(ctx, (commands) =>
    commands.copy([s.mount.find(path)], (_, reason) => failures.push(reason))));
  return failures;
}

function records(s: Scene, path: string): FileRecord[] {
  return [...s.mount.find(path).xattrs].flatMap(([name, value]) => {
    const id = parseRecordName(name);
    return id === null ? [] : decodeRecord(id, value);
  });
}

const append = (s: Scene, path: string): Promise<void> =>
  s.mount.write(path, Buffer.from('line\n'), s.mount.lookup(path)?.size ?? 0);

/** @returns a function that stops it */
function agent(s: Scene): () => Promise<void> {
  const stop = new Stop(s.clock);
  const running = runAgent(s.effects(), stop);
  return () => {
    stop.stop();
    return s.clock.until(running, 20_000);
  };
}

async function started(policy: string): Promise<Scene> {
  const s = await Scene.start(policy);
  await s.once();
  return s;
}

await t.test('copy succeeds only once every target has the file in its catalogue', async (t) => {
  const s = await started(TWO);
  await copied(s, 'f', 'one');
  s.near.capacityBytes = s.near.usedBytes;
  t.match(await copyCommand(s, 'f'), [/not in the catalogue on near/]);
  s.near.capacityBytes = Infinity;
  t.strictSame(await copyCommand(s, 'f'), []);
  t.strictSame((await rebuilt(s)).files, { f: 'one' });
});

for (const hangs of [false, true]) {
  await t.test(`a stopping agent writes a part${hangs ? ' while a target hangs' : ''}`, async (t) => {
    const s = await started(TWO + ON_DEMAND);
    const stop = agent(s);
    await s.clock.advance(5000);
    await s.mount.write('f', Buffer.from('one'));
    await s.clock.advance(10_000);
    if (hangs) s.far.onStep = (): Promise<void> => new Promise(() => undefined);
    await stop();
    t.strictSame((await rebuilt(s)).files, { f: 'one' });
  });
}

await t.test('an agent stops in time although its only target hangs', async (t) => {
  const s = await started(ONE + ON_DEMAND);
  const stop = agent(s);
  await copied(s, 'f', 'one');
  s.near.onStep = ({ op }): Promise<void> | undefined =>
    (op === 'put' ? new Promise(() => undefined) : undefined);
  await stop();
  s.near.onStep = null;
  t.strictSame((await rebuilt(s)).files, {});
  await s.once();
  t.strictSame((await rebuilt(s)).files, { f: 'one' });
});

await t.test('every copied version comes back, and only live files are rebuilt', async (t) => {
  const s = await started(`${ONE}keep: 5d\n`);
  const expected: [path: string, text: string, atMs: number][] = [];
  const copy = async (path: string, text: string): Promise<void> => {
    expected.push([path, text, await copied(s, path, text)]);
  };
  for (const text of ['one', 'two', 'three']) await copy('overwritten', text);
  await copied(s, 'overwritten', 'the last');
  for (const text of ['first', 'x'.repeat(200_000)]) {
    s.mount.mkdir('d');
    await copy('d/deleted', text);
    for (const path of ['d/deleted', 'd']) s.mount.unlink(path);
  }
  await copy('saved', 'old');
  await copied(s, 'tmp', 'new');
  s.mount.rename('tmp', 'saved');
  t.strictSame(await s.once(), []);
  t.strictSame(await s.with((ctx) => listBatches(ctx.volume)), []);
  await runDays(s, 4);
  for (const [path, text, atMs] of expected) {
    t.ok((await rebuilt(s, { atMs })).files[path] === text, `${path} at the time of its copy`);
    t.ok((await versions(s, path)).some((version) => version.atMs === atMs), 'is listed');
  }
  t.strictSame((await rebuilt(s)).files, { overwritten: 'the last', saved: 'new' });
  await runDays(s, 4);
  t.equal(s.containers().length, 2, "they expire after 'keep'");
});

await t.test('the last archived version stays the last if the clock is set back', async (t) => {
  const s = await started(ONE);
  const now = s.clock.now.bind(s.clock);
  s.clock.now = () => ({ ...now(), sec: now().sec + 90 });
  await copied(s, 'f', 'one');
  s.clock.now = now;
  await copied(s, 'f', 'two');

  await s.write('tmp');
  s.mount.rename('tmp', 'f');
  await runDays(s, 1, failing(s, 'f', 'read', 'EIO'));
  t.strictSame((await rebuilt(s)).files, { f: 'two' });
});

await t.test("a batch of an earlier release's agent keeps its place in the journal", async (t) => {
  const s = await started(ONE);
  await copied(s, 'f', 'one');
  await copied(s, 'f', 'two');

  const { xattrs } = s.mount.find(JOURNAL_FILE);
  const [name, value] = [...xattrs].at(-1) as [string, Buffer];
  const withoutSeq = name.replace(/\d+(?=\.1\.0$)/, (id) => `${BigInt.asUintN(64, BigInt(id))}`);
  t.not(withoutSeq, name);
  xattrs.delete(name);
  xattrs.set(withoutSeq, value);

  await s.write('tmp');
  s.mount.rename('tmp', 'f');
  await runDays(s, 1, failing(s, 'f', 'read', 'EIO'));
  t.strictSame((await rebuilt(s)).files, { f: 'two' });
});

/** Starts a copy that hangs after its upload. @returns a function that lets it finish */
async function copiedSlowly(s: Scene, path: string, text: string): Promise<() => Promise<void>> {
  await s.mount.write(path, Buffer.from(text));
  s.cluster.commitAll();

  let resume = (): void => undefined;
  const hangs = new Promise<void>((onHang) => {
    s.near.onStep = ({ op, key }): Promise<void> | undefined => {
      if (op !== 'get' || !key.startsWith('c/')) return undefined;
      s.near.onStep = null;
      onHang();
      return new Promise((resolve) => { resume = resolve; });
    };
  });
  const ctx = await s.clock.until(Context.open(s.effects()));
  const copying = copyNow(ctx, [s.mount.find(path).ino]);
  await s.clock.until(hangs);

  return async () => {
    resume();
    await s.clock.until(copying);
    await ctx[Symbol.asyncDispose]();
  };
}

/** On a mount with look-ups by inode number. */
async function writeParts(s: Scene): Promise<void> {
  const lookUp = (dirIno: bigint, name: Buffer): Promise<bigint | null> =>
    Promise.resolve(s.cluster.nodes.get(dirIno)?.entries.get(String(name))?.ino ?? null);
  s.cluster.commitAll();
  await s.with((ctx) => ctx.catalogue.write({ drain: true }),
    Object.assign(s.mount.volume(), { lookUp }));
}

/** Replaces a file by one without a copy, and rebuilds the volume. */
async function lastArchived(s: Scene, path: string): Promise<string | undefined> {
  await s.write('tmp');
  s.mount.rename('tmp', path);
  await writeParts(s);
  return (await rebuilt(s)).files[path];
}

for (const fate of ['deleted', 'renamed']) {
  await t.test(`the slow copy of a ${fate} file does not hide its successor`, async (t) => {
    const s = await started(ONE);
    const finish = await copiedSlowly(s, 'f', 'one');
    if (fate === 'deleted') s.mount.unlink('f');
    else s.mount.rename('f', 'g');
    await copied(s, 'f', 'two');
    await writeParts(s);

    await finish();
    await writeParts(s);
    t.equal(await lastArchived(s, 'f'), 'two');
  });
}

/** @returns a volume whose look-ups fail, with a slow copy of a replaced file in its journal */
async function withFailingLookUps(s: Scene): Promise<SimVolume & Volume> {
  const finish = await copiedSlowly(s, 'f', 'one');
  s.mount.unlink('f');
  await copied(s, 'f', 'two');
  await writeParts(s);

  await finish();
  s.cluster.commitAll();
  return Object.assign(s.mount.volume(), { lookUp: () => Promise.reject(errnoError('EIO')) });
}

await t.test('a failed look-up does not hide the successor of a slow copy', async (t) => {
  const s = await started(ONE);
  await s.with((ctx) => ctx.catalogue.write({ drain: true }), await withFailingLookUps(s));
  t.equal(await lastArchived(s, 'f'), 'two');
});

await t.test('an unreadable directory of a successor is reported, and stops nothing', async (t) => {
  const s = await started(ONE);
  const volume = await withFailingLookUps(s);
  volume.lookUp = () => {
    volume.onStep = (op) => { if (op === 'readdir') throw errnoError('EIO'); };
    return Promise.reject(errnoError('EIO'));
  };
  const warnings: string[] = [];
  const log = { ...silentLog, warn: (line: string) => { warnings.push(line); } };
  const effects = s.effects.bind(s);
  s.effects = (each) => ({ ...effects(each), log });

  await s.with((ctx) => ctx.catalogue.write({ drain: true }), volume);
  t.match(warnings, [/cannot read inode 1: /]);
  t.strictSame(await listBatches(s.mount.volume()), []);
});

await t.test('a backlog in the journal does not hide the successor of a file', async (t) => {
  const s = await started(ONE);
  const dirs = Array.from({ length: 10 }, (_, depth) => `${'d/'.repeat(depth)}d`);
  for (const dir of dirs) s.mount.mkdir(dir);
  await copied(s, 'new', 'two');
  for (const dir of dirs) await copied(s, `${dirs.at(-1)}/other`, dir);
  await copied(s, 'f', 'one');
  s.mount.rename('new', 'f');

  // The changes take fewer parts than the journal, in which each batch has all directories.
  const effects = s.effects.bind(s);
  s.effects = (volume) => ({ ...effects(volume), catalogue: { limits: { inodes: 20 } } });
  await writeParts(s);
  s.effects = effects;
  t.equal(await lastArchived(s, 'f'), 'two');
});

await t.test('successors that need several parts are not hidden by slow copies', async (t) => {
  const s = await started(ONE);
  const paths = ['a', 'b', 'c', 'd', 'e', 'f'];
  const finishers = [];
  for (const path of paths) finishers.push(await copiedSlowly(s, path, 'one'));
  for (const path of paths) {
    s.mount.unlink(path);
    await copied(s, path, 'two');
    s.mount.setXattr(path, 'user.large', 'x'.repeat(60_000));
  }
  await writeParts(s);

  for (const finish of finishers) await finish();
  const effects = s.effects.bind(s);
  s.effects = (volume) => ({ ...effects(volume), catalogue: { limits: { textBytes: 100_000 } } });
  await writeParts(s);
  s.effects = effects;
  for (const path of paths) t.equal(await lastArchived(s, path), 'two', path);
});

await t.test('a file that is one hole is still copied after a rebuild', async (t) => {
  const s = await started(ONE + ON_DEMAND);
  await s.write('hole');
  for (const size of [0, 5000]) await s.mount.truncate('hole', size);
  await s.once();
  t.strictSame(s.copied('hole'), ['hole']);

  const { files, mount } = await rebuilt(s);
  await using file = await mount.volume().open(mount.find('hole').ino) as Inode;
  t.strictSame(files, { hole: '\0'.repeat(5000) });
  t.strictSame(recordFor(await readRecords(file), await file.stat())?.segments, []);
});

for (const step of [0, 1, 2]) {
  await t.test(`a deleted file is catalogued although part ${step + 1} fails`, async (t) => {
    const s = await Scene.start(ONE);
    await copied(s, 'f', 'one');
    s.mount.unlink('f');
    let puts = 0;
    s.near.onStep = ({ op, key, phase }): void => {
      if (op !== 'put' || phase !== 'begin' || !key.startsWith('n/0')) return;
      if (puts++ === step) s.near.failing = 'refused';
    };
    t.strictNotSame(await s.once(), []);
    s.near.failing = null;
    if (step > 0) t.strictSame((await rebuilt(s)).files, {});
    t.strictSame(await s.once(), []);
    const [version] = await versions(s, 'f');
    t.strictSame((await rebuilt(s, { atMs: version?.atMs })).files, { f: 'one' });
    t.strictSame((await rebuilt(s)).files, {});
  });
}

await t.test('a log is copied after max_delay, across restarts of the agent', async (t) => {
  const s = await started(`${ONE}after: 10s\nmax_delay: 1m\n`);
  await copied(s, 'log', 'start\n');
  for (const round of [1, 2, 3]) {
    const stop = agent(s);
    for (let i = 0; i < 25; i++) {
      await append(s, 'log');
      await s.clock.advance(1000);
    }
    await stop();
    const { uncopied } = await s.status();
    t.equal(uncopied.files, 1);
    if (round < 3) t.ok(uncopied.oldestAgeMs >= round * 25_000 - 7000, 'from its first change');
    else t.ok(uncopied.oldestAgeMs < 16_000, 'from its copy');
    t.equal(records(s, 'log').length, round < 3 ? 1 : 2);
  }
  t.match((await rebuilt(s)).files['log'], /^start\n(line\n){60,}$/);
});

await t.test('a database that changes during every copy', async (t) => {
  const s = await archived(`${ONE}${ON_DEMAND}max_delay: 1h\nkeep: 1d\n`, 200_000);
  const write = (): Promise<void> => s.mount.write('a', Buffer.from('changed'));
  s.near.onStep = ({ op, key }): Promise<void> | undefined =>
    (op === 'put' && key.startsWith('c/') ? write() : undefined);
  await write();
  await runDays(s, 12);
  t.strictSame(records(s, 'a').map((r) => r.inconsistentMs !== undefined), [false, true]);
  t.ok(s.containers().length < 30, 'earlier inconsistent copies expire');
  t.equal((await release(s, 'a')).outcome, 'refused');
  t.equal((await verifyFile(s, 'a')).outcome, 'unchecked');
  const { files, report } = await rebuilt(s);
  t.strictSame(report.inconsistent, ['a']);
  t.equal((await versions(s, 'a')).at(-1)?.isInconsistent, true);
  t.ok((await rebuilt(s, { onlyConsistent: true })).files['a'] === bytesOf('a', 200_000).toString(),
    "its consistent copy outlives 'keep'");
  t.ok(files['a'] === contentsOf(s.mount.find('a')).toString(), 'its newest copy is recovered');
  s.near.onStep = null;
  await s.once();
  t.strictSame(records(s, 'a').map((r) => r.inconsistentMs), [undefined], 'a copy at rest replaces both');
  t.equal((await s.status()).conflicts.files, 0);
});

await t.test('a file that is always saved by rename before it has rested', async (t) => {
  const s = await started(`${ONE}after: 5m\nmax_delay: 10m\n`);
  for (let i = 0; i < 15; i++) {
    await s.mount.write('tmp', Buffer.from(`state ${i}`));
    s.mount.rename('tmp', 'f');
    if (i === 9) t.ok((await s.status()).uncopied.oldestAgeMs >= 9 * MINUTE_MS);
    await s.once();
    await s.clock.advance(MINUTE_MS);
  }
  t.strictSame((await rebuilt(s)).files, { f: 'state 10' });
});

await t.test('max_delay', async (t) => {
  t.strictSame(['', 'after: 2d', 'max_delay: 1h'].map((line) => maxDelayMsOf(policyOf(ONE + line))),
    [DAY_MS, 2 * DAY_MS, HOUR_MS]);
  t.notOk('maxDelayMs' in policyOf(ONE), 'a policy without it keeps its id');
  const s = await started(`${ONE}max_delay: never\n`);
  for (let day = 0; day < 4; day++) {
    await s.clock.advance(DAY_MS);
    await append(s, 'log');
    await s.once();
  }
  t.strictSame(s.containers(), []);
  t.ok((await s.status()).unrecoverableAgeMs >= 3 * DAY_MS);
});

await t.test('the age of the oldest change that is not recoverable', async (t) => {
  const s = await archived(ONE + AT_ONCE);
  const changes = {
    uncopied: () => s.write('b'),
    uncatalogued: () => copied(s, 'c', 'one'),
    deleted: () => { s.mount.unlink('b'); },
  };
  for (const [name, change] of Object.entries(changes)) {
    await s.clock.advance(HOUR_MS);
    t.equal((await s.status()).unrecoverableAgeMs, 0);
    await change();
    await s.clock.advance(HOUR_MS);
    t.equal(Math.round((await s.status()).unrecoverableAgeMs / MINUTE_MS), 60, name);
    await s.once();
  }
});

await t.test('that age does not count from before a rebuild', async (t) => {
  const s = await archived(ONE + AT_ONCE);
  await s.clock.advance(100 * DAY_MS);
  const { mount } = await rebuilt(s);
  mount.commit();
  await s.clock.advance(HOUR_MS);
  const status = await s.with((ctx) => new StatusReader(ctx).read(), mount.volume(), 'probe');
  t.equal(Math.round(status.unrecoverableAgeMs / MINUTE_MS), 60);
});

await t.test('rebuild falls back to the last copied version of a replaced file', async (t) => {
  const s = await started(`${ONE}after: 1h\n`);
  await copied(s, 'f', 'one');
  await s.once();
  await s.mount.write('f.new', Buffer.from('two'));
  s.mount.rename('f.new', 'f');
  await s.once();

  const { files, report } = await rebuilt(s);
  t.strictSame(files, { f: 'one' });
  t.equal(report.older.length, 1, 'and reports it as older');
});

await t.test('a file without data after a partial rebuild is a problem', async (t) => {
  const s = await archived(TWO.replace('[near, far]', '[far]') + ON_DEMAND);
  const { mount, report } = await rebuilt(s);
  t.match(report.problems, { length: 1, 0: { kind: 'no_data' } }, 'rebuild reports it');
  for (const when of ['at once', 'after a run']) {
    mount.commit();
    const status =
      await s.with((ctx) => new StatusReader(ctx).read({ probe: true }), mount.volume(), 'probe');
    t.match(problemsOf(status).join('\n'), /'a' has no data/, when);
    t.equal(status.lost.containers, 1);
    await s.once(mount.volume());
  }
});

/** Each replaces `d/f`, with a run between its steps, and returns the successor's path. */
const REPLACEMENTS: Record<string, (s: Scene) => Promise<string>> = {
  'was empty meanwhile': async (s) => {
    await s.mount.truncate('d/f', 0);
    await s.clock.advance(HOUR_MS);
    await s.once();
    await s.write('d/f');
    return 'd/f';
  },
  'was deleted and created again': async (s) => {
    s.mount.unlink('d/f');
    await s.once();
    await s.write('d/f');
    return 'd/f';
  },
  'was saved by rename and renamed': async (s) => {
    await s.write('tmp');
    s.mount.rename('tmp', 'd/f');
    await s.once();
    s.mount.rename('d/f', 'g');
    return 'g';
  },
  'is in a replaced directory': async (s) => {
    s.mount.mkdir('new');
    await s.write('new/f');
    s.mount.unlink('d/f');
    s.mount.rename('new', 'd');
    return 'd/f';
  },
};

for (const [name, replace] of Object.entries(REPLACEMENTS)) {
  await t.test(`the last copy outlives 'keep' if an uncopied file ${name}`, async (t) => {
    const s = await started(`${ONE}keep: 1d\n`);
    s.mount.mkdir('d');
    await copied(s, 'd/f', bytesOf('old').toString());
    await s.once();
    const before = [...s.near.objects.keys()].filter((key) => /^[cn]\/\d/.test(key)).slice(-2);
    const path = await replace(s);
    await runDays(s, 17, failing(s, path, 'read', 'EIO'));
    t.strictSame(before.filter((key) => s.near.objects.has(key)), before, 'with its part');
    if (path === 'd/f') t.ok((await rebuilt(s)).files[path] === bytesOf('old').toString());
  });
}

await t.test("the last copy of each name outlives 'keep' if an uncopied file has both", async (t) => {
  const s = await started(`${ONE}keep: 1d\n`);
  for (const path of ['f', 'g']) {
    await copied(s, path, `old ${path}`);
    await s.once();
  }

  await s.write('tmp');
  s.mount.rename('tmp', 'f');
  s.mount.unlink('g');
  s.mount.link('f', 'g');
  await runDays(s, 17, failing(s, 'f', 'read', 'EIO'));
  t.strictSame((await rebuilt(s)).files, { f: 'old f', g: 'old g' });
});
