/**
 * Starts scenario.ts on a disposable host, and reads what it has observed.
 *
 * SCOUTFS_TEST_CHECKOUT names another built checkout, whose programs then run in place of ours.
 */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { shellWord } from '../../../host/util/text.js';
import { HOST_ENV, prepareHost } from '../../lib/example_host.js';
import type { Outcome } from './scenario.js';
import { OUTCOMES_FILE } from './scenario.js';
import type { Site } from './sites.js';

const TIMEOUT_MS = 1_200_000;
const SCENARIO = fileURLToPath(new URL('scenario.js', import.meta.url));

export interface HostResult {
  /** Null if the scenario has run to its end. */
  error: string | null;
  outcomes: Outcome[];
}

/**
 * @param dir gets the host's files
 * @param route is omitted to build the site
 * @param builtDir is the `dir` in which the site was built
 */
export async function runOnHost(dir: string, site: Site, route?: string, builtDir?: string):
Promise<HostResult> {
  const prefixes = site.prefixes?.() ?? [];
  const saved = builtDir === undefined ? [] : [join(builtDir, 'files')];
  const words = ['node', SCENARIO, site.name, ...route === undefined ? [] : [route], ...saved];
  // The shell stays, because the first process of a PID namespace has to reap orphans.
  const script = `${prefixes.map((prefix) => `PATH=$PATH:${prefix}/bin\n`).join('')}${
    words.map(shellWord).join(' ')}; exit`;

  const exposed = [...saved, ...prefixes.filter((prefix) => !/^\/usr(\/local)?$/.test(prefix))];
  const args = prepareHost(dir, script, exposed, process.env['SCOUTFS_TEST_CHECKOUT']);
  const host = spawn('unshare', args, {
    env: HOST_ENV, timeout: TIMEOUT_MS, killSignal: 'SIGKILL', stdio: ['ignore', 'pipe', 'inherit'],
  });

  const chunks: Buffer[] = [];
  host.stdout.on('data', (chunk: Buffer) => chunks.push(chunk));
  await once(host, 'close');

  const output = Buffer.concat(chunks).toString();
  const path = join(dir, 'files', OUTCOMES_FILE);
  const lines = fs.existsSync(path) ? fs.readFileSync(path, 'utf8').trimEnd().split('\n') : [];
  return {
    error: host.exitCode === 0 ? null : `${output}${host.signalCode ?? ''}`,
    outcomes: lines.map((line) => JSON.parse(line) as Outcome),
  };
}
