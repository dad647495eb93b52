/**
 * Runs the archive manager's simulation by hand. The exit status is 1 after a violation.
 *
 *   node dist/test/archiver/sim/main.js --seeds 500 [--first N]     random faults
 *   node dist/test/archiver/sim/main.js --progress --seeds 300      targets with real delays
 *   node dist/test/archiver/sim/main.js --first N --trace           every step of one seed
 *   node dist/test/archiver/sim/main.js --every-step [--first N]    one kill at each step in turn
 *
 * `--faults rot,clock` replaces the classes of faults that each seed chooses (see `faults.ts`).
 * `--targets mixed` runs only the seeds whose targets have mixed settings, `plain` only the others.
 * `--helping` causes a backlog, and kills the agent that helps with it; also with `--every-step`.
 * `--stride N --offset I` limits `--every-step` to one of N shares of the steps.
 * `--remote` is `--progress` with a tape library that queues, and a host without a drive.
 * `--ignore REGEXP` continues after the violations that match.
 *
 * Runs with `--helping` leave out clock jumps, and the faults that destroy state or whole targets.
 * `--every-step` takes about 7,000 runs in all, so each night runs another 14th of the steps.
 */
import { parseArgs } from 'node:util';
import { FAULTS } from './faults.js';
import { isMixed } from './forms.js';
import { HELPER_KILLED } from './hosts.js';
import { simulateProgress } from './progress.js';
import { Tally, everyStep } from './runs.js';
import { simulate } from './world.js';

const { values } = parseArgs({ options: {
  seeds: { type: 'string' }, first: { type: 'string', default: '1' }, trace: { type: 'boolean' },
  'every-step': { type: 'boolean' }, stride: { type: 'string', default: '1' },
  faults: { type: 'string' }, ignore: { type: 'string' }, targets: { type: 'string' },
  progress: { type: 'boolean' }, helping: { type: 'boolean' },
  remote: { type: 'boolean' }, offset: { type: 'string', default: '0' },
} });
const first = Number(values.first);
const faults = values.faults?.split(',').filter((name) => name !== '').map((name) => {
  const fault = FAULTS.find((each) => each === name);
  if (fault === undefined) throw new Error(`--faults: ${name} is not one of ${FAULTS.join()}`);
  return fault;
});
if (![undefined, 'mixed', 'plain'].includes(values.targets)) {
  throw new Error(`--targets: ${values.targets} is not mixed or plain`);
}
const ignore = values.ignore === undefined ? undefined : new RegExp(values.ignore);
const print = (line: string): void => { process.stdout.write(`${line}\n`); };

const tally = new Tally(print);
if (values['every-step'] === true) {
  const steps = { stride: Number(values.stride), offset: Number(values.offset) };
  await everyStep(first, steps, tally, values.helping);
} else {
  const run = values.progress === true || values.remote === true ? simulateProgress : simulate;
  for (let seed = first; seed < first + Number(values.seeds ?? 1); seed++) {
    if (values.targets === (isMixed(seed) ? 'plain' : 'mixed')) continue;
    const trace = values.trace === true ? print : undefined;
    const { helping, remote } = values;
    tally.add(`seed ${seed}`, await run({ seed, faults, trace, ignore, helping, remote }));
  }
}
print(`${tally.runs} runs, ${tally.failures.length} failed, kills at ${tally.killedAt.size} `
  + `kinds of steps; ${JSON.stringify(tally.counts)}`);
if (values.helping === true) print(`${HELPER_KILLED}: ${tally.counts[HELPER_KILLED] ?? 0}`);
if (tally.failures.length > 0) process.exitCode = 1;
