/**
 * Prints and runs the steps of a plan, for `scoutfs setup` and `scoutfs recover`.
 *
 * Invariant: only one of these commands changes a host at a time.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import { takeDevice } from '../../env/device/locks.js';
import { makePublicDir, runRoot } from '../../env/os/rundir.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { printable } from '../../util/text.js';
import type { Setup, Step } from './plan.js';
import { CONFLICT } from './plan.js';

/** The lock lasts until this process exits. @returns false if another process has it */
export function takeLock(name: string): boolean {
  makePublicDir(runRoot());
  return takeDevice(fs.openSync(join(runRoot(), name), 'w', 0o600), true);
}

export function lockHost(): void {
  if (takeLock('.setup')) return;
  throw errnoError('EBUSY',
    'another setup is running on this host, or a recovery: wait until it has ended');
}

const linesOf = (step: Step): string[] => step.text.split('\n').map(printable);

export function printPlan({ io, dir }: Setup, steps: readonly Step[]): void {
  io.out(`Plan for ${printable(dir)}:`);
  let nr = 0;
  for (const step of steps) {
    const [title, ...details] = linesOf(step);
    io.out(`${(step.isDone ? 'done' : `${++nr}.`).padStart(5)} ${title}`);
    if (!step.isDone) for (const line of details) io.out(`        ${line}`);
  }
}

/** @param afterFailure what the administrator should do once the cause is removed */
export async function apply(s: Setup, steps: readonly Step[], afterFailure: string): Promise<void> {
  for (const [i, step] of steps.entries()) {
    if (step.isDeferred?.() === true) continue;
    s.io.out(`[${i + 1}/${steps.length}] ${linesOf(step)[0]}`);
    try {
      await step.run();
    } catch (e) {
      const { code, errno, message } = asScoutfsError(e);
      const next = code === CONFLICT ? '' : `; then ${afterFailure}`;
      throw errnoError(errno, `step ${i + 1}: ${message}${next}`);
    }
  }
}
