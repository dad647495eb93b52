/**
 * Series of simulation runs, shared by the test and the command line.
 */
import { VICTIMS } from './hosts.js';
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
export async function everyStep(seed: number,
  { stride, offset }: { stride: number; offset: number }, tally: Tally, helping = false):
Promise<void> {
  const undisturbed =
    await simulate({ seed, helping, only: { step: 0, victim: 'agent' } });
  tally.add(`seed ${seed} without a kill`, undisturbed);
  for (const [i, victim] of VICTIMS.entries()) {
    const first = 1 + (offset + Math.floor(i * stride / 3)) % stride;
    for (let step = first; step <= undisturbed.steps; step += stride) {
      tally.add(`seed ${seed}, ${victim} killed at step ${step}`,
        await simulate({ seed, helping, only: { step, victim } }));
    }
  }
}
