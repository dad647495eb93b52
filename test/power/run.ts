/**
 * The power-cut driver as a command:
 *
 *     node dist/test/power/run.js --seeds 2000 --from 1      random cuts
 *     node dist/test/power/run.js --workloads 30             cuts at every write and flush
 *     node dist/test/power/run.js --sweep 4 [--sample 20]    the fsync sweep (sweep.ts)
 *     node dist/test/power/run.js --failing 500              devices that return EIO
 *     node dist/test/power/run.js --mutation 'no flush before the commit' --seeds 20
 *
 * `--fsyncs` gives the other forms the workload of the sweep. `--sync-log` turns the sync log on,
 * and `--sync-log-data` also logs file data.
 *
 * Prints statistics, and exits with 1 when there was a violation, or when too many cuts put nothing
 * at risk. Same seed, same run.
 *
 * Without the sync log, the surviving prefix must end at a commit. With it, a run fails if the
 * fsync workload replays no record. When a commit follows a record, replaying the log on a copy of
 * the device must give the same items and free extents as the commit. In random cuts, half of the
 * mounts get a shrunken log or buffer.
 */
import { parseArgs } from 'node:util';
import type { SimVolumeOptions } from '../lib/simmount.js';
import { countRecords } from '../lib/sync_log_oracle.js';
import { failingRun } from './failing.js';
import type { Mutation } from './power.js';
import { Violation, newFigures } from './power.js';
import { everyEvent, figuresText, harmlessTooOften, randomCuts } from './suites.js';
import { sweep } from './sweep.js';

const { values } = parseArgs({ options: {
  seeds: { type: 'string', default: '0' }, workloads: { type: 'string', default: '0' },
  failing: { type: 'string', default: '0' }, fsyncs: { type: 'boolean', default: false },
  sweep: { type: 'string', default: '0' }, sample: { type: 'string', default: 'Infinity' },
  from: { type: 'string', default: '1' }, mutation: { type: 'string', default: 'none' },
  'sync-log': { type: 'boolean', default: false },
  'sync-log-data': { type: 'boolean', default: false },
} });
const from = Number(values.from);
const { fsyncs } = values;
const logsData = values['sync-log-data'];
const volume: SimVolumeOptions = { syncLog: values['sync-log'] || logsData, logsData };
const figures = newFigures();
countRecords(figures);
const started = performance.now();
let violations = 0;

async function one(what: string, run: Promise<void>): Promise<void> {
  try {
    await run;
  } catch (e) {
    if (!(e instanceof Violation)) throw e;
    violations += 1;
    console.log(`${what}: ${e.message}`);
  }
}

const fails = { seeds: 0, failed: 0, calls: 0 };
for (let seed = from; seed < from + Number(values.failing); seed++) {
  await one('failing', failingRun(seed, fails, { fsyncs, volume }));
}
if (fails.seeds > 0) {
  console.log(`failing devices: ${violations} violations in ${fails.seeds} seeds, ${
    fails.failed} failed operations, ${fails.calls} calls that succeeded`);
  process.exit(violations > 0 ? 1 : 0);
}

for (let seed = from; seed < from + Number(values.sweep); seed++) {
  await one('fsync', sweep({ seed, figures, volume, sample: Number(values.sample) }));
}

const last = from + Math.max(Number(values.seeds), Number(values.workloads));
for (let seed = from; seed < last; seed++) {
  const o = { seed, figures, fsyncs, volume, mutation: values.mutation as Mutation };
  if (Number(values.workloads) > 0) await one(`workload ${seed}`, everyEvent(o));
  else await one(`seed ${seed}`, randomCuts(o));
  if (seed % (Number(values.workloads) > 0 ? 5 : 50) === 0) {
    console.log(`# ${seed}: ${violations} violations, ${figuresText(figures)}, ${
      ((performance.now() - started) / 1000).toFixed(0)} s`);
  }
}
console.log(`${violations} violations in ${figuresText(figures)}`);
console.log([...figures.ops].sort((a, b) => b[1] - a[1]).map(([k, n]) => `${k} ${n}`).join(', '));
const isLogIdle = volume.syncLog === true && figures.recordsReplayed === 0;
if (isLogIdle) console.log('no record of the sync log was replayed');
if (violations > 0 || isLogIdle || harmlessTooOften(figures)) process.exitCode = 1;
