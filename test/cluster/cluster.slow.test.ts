/**
 * Simulated clusters: a seed determines its run, some seeds pass without a violation, and some
 * mutations are detected. scripts/nightly runs many seeds and all mutations.
 */
import t from 'tap';
import { nightly } from '../lib/mounted.js';
import { Cluster } from './cluster.js';
import { MUTATIONS, caughtIn } from './mutations.js';

const LONG = nightly();
const LIMIT_MS = LONG ? 3_600_000 * 6 : 600_000;
const SEEDS = LONG ? 2000 : 12;
const FSYNC_SEEDS = LONG ? 500 : 1;
/** Faults that so many seeds always have. */
const FAULT_KINDS = [
  'udp partitioned', 'udp dropped', 'udp doubled', 'udp late',
  'tcp split', 'tcp late', 'tcp timeout',
  'partition', 'reset', 'slow io', 'io error', 'pause', 'kill', 'power off', 'power cut', 'clock',
  'follower crash', 'leader crash', 'cluster crash',
];
/** Noticed in their first seeds, so that the short form stays short. */
const SHORT_MUTATIONS: readonly string[] = [
  'sync-does-not-wait', 'locks-conflict', 'recovery-forgets', 'late-answers', 'commit-unflushed',
  'index-items-stay', 'idle-never-commits', 'file-locks-during-recovery', 'hold-reuses-block',
  'fsync-does-nothing', 'fsync-data-unflushed',
];

/** So rare that few seeds may do without. */
const RARE: readonly string[] = ['punched', 'restored'];

const runs = new Map<number, ReturnType<typeof Cluster.run>>();

/** What the first run of a seed showed. */
function firstRun(seed: number): ReturnType<typeof Cluster.run> {
  const run = runs.get(seed) ?? Cluster.run(seed);
  runs.set(seed, run);
  return run;
}

t.test('a run is determined by its seed', { timeout: LIMIT_MS }, async (t) => {
  const first = await firstRun(2);
  const again = await Cluster.run(2);
  t.strictSame(again.trace, first.trace, 'the same seed, the same events at the same times');
  t.not((await firstRun(3)).trace.length, first.trace.length, 'another seed, another run');
  t.ok(first.faults > 0 && first.operations > 0, 'something happened');
});

t.test('no fault violates an invariant', { timeout: LIMIT_MS }, async (t) => {
  const checks = new Map<string, number>();
  const kinds = new Set<string>();
  for (let nr = 1; nr <= SEEDS + 3 * FSYNC_SEEDS; nr++) {
    const fsyncs = nr > SEEDS;
    const syncLog = nr > SEEDS + FSYNC_SEEDS;
    const volume = { syncLog, logsData: nr > SEEDS + 2 * FSYNC_SEEDS };
    const seed = fsyncs ? (nr - SEEDS - 1) % FSYNC_SEEDS + 1 : nr;
    const r = await (fsyncs ? Cluster.run(seed, { fsyncs, volume }) : firstRun(seed));
    runs.delete(seed);
    t.strictSame(r.violations, [], `npm run sim -- --seed ${seed} --trace${
      fsyncs ? ' --fsyncs' : ''}${syncLog ? ' --sync-log' : ''}${volume.logsData ? '-data' : ''}`);
    for (const [rule, n] of Object.entries(r.checks) as [string, number][]) {
      checks.set(rule, (checks.get(rule) ?? 0) + n);
    }
    for (const kind of r.faultKinds.keys()) kinds.add(kind);
  }
  for (const kind of FAULT_KINDS) t.ok(kinds.has(kind), `${kind} has happened`);
  for (const [rule, n] of checks) {
    t.ok(n > 0 || (!LONG && RARE.includes(rule)), `${rule}: checked ${n} times`);
  }
});

t.test('mutations are detected', { timeout: LIMIT_MS }, async (t) => {
  const names = LONG ? MUTATIONS.map((m) => m.name) : SHORT_MUTATIONS;
  for (const m of MUTATIONS.filter((x) => names.includes(x.name))) {
    const found = await caughtIn(m, 1, m.seeds);
    t.ok(found !== null, `${m.name}: ${m.rule}`);
  }
  t.strictSame(names.filter((n) => !MUTATIONS.some((m) => m.name === n)), [], 'all exist');
});
