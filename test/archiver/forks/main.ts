/**
 * Runs sequences of recovery steps by hand. The exit status is 1 after a violation.
 *
 *   node dist/test/archiver/forks/main.js --depth 3 [--minutes M]
 *   node dist/test/archiver/forks/main.js --start archived --sequence load,adopt,kill:9 --trace
 *   node dist/test/archiver/forks/main.js --random 200 --length 8 [--seed S] [--minutes M]
 *
 * `--start a,b` selects the states to start from (see `starts.ts`). By default, only random
 * sequences use the names with a suffix.
 * `--steps a,b` uses only these steps, and `--without a,b` all others (see `steps.ts`).
 * `--kills N` is the number of points at which each command is killed.
 *
 * The step `kill:N` kills the previous step's command after N writes. The steps `repack` and
 * `purge` need the start `unpacked`. After each sequence, `keep` passes twice and a new volume is
 * rebuilt. A state takes about 0.1 s of CPU time, and each further step multiplies the states by
 * about 12.
 *
 * The steps call the product's own operations. The devices, the repair, the files on the host and
 * the start of a continued run are simulated; `mounted/recover_interrupted` covers those. For the
 * rollback of one device, the server's reaction is assumed, and `mounted/rollback` tests it.
 */
import { parseArgs } from 'node:util';
import { Explorer } from './explore.js';
import { START_NAMES, VARIANT_NAMES } from './starts.js';
import { STEPS } from './steps.js';

const text = { type: 'string' } as const;
const { values } = parseArgs({ options: {
  depth: text, sequence: text, random: text, length: text, seed: text, minutes: text, start: text,
  steps: text, without: text, kills: text, trace: { type: 'boolean' },
} });

const print = (line: string): void => { process.stdout.write(`${line}\n`); };

function numberOf(option: 'depth' | 'random' | 'length' | 'seed' | 'minutes' | 'kills',
  byDefault: number): number {
  const value = values[option];
  if (value === undefined) return byDefault;
  if (!/^\d+(\.\d+)?$/.test(value)) throw new Error(`--${option}: ${value} is not a number`);
  return Number(value);
}

function namesOf(option: 'start' | 'steps' | 'without', known: readonly string[]):
string[] | undefined {
  const names = values[option]?.split(',');
  const unknown = names?.find((name) => !known.includes(name));
  if (unknown === undefined) return names;
  throw new Error(`--${option}: ${unknown} is not one of ${known.join()}`);
}

function cpuText(since: NodeJS.CpuUsage): string {
  const { user, system } = process.cpuUsage(since);
  return `${((user + system) / 1e6).toFixed(1)} s of CPU time`;
}

const endMs = performance.now() + numberOf('minutes', Infinity) * 60_000;
const isTimeUp = (): boolean => performance.now() > endMs;

const allSteps = Object.keys(STEPS);
const without = namesOf('without', allSteps) ?? [];
const starts = namesOf('start', VARIANT_NAMES) ??
  (values.random === undefined ? START_NAMES : VARIANT_NAMES);
const explorer = new Explorer({
  starts, isTimeUp,
  steps: (namesOf('steps', allSteps) ?? allSteps).filter((name) => !without.includes(name)),
  kills: numberOf('kills', 4),
  trace: values.trace === true ? print : undefined,
});

async function runRandom(): Promise<void> {
  const since = process.cpuUsage();
  let count = 0;

  for (; count < numberOf('random', 0) && !isTimeUp(); count++) {
    await explorer.runRandom(numberOf('seed', 1) + count, numberOf('length', 8));
  }
  print(`${count} random sequences, ${cpuText(since)}`);
}

async function enumerate(): Promise<void> {
  for (let depth = 0; depth <= numberOf('depth', 2); depth++) {
    const since = process.cpuUsage();
    const { sequences, states, isComplete } = await explorer.enumerate(depth);

    print(`depth ${depth}: ${sequences} sequences, ${states} new states, ${cpuText(since)}${
      isComplete ? '' : '; incomplete, because the time is up'}`);
    if (!isComplete) return;
  }
}

if (values.sequence !== undefined) {
  await explorer.runSequence(starts[0] as string, values.sequence.split(',').filter(Boolean));
} else if (values.random !== undefined) {
  await runRandom();
} else {
  await enumerate();
}

explorer.findings.lines().forEach(print);
if (!explorer.findings.isEmpty) process.exitCode = 1;
