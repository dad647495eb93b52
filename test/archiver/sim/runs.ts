/**
 * Series of simulation runs, shared by the test and the command line.
 */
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

/** Repeats one short run, and kills each victim at every `stride`th step that changes something. */
export async function everyStep(manager: Manager, seed: number, stride: number, tally: Tally):
Promise<void> {
  const undisturbed = await simulate(manager, { seed, only: { step: 0, victim: 'agent' } });
  tally.add(`seed ${seed} without a kill`, undisturbed);
  for (const [i, victim] of VICTIMS.entries()) {
    for (let step = 1 + Math.floor(i * stride / 3); step <= undisturbed.steps; step += stride) {
      tally.add(`seed ${seed}, ${victim} killed at step ${step}`,
        await simulate(manager, { seed, only: { step, victim } }));
    }
  }
}

/** The first seed in which the mutation's own check reports a violation. */
export async function detect(mutation: Mutation, first: number, seeds: number):
Promise<{ seed: number; text: string } | null> {
  const manager = await loadManager(mutation.edits);
  const run = mutation.needsDelays === true ? simulateProgress : simulate;
  for (let seed = first; seed < first + seeds; seed++) {
    const { violations } = await run(manager, { seed, faults: mutation.faults });
    const found = violations.find(({ check }) => check === mutation.check);
    if (found !== undefined) return { seed, text: found.text };
  }
  return null;
}
