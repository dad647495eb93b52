/**
 * Lets the quick tests of one directory share a process, so that V8 loads and optimizes the
 * program's modules once.
 *
 * A file stays alone if it, or test code that it imports, may change the state of the process. A
 * batch that fails stays failed, even if each of its files passes alone.
 */
import { dirname, join } from 'node:path';
import { importedModules } from './inputs.js';
import { launch } from './launch.js';
import { addProblem, resultOf } from './results.js';

const BATCH_FILES_MAX = 16;
/** Most objects die young, so a larger young generation saves garbage collection time. */
const NODE_OPTIONS = ['--min-semi-space-size=32', '--max-semi-space-size=32'];
const PROCESS_STATE = [
  /\bprocess\.env(\[[^\]]*\]|\.\w+) *(\?\?|\|\|)?=[^=]|(delete |assign\()process\.env/,
  /\bprocess\.(chdir|umask|set[a-z]+|on|once|exit|exitCode|memoryUsage|cpuUsage)\b/,
  /\b(prototype|globalThis)\b/,
  /"node:(module|v8)"/,
];
/** A module is evaluated once, so its hooks would belong to the first file that imports it. */
const ROOT_HOOK = /^t\.\w+\(/m;
/** A blocked call on a real mount would take the whole batch with it. */
const MOUNTS = /\bskipWithoutFuse\b/;

function canShareProcess(file) {
  if (file.suite !== 'quick' || file.variant !== undefined) return false;

  return importedModules(file.path).every(({ path, code }) => {
    if (path.startsWith('dist/host/')) return true;
    const patterns = [...PROCESS_STATE, path === file.path ? MOUNTS : ROOT_HOOK];
    return !patterns.some((pattern) => pattern.test(code));
  });
}

/** Divides files into lists that each run in one process. */
export function batchesOf(files) {
  // These select cases by their depth, which a batch changes.
  if (process.env.TAP_GREP || process.env.TAP_ONLY) return files.map((file) => [file]);

  const batches = [];
  const lastOfDirectory = new Map();
  for (const file of files) {
    if (!canShareProcess(file)) {
      batches.push([file]);
      continue;
    }

    let batch = lastOfDirectory.get(dirname(file.name));
    if (batch === undefined || batch.length === BATCH_FILES_MAX) {
      batch = [];
      batches.push(batch);
      lastOfDirectory.set(dirname(file.name), batch);
    }
    batch.push(file);
  }
  return batches;
}

/** The output of batch_main.js, as one run for each file that finished. */
function splitRun({ tap, cpuS }) {
  const runs = [];
  let lines = [];
  for (const line of tap.split('\n')) {
    if (line.startsWith('    ')) lines.push(line.slice(4));
    if (!line.startsWith('# finished ')) continue;

    const report = JSON.parse(line.slice('# finished '.length));
    const exit = report.isPassing ? 'status 0' : 'status 1';
    runs.push({ ...report, exit, tap: `${lines.join('\n')}\n` });
    lines = [];
  }

  // The files share the cost of startup and of child processes equally.
  const sharedS = Math.max(0, cpuS - runs.reduce((sum, run) => sum + run.cpuS, 0));
  return runs.map((run) => ({ ...run, cpuS: run.cpuS + sharedS / runs.length }));
}

/** Runs a batch. @returns a result for each file, which is void if `signal` has aborted */
export async function runBatch(files, signal, isStrict) {
  const runAlone = async (file) => resultOf(file.name, await launch(file, signal), isStrict);
  if (files.length === 1) return [await runAlone(files[0])];

  const main = join(import.meta.dirname, 'batch_main.js');
  const paths = files.map((file) => file.path);
  const run = await launch(files[0], signal, [...NODE_OPTIONS, main, ...paths]);
  const shared = splitRun(run).map((part, i) => resultOf(files[i].name, part, isStrict));
  const isClean = run.exit === 'status 0' && run.leaks.length === 0;
  if (isClean && shared.length === files.length) return shared;

  const results = [];
  for (const file of files) {
    if (signal.aborted) return [];
    results.push(await runAlone(file));
  }
  if (results.some((result) => result.failed > 0)) return results;

  let index = shared.findIndex((result) => result.failed > 0);
  if (index >= 0) results[index] = shared[index];
  else index = Math.min(shared.length, files.length - 1);
  const cause = run.leaks.length > 0 ? `a leaked file handle (${run.leaks[0]})` : run.exit;
  addProblem(results[index], `passes alone, but failed with ${cause} in one process with ${
    files.filter((_, i) => i !== index).map((file) => file.name).join(' ')}`);

  // Any of the files may be the cause, so none counts as passed for a later run.
  return results.map((result) => ({ ...result, isComplete: false }));
}
