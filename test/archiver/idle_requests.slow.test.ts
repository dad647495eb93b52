/** What an idle agent asks of its targets, and what its cached marker check cannot hide. */
import t from 'tap';
import { runAgent } from '../../host/archiver/agent/agent.js';
import { Monitor } from '../../host/archiver/commands/monitor.js';
import { Stop } from '../../host/archiver/stop.js';
import { Stats } from '../../host/archiver/stats.js';
import { MARKER_KEY, withMarker } from '../../host/archiver/targets/marker.js';
import { MarkerCheck } from '../../host/archiver/targets/marker_cache.js';
import type { Target } from '../../host/archiver/targets/target.js';
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import type { AgentReport } from '../../host/observe/archive/agent_report.js';
import { nightly } from '../lib/mounted.js';
import { SimClock } from '../lib/simclock.js';
import { memoryScratch } from './catalogue/oracle.js';
import { MemoryTarget } from './memory_target.js';
import { ONE, Scene } from './scene.js';

const ROUTINE = { isRoutine: true };
/** CI measures the request rate over four hours. */
const MEASURED_MS = nightly() ? DAY_MS : 4 * HOUR_MS;

/** An agent with its monitor, as `archive run` starts them, an hour after the last change. */
async function idleAgent(): Promise<{ s: Scene; targetState: () => string | undefined }> {
  const s = await Scene.start(ONE);
  await s.write('a');

  // These polls ask no target, and would take most of the test's time.
  const tuning = { pollMs: 10_000, waiterIdlePollMs: MINUTE_MS, heartbeatMs: MINUTE_MS };
  const effects = { ...s.effects(), tuning, index: { scratch: memoryScratch } };
  const stats = new Stats();
  let report = '';
  const monitor = new Monitor(effects, stats, true, async (text) => { report = text; });
  monitor.start();
  void runAgent(effects, new Stop(s.clock),
    { stats, agentWatch: monitor.agentWatch, markers: monitor.markers });

  await s.clock.advance(HOUR_MS);
  return { s, targetState: () => (JSON.parse(report) as AgentReport).targets[0]?.state };
}

async function keysOf(target: Target, options = {}): Promise<string[]> {
  const keys = [];
  for await (const { key } of target.list('n/', undefined, options)) keys.push(key);
  return keys;
}

/** A target whose marker was checked just now, and has disappeared since. */
async function withoutMarker(): Promise<{ raw: MemoryTarget; target: Target }> {
  const raw = new MemoryTarget('near');
  await raw.put(MARKER_KEY, [Buffer.from('{"format":1,"archive":"id"}')]);
  await raw.put('n/own', [Buffer.from('x')]);

  const target = withMarker(raw, 'id', 'plain', new MarkerCheck(new SimClock()));
  await keysOf(target, ROUTINE);
  raw.objects.delete(MARKER_KEY);
  return { raw, target };
}

await t.test('an idle agent makes at most 1,500 requests a day to a target', async (t) => {
  const { s, targetState } = await idleAgent();
  let requests = 0;
  s.near.onStep = ({ phase }) => { if (phase === 'begin') requests++; };

  await s.clock.advance(MEASURED_MS);
  t.ok(requests <= 1500 * MEASURED_MS / DAY_MS, `${requests} requests`);
  t.equal(targetState(), 'up');
});

await t.test('it reports unmounted storage within 7 minutes, and writes nothing to it', async (t) => {
  const { s, targetState } = await idleAgent();
  const changes: string[] = [];
  s.near.onStep = ({ op, key }) => { if (op === 'put' || op === 'delete') changes.push(key); };

  s.near.unmounted = true;
  await s.clock.advance(7 * MINUTE_MS);
  t.equal(targetState(), 'down');
  t.strictSame(changes, []);

  s.near.unmounted = false;
  await s.clock.advance(2 * MINUTE_MS);
  t.equal(targetState(), 'up');
});

await t.test('it deletes nothing from a target that has lost its marker', async (t) => {
  const { s } = await idleAgent();
  s.near.objects.delete(MARKER_KEY);
  const before = [...s.near.objects.keys()];

  await s.clock.advance(HOUR_MS);
  t.strictSame(before.filter((key) => !s.near.objects.has(key)), []);
});

await t.test('only routine calls use the cached check', async (t) => {
  const notFound = { message: /scoutfs-archive.json not found/ };
  t.strictSame(await keysOf((await withoutMarker()).target, ROUTINE), ['n/own']);

  await t.rejects(keysOf((await withoutMarker()).target), notFound);
  await t.rejects((await withoutMarker()).target.delete('n/own'), notFound);
  await t.rejects((await withoutMarker()).target.put('n/new', [], ROUTINE), notFound,
    'a routine write is confirmed by the marker too');

  const { raw, target } = await withoutMarker();
  raw.objects.clear();
  await raw.put('n/foreign', [Buffer.from('x')]);
  await t.rejects(keysOf(target, ROUTINE), notFound, 'a listing of other storage is not trusted');
});
