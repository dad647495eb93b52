/**
 * Runs tests, shows progress, and lists the failures at the end.
 *
 *   node scripts/test.js GROUP[,GROUP...] [OPTION...] [WORD...]
 *
 *   quick            `npm test`: fast tests that need no mount, and one that installs the package
 *   slow             `*.slow.test.ts`, such as simulators and fuzzers, and the costly quick files
 *   unmounted        `npm run check`: `quick` and `slow` without the package test
 *   mounted          tests on real mounts
 *   sync-log         most of those, on volumes with the sync log
 *   rotation         the files of test/rotating-files.txt
 *   ci               `.ci/run`: the rest of `slow` and `mounted`, and this commit's shard of those
 *   long             the nightly variants, and the rotating files
 *   coverage         scripts/coverage.js: `quick` and `slow`
 *
 *   WORD             only the files whose path contains one of the words
 *   --resume         leave out the files that have passed with the same inputs
 *   --changed        also those that no change since the main branch can affect
 *   --since=COMMIT   like --changed, with another commit that is known to pass
 *   --shard=2/8      the second of eight parts of equal cost
 *   --strict-skips   as in CI: a skip that test/expected-skips.txt does not list is a failure
 *   --list           run nothing; print the files, one line for each process
 *
 * The last line is `N passed, N failed, N skipped`. The exit status is 0 only if nothing failed,
 * and something passed or was up to date. The longest files start first, so that none runs alone at
 * the end.
 */
import { parseArguments } from './runner/arguments.js';
import { batchesOf, runBatch } from './runner/batches.js';
import { changesSince, exitWithUsageError } from './runner/checkout.js';
import { expectedCost, printProgress, readCosts, shardOf } from './runner/cost_table.js';
import { GROUP_NAMES, filesOf } from './runner/groups.js';
import { abortOnSignals, bundleTap } from './runner/launch.js';
import { printSummary, statusOf } from './runner/results.js';
import { rotate } from './runner/rotation.js';
import { schedule } from './runner/schedule.js';
import { outdatedFiles, recordName, recordResult, withKeys } from './runner/selection.js';

const USAGE = `usage: node scripts/test.js ${GROUP_NAMES.join('|')}[,...] [--resume] [--changed] ` +
  '[--since=COMMIT] [--shard=I/N] [--strict-skips] [--list] [WORD...]';

/** Words do not change which rotating files a commit selects. */
function rotatingFiles(words, costs, args) {
  const { chosen, report } = rotate(filesOf('rotation'), costs);
  if (!args.list) console.log(report);

  const names = new Set(chosen.map((file) => file.name));
  return filesOf('rotation', words).filter((file) => names.has(file.name));
}

function requestedFiles(args, costs) {
  const [groupList = '', ...words] = args.words;
  const groups = [...new Set(groupList.split(','))];
  if (!groups.every((group) => GROUP_NAMES.includes(group))) exitWithUsageError(USAGE);

  const all = groups.flatMap((group) => filesOf(group, words));
  if (groups.includes('ci') && !groups.includes('rotation')) {
    all.push(...rotatingFiles(words, costs, args));
  }

  const files = shardOf(all, costs, args.shard);
  if (files.length === 0) exitWithUsageError(`${args.words.join(' ')}: no such test; ${USAGE}`);
  if (process.env.SCOUTFS_TEST_SYNC_LOG === '1' && !files.some((file) => file.isMounted)) {
    exitWithUsageError(
      'SCOUTFS_TEST_SYNC_LOG affects only tests on real mounts, and none is selected');
  }
  return withKeys(files);
}

function filesToRun(requested, args) {
  const usesChanges = args.changed || args.since !== undefined;
  if (!usesChanges && !args.resume) return requested;

  const changes = usesChanges ? changesSince(args.since) : null;
  const files = outdatedFiles(requested, changes);
  if (!args.list) {
    const orSame = changes === null ? '' : ` or are unaffected since ${changes.base.slice(0, 12)}`;
    const leftOut = requested.length - files.length;
    console.log(`${leftOut} of ${requested.length} files have passed${orSame}`);
  }
  return files;
}

/** Such a job goes first: later, the CPUs would be idle while it waits for the longest file. */
const runsAlone = (job) => Number(job.slots === Infinity);

function jobsOf(files, costs) {
  return batchesOf(files).map((batch) => ({
    batch,
    slots: batch[0].slots,
    wallS: batch.reduce((sum, file) => sum + expectedCost(costs, file).wallS, 0),
  })).sort((a, b) => runsAlone(b) - runsAlone(a) || b.wallS - a.wallS);
}

async function runJobs(jobs, signal, isStrict) {
  const count = jobs.flatMap((job) => job.batch).length;
  const results = [];

  await bundleTap();
  await schedule(jobs, async ({ batch }) => {
    const finished = await runBatch(batch, signal, isStrict);
    if (signal.aborted) return;

    for (const [i, result] of finished.entries()) {
      const status = statusOf(result);
      results.push(result);
      recordResult(batch[i], status, result);
      printProgress(results.length, count, { ...result, name: recordName(batch[i]) }, status);
    }
  }, () => !signal.aborted);
  return results;
}

const args = parseArguments(USAGE, { changed: { type: 'boolean' }, since: { type: 'string' } });
const costs = readCosts();
const requested = requestedFiles(args, costs);
const files = filesToRun(requested, args);
const jobs = jobsOf(files, costs);

if (args.list) {
  for (const { batch } of jobs) console.log(batch.map((file) => file.name).join(' '));
} else {
  const { signal } = abortOnSignals();
  const results = await runJobs(jobs, signal, args['strict-skips']);

  let problem;
  if (signal.aborted) {
    problem = 'the run was interrupted; continue it with --resume';
  } else if (files.length === requested.length && results.every((r) => r.passed + r.failed === 0)) {
    problem = 'every test was skipped';
  }
  process.exitCode = printSummary(results, problem);
}
