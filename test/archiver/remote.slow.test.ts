/** A host without the tape drive has its reads and commands done by an agent that has one. */
import { createHash } from 'node:crypto';
import t from 'tap';
import { runAgent } from '../../host/archiver/agent/agent.js';
import { FileCommands } from '../../host/archiver/commands/file_commands.js';
import type { StageResult } from '../../host/archiver/stage/stage.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import { readMessage, writeMessage } from '../../host/archiver/state/calls.js';
import { shareOf } from '../../host/archiver/state/cursor.js';
import { Stop } from '../../host/archiver/stop.js';
import { Caller } from '../../host/archiver/store/caller.js';
import type { Effects } from '../../host/archiver/store/context.js';
import { Context } from '../../host/archiver/store/context.js';
import { missingDrives, withDrives } from '../../host/archiver/store/drives.js';
import { AGENT } from '../../host/archiver/store/heartbeat.js';
import { copiesOn, verifyCopy } from '../../host/archiver/store/verify.js';
import { UnavailableError } from '../../host/archiver/targets/target.js';
import { HOUR_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import { AGENTS_FILE } from '../../host/observe/archive/space_protocol.js';
import { AT_ONCE, ON_DEMAND, Scene, TAPE, bytesOf } from './scene.js';
import type { NoDrive } from './sim/process_target.js';
import { ProcessTarget } from './sim/process_target.js';
import type { SimMount } from './sim_cluster.js';
import type { SimVolume } from './sim_volume.js';

const SEGMENT = 65_536;
const MANUAL = `${TAPE}after: 1d\n`;
/** Longer than a heartbeat or a caller's lease lasts. */
const EXPIRY_MS = 16_000;

class Host {
  readonly mount: SimMount;
  /** As `get KEY`. */
  readonly requests: string[] = [];
  isHung = false;

  constructor(private readonly s: Scene, private readonly noDrive?: NoDrive,
    private readonly pollMs = 1000) {
    this.mount = s.cluster.mount();
  }

  count(prefix: string): number {
    return this.requests.filter((request) => request.startsWith(prefix)).length;
  }

  agent(): SimVolume {
    const volume = this.mount.volume();
    void runAgent(this.effects(volume), new Stop(this.s.clock));
    return volume;
  }

  command<T>(work: (ctx: Context, volume: SimVolume) => Promise<T>): Promise<T> {
    const volume = this.mount.volume();
    return this.s.clock.until((async () => {
      await using ctx = await Context.open(this.effects(volume));
      return await work(ctx, volume);
    })(), HOUR_MS);
  }

  stage(...names: string[]): Promise<StageResult[]> {
    const inos = names.map((name) => this.mount.find(name).ino);
    return this.command(async (ctx) => [...(await new StageService(ctx).stageFiles(inos)).values()]);
  }

  private effects(volume: SimVolume): Effects {
    const { noDrive, pollMs, s } = this;
    const effects = s.effects(volume);
    const step = async (op: string, key: string): Promise<void> => {
      await volume.step(op);
      this.requests.push(op.replace(/^target (.*) \S+$/, `$1 ${key}`));
      if (this.isHung && op === 'target get c/') await s.clock.sleep(HOUR_MS);
    };
    return { ...effects, process: { host: noDrive ?? 'cabled', pid: 1 },
      tuning: { ...effects.tuning, pollMs, heartbeatMs: 2 * pollMs, waiterIdlePollMs: pollMs,
        gatherMs: 0 },
      openTarget: () =>
        new ProcessTarget(s.far, null, { host: 0, volume, stalls: [] }, step, noDrive) };
  }
}

async function released(files: Record<string, Buffer> = { f: bytesOf('f') }): Promise<Scene> {
  const s = await Scene.start(TAPE + AT_ONCE);
  for (const [name, bytes] of Object.entries(files)) await s.mount.write(name, bytes);
  await s.once();
  await s.setPolicy(MANUAL);
  await s.once();
  if (s.offline(...Object.keys(files)).length === 0) throw new Error('nothing was released');
  return s;
}

async function twoAgents(s: Scene, noDrive?: NoDrive, pollMs = 1000):
Promise<{ a: Host; b: Host; server: SimVolume; caller: SimVolume }> {
  const [b, a] = [new Host(s, noDrive, pollMs), new Host(s, undefined, pollMs)];
  const [caller, server] = [b.agent(), a.agent()];
  await s.clock.advance(12 * pollMs);
  return { a, b, caller, server };
}

const calls = (s: Scene): string[] =>
  [...s.mount.find(AGENTS_FILE).xattrs.keys()].filter((name) => /arc\.(call|reply)/.test(name));
const soon = <T>(s: Scene, work: Promise<T>): Promise<T> => s.clock.until(work, MINUTE_MS);

for (const noDrive of ['announced', 'failing'] as const) {
  void t.test(`${noDrive}: the files of all shares are copied`, async (t) => {
    const s = await Scene.start(TAPE + ON_DEMAND);
    const { a, b } = await twoAgents(s, noDrive);
    for (const share of [1, 2]) {
      while (shareOf(s.mount.create(`f${share}`).ino) !== share) s.mount.unlink(`f${share}`);
      await s.write(`f${share}`);
    }
    await s.clock.advance(40_000);
    t.strictSame(s.copied('f1', 'f2'), ['f1', 'f2']);
    t.equal(a.count('put probe') + b.count('put probe') > 0, noDrive === 'failing');
  });

  void t.test(`${noDrive}: readers and writers get their data or their error`, async (t) => {
    const large = bytesOf('w', 3 * SEGMENT);
    const s = await released({ f: bytesOf('f'), w: large });
    const { b, caller, server } = await twoAgents(s, noDrive);
    s.far.onStep = ({ op, key }) => {
      if (op === 'get' && key.startsWith('c/')) throw new UnavailableError('far', 'insert T1');
    };
    const read = b.mount.read('f');
    t.match(await b.stage('f'), [{ outcome: 'retry', reason: 'insert T1' }]);
    s.far.onStep = null;
    t.ok((await soon(s, read)).equals(bytesOf('f')));
    await soon(s, b.mount.write('w', Buffer.from('!'), large.length));
    t.equal(String(await soon(s, b.mount.read('w'))), `${String(large)}!`);
    await s.clock.advance(5000);
    const ops: string[] = [];
    caller.onStep = server.onStep = (op) => void ops.push(op);
    await s.clock.advance(5000);
    t.strictSame([...calls(s), ...ops.filter((op) => /arc\.(call|reply)/.test(op))], [], 'idle');
  });

  void t.test(`${noDrive}: lost data gives EIO`, async (t) => {
    const s = await released();
    s.corrupt(s.far, 'f');
    const { b } = await twoAgents(s, noDrive);
    t.has(await soon(s, b.mount.read('f').catch((e: unknown) => e)), { errno: 'EIO' });
  });

  void t.test(`${noDrive}: copy, release and stage need no agent on their host`, async (t) => {
    const s = await Scene.start(MANUAL);
    const b = new Host(s, noDrive);
    new Host(s).agent();
    await s.write('f', 'g');
    await s.clock.advance(10_000);
    const files = ['f', 'g'].map((name) => ({ name, ino: s.mount.find(name).ino }));
    const reasons: string[] = [];
    const counters = await b.command((ctx) => FileCommands.run(ctx, async (commands) => {
      await commands.copy(files.slice(0, 1), (_, reason) => reasons.push(reason));
      s.mount.rename('f', 'moved');
      await commands.release(files, ({ name }, result) => {
        if ('reason' in result) reasons.push(`${name}: ${result.reason}`);
      });
      return ctx.stats.counters;
    }));
    t.strictSame(reasons, ['g: it has no copy yet']);
    t.has(counters, { copiedFiles: 1, releasedFiles: 1 });
    t.strictSame(s.offline('moved'), ['moved']);
    t.strictSame(await b.stage('moved'), [{ outcome: 'done' }]);
    t.strictSame([s.offline('moved'), calls(s)], [[], []]);
  });

  void t.test(`${noDrive}: verify names a host with a drive, and marks no copy`, async (t) => {
    const s = await released();
    const { b } = await twoAgents(s, noDrive);
    await soon(s, b.mount.read('f'));
    await s.clock.advance(10_000);
    await b.command(async (ctx) => {
      const missing = await missingDrives(ctx.targets, ctx);
      t.throws(() => withDrives(ctx.targets.all, missing, (text) => { throw new Error(text); }),
        /run the command on cabled/);
      const copies = (): ReturnType<typeof copiesOn> => copiesOn(ctx, ctx.targets.all, []);
      for await (const { id, copy } of copies()) await verifyCopy(ctx, id, copy);
      for await (const { copy } of copies()) t.equal(copy.failing, undefined);
    });
  });
}

for (const [noDrive, segments, capacity] of
  [['announced', 20, 8], ['failing', 20, 8], ['announced', 2, 0.75]] as const) {
  void t.test(`${noDrive}: ${segments} segments stream through a device of ${capacity}`, async (t) => {
    const data = createHash('shake256', { outputLength: segments * SEGMENT }).digest();
    const s = await released({ f: data });
    s.cluster.capacityBytes = capacity * SEGMENT;
    const { a, b } = await twoAgents(s, noDrive);
    s.mount.rename('f', 'moved');
    const chunks: Buffer[] = [];
    for (let at = 0; at < data.length; at += 7000) {
      chunks.push(await soon(s, b.mount.read('moved', at, 7000)));
    }
    t.ok(Buffer.concat(chunks).equals(data));
    if (capacity > 1) t.ok(a.count('get c/') <= 1.5 * segments, `${a.count('get c/')} reads`);
  });
}

for (const how of ['readers', 'stage']) {
  void t.test(`${how}: each cartridge is loaded once`, async (t) => {
    const { s, tape } = await Scene.withTape(TAPE + AT_ONCE);
    const names = ['a', 'c', 'b', 'd'];
    for (const name of [...names].sort()) {
      if (name === 'c') tape.nextMedium();
      await s.write(name);
      await s.once();
    }
    await s.setPolicy(MANUAL);
    const { b } = await twoAgents(s, 'announced', 20_000);
    tape.resetCounts();
    if (how === 'stage') await b.stage(...names);
    else await s.clock.until(Promise.all(names.map((name) => b.mount.read(name))), HOUR_MS);
    t.strictSame([s.offline(...names), tape.counts.reads], [[], 4]);
    t.ok(tape.counts.loads <= 2, tape.trace.join());
  });
}

void t.test('an agent without a drive that starts on a backlog tries no put', async (t) => {
  const s = await Scene.start(TAPE + ON_DEMAND);
  await s.write('f');
  s.cluster.commitAll();
  const { b } = await twoAgents(s, 'announced');
  await s.clock.advance(20_000);
  t.strictSame([s.copied('f'), b.count('put')], [['f'], 0]);
});

void t.test('calls beyond the limit wait for their turn', async (t) => {
  const s = await Scene.start(MANUAL);
  new Host(s).agent();
  await s.clock.advance(2000);
  let most = 0;
  const answers = await new Host(s, 'announced').command((ctx, volume) => {
    const caller = new Caller(ctx);
    volume.onStep = () => {
      most = Math.max(most, calls(s).filter((name) => name.includes('.call.')).length);
    };
    return Promise.all(Array.from({ length: 520 },
      () => caller.call({ kind: 'stage', ranges: [] }, ([agent]) => agent)));
  });
  t.strictSame([most, answers.includes(null), calls(s)], [512, false, []]);
});

void t.test('a call fails over when its agent dies', async (t) => {
  const s = await released();
  const { a, b, server } = await twoAgents(s, 'announced');
  a.isHung = true;
  const read = b.mount.read('f');
  await s.clock.advance(2 * EXPIRY_MS);
  t.equal(a.count('get c/'), 1, 'a slow call is not repeated');
  new Host(s).agent();
  server.kill();
  t.ok((await soon(s, read)).equals(bytesOf('f')));
});

void t.test('the calls of a dead process are withdrawn', async (t) => {
  const s = await released({ f: bytesOf('f', 8 * SEGMENT) });
  const a = new Host(s);
  a.agent();
  await s.clock.advance(2000);
  s.far.onStep = ({ op, key, phase }) =>
    (op === 'get' && phase === 'begin' && key.startsWith('c/') ? s.clock.sleep(20_000) : undefined);
  await new Host(s, 'announced').command(async (ctx, volume) => {
    new StageService(ctx).stageFiles([s.mount.find('f').ino]).catch(() => undefined);
    await s.clock.sleep(2000);
    volume.onStep = () => new Promise(() => undefined);
    t.equal(calls(s).length, 2);
  });
  await s.clock.advance(EXPIRY_MS);
  t.strictSame(calls(s), []);
  const reads = a.count('get c/');
  await s.clock.advance(30_000);
  t.strictSame([reads > 0, a.count('get c/'), s.offline('f')], [true, reads, ['f']]);
});

void t.test("a new policy ends a copy that another host's agent runs", async (t) => {
  const s = await Scene.start(MANUAL);
  new Host(s).agent();
  await s.write('f');
  await s.clock.advance(10_000);
  const uploading = new Promise<void>((resolve) => {
    s.far.onStep = ({ op, key }) => {
      if (op !== 'put' || !key.startsWith('c/')) return;
      s.far.onStep = null;
      resolve();
      return s.clock.sleep(MINUTE_MS);
    };
  });

  const changed = uploading.then(() => s.setPolicy(`${MANUAL}keep: 400d\n`));
  await t.rejects(new Host(s, 'announced').command((ctx) => FileCommands.run(ctx, (commands) =>
    commands.copy([s.mount.find('f')], () => undefined))), /the policy has changed/);
  await changed;
  await s.clock.advance(EXPIRY_MS);
  t.strictSame(calls(s), []);
});

void t.test('the reader of a file that no other mount can open gets EIO', async (t) => {
  const s = await released();
  const { b, server } = await twoAgents(s, 'announced');
  const [{ ino }, open] = [s.mount.find('f'), server.open.bind(server)];
  server.batch = null;
  server.open = (other) => (other === ino ? Promise.resolve(null) : open(other));
  t.has(await soon(s, b.mount.read('f').catch((e: unknown) => e)), { errno: 'EIO' });
});

void t.test('a host with a drive uses its own', async (t) => {
  const s = await released();
  const { a, b } = await twoAgents(s);
  await soon(s, b.mount.read('f'));
  t.strictSame([a.count('get c/'), b.count('get c/')], [0, 1]);
});

void t.test('without an agent that can serve, status and stage say why', async (t) => {
  const s = await released();
  const b = new Host(s, 'announced');
  b.agent();
  const read = b.mount.read('f');
  for (const text of ['no running agent has a working drive', 'the agent on old is too old']) {
    await s.clock.advance(3000);
    t.match((await s.status()).targets[0]?.problems, [{ message: text }]);
    t.match(await b.stage('f'), [{ outcome: 'retry', reason: text }]);
    t.strictSame(calls(s), []);
    s.mount.setXattr(AGENTS_FILE, `${AGENT}f.f`, JSON.stringify(
      { id: 'f.f', host: 'old', at: s.clock.now().sec * 1000, beat: 1, problems: [], wantedBytes: 0 }));
  }
  new Host(s).agent();
  t.ok((await soon(s, read)).equals(bytesOf('f')));
  t.strictSame((await s.status()).targets[0]?.problems, []);
});

void t.test('a message can exceed an xattr', async (t) => {
  const s = await Scene.start(MANUAL);
  await s.with(async ({ state: { agentsFile } }) => {
    for (const length of [65_526, 65_527, 200_000]) {
      await writeMessage(agentsFile, 'call', `a.${length}.b.c`, { x: 'x'.repeat(length) });
      const message = await readMessage(agentsFile, 'call', `a.${length}.b.c`);
      t.equal(String(message?.['x']).length, length);
    }
  });
});
