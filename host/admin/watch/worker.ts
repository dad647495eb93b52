/**
 * The child process in which `doctor --notify` runs the checks. It prints the verdict as JSON, with
 * the ids that `doctor --json` omits.
 */
import type { Env } from '../../env/env.js';
import { gather } from '../doctor/facts.js';
import { verdictOf } from '../doctor/verdict.js';

export async function runDoctorWorker(env: Env): Promise<never> {
  const verdict = verdictOf(await gather(env, {}, true));

  await new Promise((resolve) => process.stdout.write(JSON.stringify(verdict), resolve));
  process.exit(0);
}
