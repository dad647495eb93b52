/** The report of files that are uploaded again and again. */
import t from 'tap';
import { runAgent } from '../../host/archiver/agent/agent.js';
import { Monitor } from '../../host/archiver/commands/monitor.js';
import type { Candidate } from '../../host/archiver/copy/candidate.js';
import { noteCopy } from '../../host/archiver/copy/repeats.js';
import { Stats } from '../../host/archiver/stats.js';
import { Stop } from '../../host/archiver/stop.js';
import { DAY_MS, HOUR_MS, SECOND_MS } from '../../host/archiver/tuning.js';
import { parseReport } from '../../host/observe/archive/agent_report.js';
import { silentLog } from '../../host/observe/log.js';
import { ONE, ON_DEMAND, Scene, bytesOf } from './scene.js';

const GIB = 2 ** 30;

async function reported(s: Scene, stats: Stats): Promise<number | undefined> {
  let text = '';
  const monitor = new Monitor(s.effects(), stats, true, async (each) => { text = each; });
  monitor.start();
  await s.clock.advance(SECOND_MS);
  await s.clock.until(monitor.end());
  return parseReport(text).repeatedBytes;
}

/** Copies one file again so many times, on a device of 1 PiB. */
async function repeat(keep: string, count: number, bytes: number, ageMs = HOUR_MS) {
  const s = await Scene.start(`${ONE}keep: ${keep}`);
  s.cluster.capacityBytes = 2 ** 50;
  await s.write('a');
  const stats = await s.with(async (ctx) => {
    const file = { ino: s.mount.find('a').ino, previousMs: ctx.now() - ageMs } as Candidate;
    for (let i = 0; i < count; i++) await noteCopy(ctx, file, bytes);
    return ctx.stats;
  }, undefined, 'agent');
  return { s, stats, bytes: await reported(s, stats) };
}

void t.test('four repeats in a day count, if their versions exceed 1 TiB', async (t) => {
  t.equal((await repeat('30d', 4, 9 * GIB)).bytes, 30 * 36 * GIB);
  t.equal((await repeat('forever', 4, 9 * GIB)).bytes, 30 * 36 * GIB, 'for at most 30 days');
  t.equal((await repeat('forever', 4, 8 * GIB)).bytes, undefined);
  t.equal((await repeat('7d', 4, 9 * GIB)).bytes, undefined);
  t.equal((await repeat('30d', 3, 1000 * GIB)).bytes, undefined);
  t.equal((await repeat('30d', 9, 1000 * GIB, DAY_MS)).bytes, undefined);
});

void t.test('the report ends after a day', async (t) => {
  const { s, stats } = await repeat('30d', 4, 9 * GIB);
  await s.clock.advance(23 * HOUR_MS);
  t.ok(await reported(s, stats));
  await s.clock.advance(HOUR_MS);
  t.notOk(await reported(s, stats));
});

void t.test('an agent names only the costly file, until the policy changes', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  s.cluster.capacityBytes = 4 << 20;
  const [stats, stop, lines] = [new Stats(), new Stop(s.clock), new Array<string>()];
  const log = { ...silentLog, warn: (line: string) => { lines.push(line); } };
  const agent = runAgent({ ...s.effects(), log }, stop, { stats });
  const save = async (name: string, bytes: number): Promise<void> => {
    await s.clock.until(s.mount.write(name, bytesOf(String(s.clock.monotonicMs()), bytes)));
    await s.clock.advance(15 * SECOND_MS);
    t.strictSame(s.copied(name), [name]);
  };

  for (let i = 0; i < 6; i++) await save('note', 100);
  for (let i = 0; i < 10; i++) await save(`photo${i >> 1}`, 50_000);
  t.strictSame([await reported(s, stats), lines], [undefined, []], 'ordinary work');

  for (let i = 0; i < 6; i++) await save('detector.h5', 50_000);
  t.equal(await reported(s, stats), 30 * 5 * (50_000 + 100));
  t.match(lines, [/^"detector.h5" was copied again 4 times .*longer 'after'/]);
  t.equal(lines.filter((line) => line.includes('detector.h5')).length, 1, 'once a day');

  await s.setPolicy(`${ONE}after: 12h`);
  t.equal(await reported(s, stats), undefined);
  stop.stop();
  await s.clock.until(agent);
});
