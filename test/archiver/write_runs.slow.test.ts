/** The agent's writes to a program that queues, with LTO-9's times on the simulated clock. */
import t from 'tap';
import { deferPart } from '../../host/archiver/agent/part_deferral.js';
import { FileCommands } from '../../host/archiver/commands/file_commands.js';
import { copyNow } from '../../host/archiver/copy/copy_now.js';
import { collect } from '../../host/archiver/targets/target.js';
import { HOUR_MS, MINUTE_MS, SECOND_MS } from '../../host/archiver/tuning.js';
import type { QueueingTarget } from './queueing_target.js';
import { ONE, ON_DEMAND, Scene, TAPE, bytesOf } from './scene.js';

/** A segment, which stands for 1 GiB with its tar headers. */
const SEGMENT_BYTES = 4096;
const SCALE = 2 ** 30 / 8704;
const BOTH = TAPE.replace('{far', '{near: {folder: /n}, far') + 'rules: [{copies: [near, far]}]\n';
const sampled = (share: string): string =>
  TAPE.replace('true', `true, confirm: checksum, confirm_sample: ${share}`);

async function start(policy: string, files: number, { segments = 1, drives = 1, queue = 32 } = {}):
Promise<{ s: Scene; tape: QueueingTarget; names: string[] }> {
  const { s, tape } = await Scene.withTape(policy + ON_DEMAND, { drives, scale: SCALE });
  const effects = s.effects.bind(s);
  s.effects = (volume) => {
    const all = effects(volume);
    return { ...all, tuning: { ...all.tuning, containerBytes: SEGMENT_BYTES, firstBatchFiles: 4,
      segmentBytes: SEGMENT_BYTES, smallBytes: 128, pollMs: 4 * SECOND_MS,
      waiterIdlePollMs: MINUTE_MS } };
  };
  tape.announced.queue = queue * drives;
  const names = Array.from({ length: files }, (_, i) => `f${i}`);
  for (const name of names) await s.mount.write(name, bytesOf(name, segments * SEGMENT_BYTES));
  s.cluster.commitAll();
  return { s, tape, names };
}

/** @returns the modelled MB/s */
async function copy(s: Scene, names: readonly string[]): Promise<number> {
  const startMs = s.clock.monotonicMs();
  await s.with((ctx) => copyNow(ctx, names.map((name) => s.mount.find(name).ino)));
  return Math.round(s.far.usedBytes * SCALE / 1000 / (s.clock.monotonicMs() - startMs));
}

/** The consecutive writes and reads of containers, such as `w16 r16`. */
function runsOf({ trace }: QueueingTarget): string {
  return trace.filter((line) => line.includes(' c/')).map((line) => line[0]).join('')
    .replace(/(.)\1*/g, (run, op: string) => `${op}${run.length} `).trim();
}

void t.test('the drives stream, across files and within one', async (t) => {
  const rates: number[] = [];
  for (const [policy, files, options, runs, least] of [
    [TAPE, 130, {}, 'w128 r128 w2 r2', 160],
    [BOTH, 1, { segments: 128 }, 'w128 r128', 160],
    [sampled('2%'), 4, { segments: 33 }, 'w132 r3', 320],
    [TAPE, 2, { segments: 128, drives: 2 }, 'w256 r256', 0],
  ] as const) {
    const { s, tape, names } = await start(policy, files, options);
    const rate = await copy(s, names);
    rates.push(rate);
    t.strictSame(s.copied(...names), names);
    t.equal(runsOf(tape), runs);
    t.ok(rate >= (least || 1.8 * (rates[0] as number)), `${rate} MB/s`);
    t.ok(tape.inFlightMax.put <= tape.announced.queue);
  }
});

void t.test('several puts feed each drive, and a disk keeps a slot for readers', async (t) => {
  for (const [policy, feeds] of [[TAPE, 8], [BOTH, 3]] as const) {
    const { s } = await start(policy, 0, { drives: 2 });
    let [feeding, most] = [0, 0];
    await s.with((ctx) => Promise.all(Array.from({ length: 10 }, () =>
      ctx.targets.get('far').withSlot(async () => {
        most = Math.max(most, ++feeding);
        await s.clock.sleep(SECOND_MS);
        feeding--;
      }, { writes: true }))));
    t.equal(most, feeds);
  }
});

void t.test('a failed sample has its whole run read, and nothing counts before', async (t) => {
  const { s, tape, names } = await start(sampled('1%'), 10);
  let [stored, copiedAtFirstRead] = [0, -1];
  tape.onStep = ({ op, key, phase }) => {
    if (!key.startsWith('c/')) return;
    if (op === 'put' && phase === 'done' && ++stored > 6) tape.corrupt(key, 5000);
    if (op === 'get' && copiedAtFirstRead < 0) copiedAtFirstRead = s.copied(...names).length;
  };
  await copy(s, names);
  t.strictSame([runsOf(tape), copiedAtFirstRead, s.copied(...names).length], ['w10 r10', 0, 6]);
});

void t.test('containers on an unknown medium are all read back', async (t) => {
  const { s, tape, names } = await start(sampled('1%'), 6);
  tape.locateAll = () => Promise.reject(new Error('the index is busy'));
  await copy(s, names);
  t.equal(runsOf(tape), 'w6 r6');
});

void t.test('an agent that joins repeats no container of a run', async (t) => {
  for (const delayMs of [0, 40 * SECOND_MS]) {
    const { s, tape, names } = await start(TAPE, 4, { segments: 5, queue: 8 });
    // The share of the files goes to the first mount.
    s.agent(s.cluster.mount());
    if (delayMs > 0) await s.clock.advance(delayMs);
    s.agent();
    await s.clock.advance(6 * MINUTE_MS);
    t.strictSame([s.copied(...names), s.containers(tape).length], [names, 20]);
  }
});

void t.test('without a sample, the size is compared, with a queue or without', async (t) => {
  for (const queue of [0, 4]) {
    const { s, tape, names } = await start(sampled('0%'), 3, { queue });
    let stored = 0;
    tape.onStep = ({ op, key, phase }) => {
      if (op !== 'put' || phase !== 'done' || ++stored !== 3) return;
      tape.objects.set(key, { bytes: Buffer.alloc(1), state: 'warm' });
    };
    await copy(s, names);
    t.strictSame([runsOf(tape), s.copied(...names).length], ['w3', 2]);
  }
});

void t.test('a file that changes is not written to its end', async (t) => {
  const { s, tape, names } = await start(TAPE, 1, { segments: 40, queue: 4 });
  s.clock.after(SECOND_MS, () => void s.write('f0'));
  await copy(s, names);
  t.strictSame(s.copied(...names), []);
  t.ok(tape.counts.writes <= 10, `${tape.counts.writes} containers`);
});

void t.test('a new target is filled in runs, from online files and from copies', async (t) => {
  for (const release of ['', 'release: {idle: 0s}\n']) {
    const { s, tape } = await start(ONE + release, 24, { queue: 4 });
    await s.once();
    await s.setPolicy(BOTH + ON_DEMAND);
    t.strictSame(await s.once(), []);
    t.equal(runsOf(tape), 'w16 r16 w8 r8');
  }
});

void t.test('a command repairs in runs, within the memory for members', async (t) => {
  const { s, tape, names } = await start(ONE, 8, { queue: 4 });
  await copy(s, names);
  await s.setPolicy(BOTH + ON_DEMAND);
  await s.with((ctx) => FileCommands.run(ctx, (commands) => {
    ctx.tuning.batchMembers = 6;
    return commands.copy(names.map((name) => s.mount.find(name)), (_, why) => t.fail(why));
  }));
  t.equal(runsOf(tape), 'w6 r6 w2 r2');
});

void t.test('a run spans the batches of an agent, and ends early if space is short', async (t) => {
  for (const isShort of [false, true]) {
    const { s, tape } = await start(TAPE, 30, { queue: 8 });
    Object.assign(s.cluster, { capacityBytes: 32 * SEGMENT_BYTES, writersWait: true });
    tape.paused = 'waiting';
    s.agent();
    await s.clock.advance(2 * MINUTE_MS);
    const writing = isShort ? s.mount.write('new', bytesOf('new', 3 * SEGMENT_BYTES)) : null;
    await s.clock.advance(20 * SECOND_MS);
    tape.paused = null;
    await (writing === null ? s.clock.advance(6 * MINUTE_MS) : s.clock.until(writing, HOUR_MS));
    t.match(runsOf(tape), isShort ? /^w1[56] r1[56]/ : /^w30 r30$/);
  }
});

void t.test('keep-alives distinguish a long wait from a hung program', async (t) => {
  for (const paused of ['waiting', 'hung'] as const) {
    const { s, tape, names } = await start(BOTH, 6, { queue: 4 });
    await s.with(async (ctx) => {
      const [far, isHung] = [ctx.targets.get('far'), paused === 'hung'];
      tape.paused = paused;
      const copying = copyNow(ctx, names.map((name) => s.mount.find(name).ino));
      await s.clock.sleep(MINUTE_MS);
      await collect(far.io.get('scoutfs-archive.json'));
      await s.clock.sleep(HOUR_MS);
      t.strictSame([far.isJammed, far.stepLimitMs > 2 * HOUR_MS], [isHung, !isHung], paused);
      t.strictSame(s.copied(...names), isHung ? names : []);
      tape.paused = null;
      await copying;
      t.strictSame(s.copied(...names), names);
    }, undefined, 'agent');
  }
});

void t.test('a recall defers the periodic part, unless that has new copies', async (t) => {
  const { s, names } = await start(TAPE, 1);
  const deferredMinutes = (): Promise<number> => s.with((ctx) =>
    ctx.targets.get('far').withSlot(async () => {
      const startMs = s.clock.monotonicMs();
      await deferPart(ctx);
      return Math.round((s.clock.monotonicMs() - startMs) / MINUTE_MS);
    }));
  t.equal(await deferredMinutes(), 50);
  await copy(s, names);
  t.equal(await deferredMinutes(), 0);
});
