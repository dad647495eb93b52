/**
 * Writers wait for space, in the simulator: scripted cases, and seeded runs in which every wait
 * must end in data or in ENOSPC. The nightly form runs 300 seeds; SCOUTFS_SEED and SCOUTFS_SEEDS
 * set the first one and their number.
 */
import t from 'tap';
import type { OpenFor } from '../../host/api/by_number.js';
import { runAgent } from '../../host/archiver/agent/agent.js';
import { MINUTE_MS, SECOND_MS } from '../../host/archiver/tuning.js';
import { TargetError } from '../../host/archiver/targets/target.js';
import { Stop } from '../../host/archiver/stop.js';
import { asScoutfsError } from '../../host/observe/errors.js';
import { silentLog } from '../../host/observe/log.js';
import { seeded } from '../lib/core.js';
import { nightly } from '../lib/mounted.js';
import { SEEDED, seedRange } from '../lib/seeds.js';
import { strictPipeline } from '../lib/strict_pipeline.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene, bytesOf } from './scene.js';
import type { SimMount } from './sim_cluster.js';
import type { SimVolume } from './sim_volume.js';

const KIB = 1024;
const DEVICE_BYTES = 512 * KIB;
const PIECE_BYTES = 16 * KIB;
/** A read needs all its blocks online at once. The kernel's are at most `tuning.smallBytes`. */
const READ_BYTES = 8 * KIB;
const SEEDS = seedRange(nightly() ? 300 : 2);
t.setTimeout(600_000 + SEEDS.length * 30_000);
const PINNED = 'targets: {near: {folder: /n}}\n'
  + 'rules: [{match: "pin*", copies: [near], release: never}, {copies: [near]}]\n';

async function start(policy: string): Promise<Scene> {
  const s = await Scene.start(policy);
  s.cluster.capacityBytes = DEVICE_BYTES;
  s.cluster.writersWait = true;
  return s;
}

/** @returns 'ok' or the errno */
async function put(s: Scene, name: string, bytes = 48 * KIB, mount = s.mount): Promise<string> {
  const data = bytesOf(name, bytes);
  try {
    for (let at = 0; at < bytes; at += PIECE_BYTES) {
      await mount.write(name, data.subarray(at, at + PIECE_BYTES), at);
      await s.clock.sleep(20);
    }
    return 'ok';
  } catch (e) {
    return asScoutfsError(e).errno;
  }
}

/** Writes files up to the first failure. */
async function fill(s: Scene, prefix: string, count: number, mount = s.mount):
Promise<{ result: string; names: string[]; lastMs: number }> {
  const names: string[] = [];
  let [result, lastMs] = ['ok', 0];
  while (result === 'ok' && names.length < count) {
    const [name, startMs] = [`${prefix}${names.length}`, s.clock.monotonicMs()];
    result = await s.clock.until(put(s, name, undefined, mount), 30 * MINUTE_MS);
    lastMs = s.clock.monotonicMs() - startMs;
    if (result === 'ok') names.push(name);
  }
  return { result, names, lastMs };
}

async function withAgent(policy: string): Promise<Scene> {
  const s = await start(policy);
  s.agent();
  await s.clock.advance(2 * SECOND_MS);
  return s;
}

void t.test("a rule's long after does not apply while writers wait", async (tt) => {
  const s = await withAgent('targets: {near: {folder: /n}}\n'
    + 'rules: [{match: "db*", copies: [near], after: 7d}, {copies: [near]}]\n');
  tt.equal((await fill(s, 'db', 32)).result, 'ok');
});

void t.test('three times the device is written and read, oldest released first', async (tt) => {
  const s = await withAgent(ONE);
  const { result, names } = await fill(s, 'f', 32);
  tt.equal(result, 'ok');
  tt.strictSame(s.offline('f0', 'f1', 'f31'), ['f0', 'f1']);
  for (const name of names) tt.ok((await s.read(name)).equals(bytesOf(name, 48 * KIB)), name);
  await s.clock.advance(MINUTE_MS);
  await s.clock.until(put(s, 'late', 4 * KIB));
  await s.clock.advance(MINUTE_MS);
  tt.strictSame(s.copied('late'), [], '`after` applies again');
});

void t.test('the agent of another mount frees space', async (tt) => {
  const s = await withAgent(ONE);
  tt.equal((await fill(s, 'f', 24, s.cluster.mount())).result, 'ok');
});

void t.test('writers wait as soon as a slow agent has logged its start', async (tt) => {
  const s = await start(ONE);
  const [volume, started] = [s.mount.volume(), Promise.withResolvers<string>()];
  volume.onStep = () => s.clock.sleep(SECOND_MS);
  const log = { ...silentLog, info: started.resolve };
  void runAgent({ ...s.effects(volume), log }, new Stop(s.clock));
  tt.match(await s.clock.until(started.promise, 10 * MINUTE_MS), /targets near/);

  s.clock.after(5 * SECOND_MS, () => { volume.onStep = null; });
  tt.equal((await fill(s, 'f', 20)).result, 'ok');
});

/** An agent that sees these files as open. */
async function withOpenFiles(policy: string, open: Map<string, OpenFor>): Promise<Scene> {
  const s = await start(policy);
  for (const name of open.keys()) await s.clock.until(put(s, name));
  const openFor = (ino: bigint) =>
    Promise.resolve([...open].find(([name]) => s.mount.find(name).ino === ino)?.[1] ?? null);
  void runAgent(s.effects(Object.assign(s.mount.volume(), { openFor })), new Stop(s.clock));
  await s.clock.advance(2 * SECOND_MS);
  return s;
}

void t.test('an open file is idle only when `idle` has passed since its close', async (tt) => {
  const durations = nightly() ? [30, 34, 38] : [18];
  for (const openMinutes of durations) {
    const open = new Map<string, OpenFor>([['read', 'reading'], ['written', 'writing']]);
    const s = await withOpenFiles(`${ONE}after: 0s\nrelease: {idle: 10m}\n`, open);
    await s.clock.advance(openMinutes * MINUTE_MS);
    open.clear();
    await s.clock.advance(9 * MINUTE_MS);
    tt.strictSame(s.offline('read', 'written'), []);
    await s.clock.advance(20 * MINUTE_MS);
    tt.strictSame(s.offline('read', 'written'), ['read', 'written']);
  }
});

void t.test('open files make room for a waiting writer, unless they are written', async (tt) => {
  const names = Array.from({ length: 9 }, (_, nr) => `open${nr}`);
  for (const [how, want] of [['reading', 'ok'], ['writing', 'ENOSPC']] as const) {
    const open = new Map(names.map((name) => [name, how]));
    const s = await withOpenFiles(ONE, open);
    tt.equal(await s.clock.until(put(s, 'new', 200 * KIB), MINUTE_MS), want, how);
    tt.equal(s.offline(...names).length > 0, how === 'reading');
    open.clear();
    await s.clock.advance(5 * SECOND_MS);
    tt.equal(await s.clock.until(put(s, 'next', 300 * KIB), MINUTE_MS), 'ok', 'after their close');
  }
});

void t.test('a stage that needs the room of an open file stalls no other writer', async (tt) => {
  const s = await start(ONE + AT_ONCE);
  await s.clock.until(put(s, 'big', 64 * KIB));
  await s.once();
  await s.clock.until(put(s, 'db', 452 * KIB));
  let isOpen = true;
  const openFor = (ino: bigint) =>
    Promise.resolve(isOpen && ino === s.mount.find('db').ino ? 'writing' as const : null);
  void runAgent(s.effects(Object.assign(s.mount.volume(), { openFor })), new Stop(s.clock));
  const appended = s.mount.write('big', bytesOf('more', KIB), 64 * KIB);
  for (let nr = 0; nr < 20; nr++) {
    await s.clock.advance(5 * SECOND_MS);
    const startMs = s.clock.monotonicMs();
    tt.equal(await s.clock.until(put(s, `log${nr}`, KIB)), 'ok');
    tt.ok(s.clock.monotonicMs() - startMs < 5 * SECOND_MS, `write ${nr}`);
  }
  tt.strictSame(s.offline('big', 'db'), ['big']);
  isOpen = false;
  await s.clock.until(appended, MINUTE_MS);
});

void t.test('ENOSPC comes promptly', async (tt) => {
  for (const [why, s, prefix, limitMs] of [
    ['without an agent', await start(ONE), 'f', SECOND_MS],
    ['with wait: never', await withAgent(`${ONE}release: {wait: never}\n`), 'f', SECOND_MS],
    ['when nothing can be released', await withAgent(PINNED), 'pin', 10 * SECOND_MS],
  ] as const) {
    const { result, lastMs } = await fill(s, prefix, 20);
    tt.strictSame([result, lastMs < limitMs], ['ENOSPC', true], `${why}: ${lastMs} ms`);
    const next = await fill(s, `${prefix}-next`, 20);
    tt.strictSame([next.result, next.lastMs < limitMs], ['ENOSPC', true], 'and again');
  }
});

void t.test('a file that is larger than the device fails, and the next one fits', async (tt) => {
  const [s, lines] = [await start(ONE), new Array<string>()];
  const log = { ...silentLog, warn: (line: string) => { lines.push(line); } };
  void runAgent({ ...s.effects(), log }, new Stop(s.clock));
  await s.clock.advance(2 * SECOND_MS);
  tt.equal(await s.clock.until(put(s, 'huge', 2 * DEVICE_BYTES), MINUTE_MS), 'ENOSPC');
  tt.match(lines, { length: 1, 0: /writing "huge" fails with ENOSPC: .* device \(512/ });
  tt.equal((await fill(s, 'f', 3)).result, 'ok');
});

void t.test('writers leave a reserve for readers', async (tt) => {
  const s = await withAgent(PINNED);
  await s.clock.until(put(s, 'old', 8 * KIB));
  tt.equal((await fill(s, 'pin', 20)).result, 'ENOSPC');
  // That file is too small to help the writer, whose ENOSPC therefore does not wait for it.
  await s.clock.advance(2 * SECOND_MS);
  tt.strictSame(s.offline('old'), ['old']);
  tt.ok((await s.read('old')).equals(bytesOf('old', 8 * KIB)));
});

void t.test('the wait is bounded while the target fails', async (tt) => {
  for (const how of ['down', 'full'] as const) {
    const s = await withAgent(`${ONE}release: {wait: 1m}\n`);
    if (how === 'down') s.near.failing = 'down';
    else s.near.capacityBytes = s.near.usedBytes + 8 * KIB;
    const { result, names, lastMs } = await fill(s, 'f', 20);
    tt.strictSame([result, lastMs >= MINUTE_MS, lastMs < 2 * MINUTE_MS], ['ENOSPC', true, true],
      `${how}: ${lastMs} ms`);
    tt.strictSame(s.offline(...names), [], 'nothing was released without a copy');
    tt.ok((await fill(s, 'g', 20)).lastMs < 5 * SECOND_MS, 'the next writer does not wait again');
    [s.near.failing, s.near.capacityBytes] = [null, Infinity];
    await s.clock.advance(2 * MINUTE_MS);
    tt.equal((await fill(s, 'h', 20)).result, 'ok', 'the target is back');
  }
});

void t.test('releases count as progress after an unrelated target has failed', async (tt) => {
  const s = await withAgent('targets: {near: {folder: /n}, far: {folder: /f}}\n'
    + 'rules: [{match: "far*", copies: [far]}, {copies: [near]}]\nrelease: {wait: 20s}\n');
  tt.equal((await fill(s, 'f', 100)).result, 'ok');
  s.far.failing = 'down';
  await s.clock.until(put(s, 'far', 4 * KIB));
  const { result, names } = await fill(s, 'g', 100);
  tt.strictSame([result, names.length], ['ok', 100]);
});

void t.test('a reader does not prolong the wait for a target that is down', async (tt) => {
  const s = await withAgent('targets: {near: {folder: /n}, far: {folder: /f}}\n'
    + 'rules: [{match: "far*", copies: [far]}, {copies: [near]}]\nrelease: {wait: 1m}\n');
  await s.clock.until(put(s, 'old', 4 * KIB));
  s.far.failing = 'down';
  let isReading = true as boolean;
  void (async () => {
    while (isReading) {
      await s.clock.sleep(20 * SECOND_MS);
      await s.mount.read('old');
    }
  })();
  const { result, lastMs } = await fill(s, 'far', 20).finally(() => { isReading = false; });
  tt.strictSame([result, lastMs < 2 * MINUTE_MS], ['ENOSPC', true], `${lastMs} ms`);
});

void t.test('a long copy is progress after one target error, but not after many', async (tt) => {
  for (const [failures, expected] of [[1, 'ok'], [Infinity, 'ENOSPC']] as const) {
    const s = await start(`${ONE}release: {wait: 20s}\n`);
    // Each read is prompt, and the copy of a container takes longer than `wait`.
    s.pipeline = strictPipeline(8192, 0);
    s.agent().onStep = (op) => (op === 'read' ? s.clock.sleep(4 * SECOND_MS) : undefined);
    await s.clock.advance(2 * SECOND_MS);
    let failed = 0;
    s.near.onStep = ({ op, key, phase }) => {
      if (op !== 'put' || !key.startsWith('c/') || phase !== 'done' || failed === failures) return;
      failed++;
      throw new TargetError('down', 'near', 'connection reset');
    };
    const { result, lastMs } = await fill(s, 'f', 12);
    tt.strictSame([result, failed > 0, lastMs < 5 * MINUTE_MS], [expected, true, true],
      `${failed} errors: ${lastMs} ms`);
  }
});

void t.test('a short outage only delays the writer', async (tt) => {
  const s = await withAgent(ONE);
  s.near.failing = 'down';
  s.clock.after(MINUTE_MS, () => { s.near.failing = null; });
  tt.equal((await fill(s, 'f', 20)).result, 'ok');
});

void t.test('the promise of an agent that is gone expires', async (tt) => {
  for (const [how, limitMs] of [['killed', 32_000], ['stopped', 12_000]] as const) {
    const s = await start(ONE);
    const [volume, stop] = [s.mount.volume(), new Stop(s.clock)];
    void runAgent(s.effects(volume), stop);
    await s.clock.advance(2 * SECOND_MS);
    if (how === 'killed') volume.kill();
    else stop.stop();
    const { result, lastMs } = await fill(s, 'f', 20);
    tt.strictSame([result, lastMs < limitMs], ['ENOSPC', true], `${how}: ${lastMs} ms`);
  }
});

void t.test('a writer outlasts a restart whose last catalogue part is slow', async (tt) => {
  const s = await start(ONE);
  const stop = new Stop(s.clock);
  void runAgent(s.effects(s.mount.volume()), stop).then(async () => {
    s.near.onStep = null;
    await s.clock.sleep(8 * SECOND_MS);
    s.agent();
  });
  await s.clock.advance(2 * SECOND_MS);
  await fill(s, 'e', 2);
  s.near.onStep = async ({ op }) => { if (op === 'put') await s.clock.sleep(3 * SECOND_MS); };
  stop.stop();
  tt.equal((await fill(s, 'f', 20)).result, 'ok');
});

void t.test('a release that waits for a stage of its file does not hold up the others', async (tt) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('a');
  await s.once();
  await s.setPolicy(ONE + AT_ONCE);
  const volume = s.agent();
  volume.onStep = async (op) => {
    if (op !== 'read') return;
    volume.onStep = null;
    // Another agent releases the file, and a writer takes its space.
    const { blocks } = s.mount.dirty(s.mount.find('a').ino);
    for (const [nr, { bytes }] of blocks) blocks.set(nr, { bytes, state: 'offline' });
    await s.write('b');
    s.mount.commit();
    s.cluster.capacityBytes = s.cluster.usedBytes();
  };
  await s.clock.advance(5 * MINUTE_MS);
  tt.equal(volume.onStep, null, 'the release has read the file');
  tt.strictSame([s.offline('b'), s.mount.waiters.size], [['b'], 0]);
});

void t.test("an agent that is blocked by a writer's inode lock lets it pass", async (tt) => {
  const s = await start(`${PINNED}after: 0s\n`);
  const volume = s.agent();
  let appended = null as Promise<string> | null;
  volume.onStep = async (op) => {
    if (appended !== null || !op.startsWith('setxattr scoutfs.hide.arc.1')) return;
    // The device fills up, and the file is written, just before it gets its record.
    appended = (async () => {
      for (let nr = 0; s.mount.space.waits.count === 0; nr++) {
        void put(s, `f${nr}`, PIECE_BYTES);
        await s.clock.sleep(300);
      }
      return s.mount.write('log', bytesOf('more'), 4 * KIB).then(() => 'ok', String);
    })();
    while (s.mount.space.waits.count < 2) await s.clock.sleep(10);
  };
  await s.clock.until(put(s, 'log', 4 * KIB));
  await s.clock.advance(10 * SECOND_MS);
  tt.equal(await s.clock.until(appended ?? Promise.resolve('never written'), MINUTE_MS), 'ok');
});

/** Kills agents and takes the target down, each time while a writer waits. */
class Faults {
  kills = 0;
  outages = 0;
  /** Since then, and until `endMs`, the manual allows ENOSPC because of a long fault. */
  long = { startMs: Infinity, endMs: Infinity };
  private readonly agents: SimVolume[];

  constructor(private readonly s: Scene, private readonly mounts: readonly SimMount[],
    private readonly below: (n: number) => number) {
    this.agents = mounts.map((mount) => this.startAgent(mount));
  }

  async run(hasLongFault: boolean, isOver: () => boolean): Promise<void> {
    const { s, s: { clock }, below } = this;
    let storedAfterLongOutage = null;
    for (let nr = 0; nr < 6; nr++) {
      await clock.sleep(below(nr === 0 ? 500 : 5000));
      while (!isOver() && this.mounts.every((m) => m.space.waits.count === 0)) await clock.sleep(50);
      if (isOver()) return;
      const isLong = hasLongFault && nr === 0;
      const isOutage = below(3) === 0;
      // An outage that begins before the agents have made progress continues the long one.
      const isContinued = isOutage && s.containers().length === storedAfterLongOutage &&
        clock.monotonicMs() < this.long.endMs;
      if (isLong) this.long.startMs = clock.monotonicMs();
      if (isContinued) this.long.endMs = Infinity;

      if (isOutage) {
        this.outages++;
        s.near.failing = 'down';
        await clock.sleep(isLong ? 3 * MINUTE_MS : below(20_000));
        s.near.failing = null;
        if (isLong) storedAfterLongOutage = s.containers().length;
      } else {
        this.kills++;
        const victims = isLong ? [0, 1] : [below(2)];
        for (const i of victims) this.agents[i]?.kill();
        await clock.sleep(isLong ? MINUTE_MS : below(5000));
        for (const i of victims) this.agents[i] = this.startAgent(this.mounts[i] as SimMount);
      }
      if (isLong || isContinued) this.long.endMs = clock.monotonicMs() + 30 * SECOND_MS;
    }
  }

  private startAgent(mount: SimMount): SimVolume {
    const { s, below } = this;
    const volume = s.agent(mount);
    volume.onStep = () => (below(20) === 0 ? s.clock.sleep(below(100)) : undefined);
    return volume;
  }
}

/** Three writers and a reader on two mounts, while agents are killed and the target fails. */
async function run(seed: number): Promise<{ problems: string[]; summary: string }> {
  const below = seeded(seed);
  const isPinning = seed % 3 === 0;
  const s = await start(`${PINNED}after: ${['0s', '5m'][below(2)] ?? ''}\nrelease: {wait: 2m}\n`);
  const mounts = [s.mount, s.cluster.mount()];
  const faults = new Faults(s, mounts, below);
  await s.clock.advance(2 * SECOND_MS);
  const [problems, written]: [string[], [string, number][]] = [[], []];
  let isWriting = true as boolean;
  const writers = Promise.all([0, 1, 2].map(async (writer) => {
    for (let nr = 0; nr < 10; nr++) {
      const name = `${isPinning && below(2) === 0 ? 'pin' : 'f'}${writer}.${nr}`;
      const bytes = (1 + below(80)) * KIB;
      const result = await put(s, name, bytes, mounts[writer % 2]);
      const [atMs, { startMs, endMs }] = [s.clock.monotonicMs(), faults.long];
      const mayFail = isPinning || (atMs > startMs && atMs < endMs);
      if (result === 'ok') written.push([name, bytes]);
      else if (result !== 'ENOSPC' || !mayFail) problems.push(`${name}: ${result}`);
      await s.clock.sleep(below(result === 'ok' || isPinning ? 500 : 30_000));
    }
  })).finally(() => { isWriting = false; });
  const check = async ([name, bytes]: [string, number]): Promise<void> => {
    const [mount, found] = [mounts[below(2)] as SimMount, [] as Buffer[]];
    for (let at = 0; at < mount.find(name).size; at += READ_BYTES) {
      found.push(await mount.read(name, at, READ_BYTES));
    }
    if (!Buffer.concat(found).equals(bytesOf(name, bytes))) problems.push(`${name} differs`);
  };
  const reader = (async () => {
    while (isWriting) {
      await s.clock.sleep(below(3000));
      const file = written[below(written.length + 1)];
      if (file !== undefined) await check(file);
    }
  })();
  void faults.run(seed % 4 === 0, () => !isWriting);
  try {
    await s.clock.until(writers, 10 * MINUTE_MS);
    // Files that are never released can leave a reader less than its segment.
    if (isPinning) s.cluster.capacityBytes *= 2;
    await s.clock.until(reader, 5 * MINUTE_MS);
    for (const file of written) await s.clock.until(check(file), 5 * MINUTE_MS);
  } catch (e) {
    problems.push(`deadlock: ${asScoutfsError(e).message}`);
  }
  const { kills, outages } = faults;
  if (kills + outages === 0) problems.push('no fault struck a waiting writer');
  return { problems, summary: `${s.cluster.spaceWaits} waits, ${kills} kills, ${outages} outages, ${
    30 - written.length} failed files` };
}

t.test('every wait ends in data, or in ENOSPC where the manual allows it', SEEDED, async (tt) => {
  for (const seed of SEEDS) {
    const { problems, summary } = await run(seed);
    tt.strictSame(problems, [], `seed ${seed}: ${summary}`);
  }
});

void t.test('writers keep waiting while their files are due for quota accounting', async (t) => {
  const s = await start(`${ONE}quotas: on\n`);
  s.near.failing = 'down';
  s.agent();
  await s.clock.advance(2 * SECOND_MS);
  const writers = Array.from({ length: 12 }, (_, nr) => {
    s.mount.create(`file${nr}`).uid = 1000 + nr;
    return s.clock.sleep(100 * nr).then(() => put(s, `file${nr}`, 64 * KIB));
  });
  await s.clock.advance(MINUTE_MS);
  s.near.failing = null;
  t.strictSame(new Set(await s.clock.until(Promise.all(writers), 30 * MINUTE_MS)), new Set(['ok']));
});
