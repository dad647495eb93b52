/**
 * Simulated clusters: a seed determines its run, some seeds pass without a violation, and some
 * mutations are detected. scripts/nightly runs many seeds and all mutations.
 */
import t from 'tap';
import { nightly } from '../lib/mounted.js';
import { SEEDED, fractionOf, isFirstRange, seedRange } from '../lib/seeds.js';
import { Cluster } from './cluster.js';
import { MUTATIONS, caughtIn } from './mutations.js';
import { SHARING_FAULTS, noSharingChecks } from './sharers.js';

const LONG = nightly();
const LIMIT_MS = LONG ? 3_600_000 * 6 : 600_000;
const SEEDS = seedRange(LONG ? 2000 : 4);
const EXTRA_SEEDS_MAX = LONG ? 300 : 100;
/** The volumes of the fsync workload, by their options for `npm run sim`. */
const FSYNC_VOLUMES = {
  '--fsyncs': { syncLog: false, logsData: false },
  '--fsyncs --sync-log': { syncLog: true, logsData: false },
  '--fsyncs --sync-log-data': { syncLog: true, logsData: true },
};
const FAULT_KINDS = [
  'udp partitioned', 'udp dropped', 'udp doubled', 'udp late',
  'tcp split', 'tcp late', 'tcp timeout',
  'partition', 'reset', 'slow io', 'io error', 'pause', 'kill', 'power off', 'power cut', 'clock',
  'follower crash', 'leader crash', 'cluster crash',
  'leader restart', 'follower restart', ...SHARING_FAULTS,
];
/** The faults and rules that only the sharing workload has. */
const OF_SHARING = new Set([...SHARING_FAULTS, ...Object.keys(noSharingChecks())]);
/** A sample for CI. Each is detected within its first seeds. */
const SHORT_MUTATIONS: readonly string[] = [
  'locks-conflict', 'commit-unflushed', 'fsync-does-nothing', 'restart-loses-open-map',
  'size-relay-not-waiting', 'mapped-not-published-at-close',
];

/** So rare that few seeds may do without. */
const RARE: readonly string[] = ['punched', 'restored', 'deadLocksTested'];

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

t.test('no fault violates an invariant', { ...SEEDED, timeout: LIMIT_MS }, async (t) => {
  const checks = new Map<string, number>();
  const kinds = new Set<string>();
  const note = (r: Awaited<ReturnType<typeof firstRun>>, options = ''): void => {
    runs.delete(r.seed);
    t.strictSame(r.violations, [], `npm run sim -- --seed ${r.seed} --trace ${options}`);
    for (const [rule, n] of Object.entries(r.checks) as [string, number][]) {
      checks.set(rule, (checks.get(rule) ?? 0) + n);
    }
    for (const kind of r.faultKinds.keys()) kinds.add(kind);
  };
  const missing = (): string[] => [
    ...FAULT_KINDS.filter((kind) => !kinds.has(kind)),
    ...[...checks.keys()].filter((rule) => checks.get(rule) === 0 && (LONG || !RARE.includes(rule))),
  ];

  for (const seed of SEEDS) note(await firstRun(seed));
  for (const [options, volume] of Object.entries(FSYNC_VOLUMES)) {
    for (const seed of fractionOf(SEEDS, 0.25)) {
      note(await Cluster.run(seed, { fsyncs: true, volume }), options);
    }
  }
  for (const seed of fractionOf(SEEDS, LONG ? 0.25 : 0.5)) {
    const syncLog = seed % 2 === 0;
    note(await Cluster.run(seed, { restarts: true, volume: { syncLog } }),
      `--restarts${syncLog ? ' --sync-log' : ''}`);
  }
  for (const seed of LONG ? fractionOf(SEEDS, 0.1) : []) {
    const options = '--fsyncs --sync-log-data';
    note(await Cluster.run(seed, { restarts: true, fsyncs: true, volume: FSYNC_VOLUMES[options] }),
      `--restarts ${options}`);
  }
  for (const seed of fractionOf(SEEDS, LONG ? 0.2 : 0.5)) {
    const [restarts, syncLog] = [seed % 2 === 1, seed % 3 === 2];
    note(await Cluster.run(seed, { sharing: true, restarts, volume: { syncLog } }),
      `--sharing${restarts ? ' --restarts' : ''}${syncLog ? ' --sync-log' : ''}`);
  }
  for (const seed of fractionOf(SEEDS, 0.25)) {
    const noReadsInPlace = seed % 2 === 1;
    note(await Cluster.run(seed, { fewLocks: true, restarts: true, noReadsInPlace }),
      `--few-locks --restarts${noReadsInPlace ? ' --no-reads-in-place' : ''}`);
  }
  if (!isFirstRange()) return;

  const last = SEEDS.at(-1) ?? 0;
  for (let seed = last + 1; seed <= last + EXTRA_SEEDS_MAX && missing().length > 0; seed++) {
    if (missing().some((name) => !OF_SHARING.has(name))) note(await firstRun(seed));
    else note(await Cluster.run(seed, { sharing: true }), '--sharing');
  }
  t.strictSame(missing(), [], 'every fault has happened, and every rule was checked');
});

t.test('mutations are detected', { timeout: LIMIT_MS }, async (t) => {
  // One range of the nightly run is enough to try all of them.
  const names = LONG && isFirstRange() ? MUTATIONS.map((m) => m.name) : SHORT_MUTATIONS;
  for (const m of MUTATIONS.filter((x) => names.includes(x.name))) {
    const found = await caughtIn(m, 1, m.seeds);
    t.ok(found !== null, `${m.name}: ${m.rule}; seed ${found?.seed}`);
  }
  t.strictSame(names.filter((n) => !MUTATIONS.some((m) => m.name === n)), [], 'all exist');
});
