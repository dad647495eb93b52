/**
 * Series of simulation runs, shared by the test and the command line.
 */
import { spawnSync } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import { VICTIMS } from './hosts.js';
import type { Manager } from './manager.js';
import { loadManager } from './manager.js';
import type { Mutation } from './mutations.js';
import { simulateProgress } from './progress.js';
import type { RunResult } from './world.js';
import { simulate } from './world.js';

export class Tally {
  runs = 0;
  readonly failures: string[] = [];
  readonly counts: Record<string, number> = {};
  readonly killedAt = new Set<string>();

  constructor(private readonly onFailure?: (line: string) => void) {}

  add(name: string, result: RunResult): void {
    this.runs++;
    const [first] = result.violations;
    if (first !== undefined) {
      this.failures.push(`${name} [${result.traits.join()}]: ${first.check}: ${first.text}`);
      this.onFailure?.(this.failures.at(-1) ?? '');
    }
    for (const [what, count] of Object.entries(result.counts)) {
      this.counts[what] = (this.counts[what] ?? 0) + count;
    }
    for (const step of result.killedAt) this.killedAt.add(step);
  }
}

/**
 * Repeats one short run, and kills each victim at every `stride`th step that changes something.
 * Any `stride` consecutive offsets together cover all steps.
 */
export async function everyStep(manager: Manager, seed: number,
  { stride, offset }: { stride: number; offset: number }, tally: Tally, helping = false):
Promise<void> {
  const undisturbed =
    await simulate(manager, { seed, helping, only: { step: 0, victim: 'agent' } });
  tally.add(`seed ${seed} without a kill`, undisturbed);
  for (const [i, victim] of VICTIMS.entries()) {
    const first = 1 + (offset + Math.floor(i * stride / 3)) % stride;
    for (let step = first; step <= undisturbed.steps; step += stride) {
      tally.add(`seed ${seed}, ${victim} killed at step ${step}`,
        await simulate(manager, { seed, helping, only: { step, victim } }));
    }
  }
}

/** Runs the cases of a test file that have `title`. @returns TAP */
function runTest([file, title]: readonly [string, string], mutation: string):
{ status: number | null; stdout: string } {
  const path = (name: string): string => fileURLToPath(new URL(name, import.meta.url));
  return spawnSync(process.execPath, ['--import', path('../../lib/no_async_hooks.js'),
    '--import', path('./mutate.js'), path(`../${file}.test.js`)], { encoding: 'utf8',
    env: { SCOUTFS_MUTATION: mutation, TAP_GREP: `/${title}/`, TAP_TIMEOUT: '300' } });
}

/** Whether each run that has been a control has passed. */
const controls = new Map<string, boolean>();

/**
 * Tries the stored seed, and then those up to `seeds`. A run counts only if the mutation's own
 * check fails in it, and the same run passes without the mutation.
 */
export async function detect(mutation: Mutation, seeds: number):
Promise<{ seed: number | null; text: string } | null> {
  if ('test' in mutation) {
    // An indented line is an assertion of a case, not a crash of the file.
    const failure = /^ +not ok \d+ - (.*)/m.exec(runTest(mutation.test, mutation.name).stdout);
    return failure === null || runTest(mutation.test, '').status !== 0 ? null
      : { seed: null, text: failure[1] ?? '' };
  }
  const [manager, original] = [await loadManager(mutation.edits), await loadManager()];
  const run = mutation.needsDelays === true ? simulateProgress : simulate;
  for (const seed of new Set([mutation.seed, ...Array.from({ length: seeds }, (_, i) => i + 1)])) {
    const options = { seed, faults: mutation.faults };
    const found = (await run(manager, options)).violations
      .find(({ check }) => check === mutation.check);
    if (found === undefined) continue;
    const key = JSON.stringify([run.name, options]);
    if (!controls.has(key)) controls.set(key, (await run(original, options)).violations.length === 0);
    if (controls.get(key) === true) return { seed, text: found.text };
  }
  return null;
}
