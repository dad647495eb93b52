/**
 * The nightly tests: the long variants of the simulators, fuzzers and mounted tests, and the
 * mounted suites with the sync log. They need root, /dev/fuse, many hours and 30 GiB in TMPDIR.
 *
 *   scripts/nightly [OPTION...] [WORD...]
 *
 *   WORD             only the long variants whose path contains one of the words
 *   --minutes N      end within N minutes, including the build; the next run continues
 *   --resume         leave out the units that have passed on this commit
 *   --shard=2/8      the second of eight parts
 *   --strict-skips   a skip that test/expected-skips.txt does not list is a failure
 *   --list           run nothing; print the queue, with each unit's last result and its commit
 *
 * A unit that the time limit interrupts has neither passed nor failed, unless one of its assertions
 * had failed already. The run fails if no unit passes, and until every failed unit has passed
 * again. With --strict-skips it also fails while a unit needs more than the whole run: it may hang.
 */
import { spawnSync } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { parseArguments } from './runner/arguments.js';
import {
  ROOT, currentCommit, exitWithUsageError, readState, updateState,
} from './runner/checkout.js';
import { printProgress, readCosts } from './runner/cost_table.js';
import { abortOnSignals, bundleTap } from './runner/launch.js';
import { launchAndCleanUp } from './runner/leftovers.js';
import { inQueueOrder, neededS, nightlyUnits } from './runner/nightly_units.js';
import { printSummary, resultOf, statusOf } from './runner/results.js';
import { schedule } from './runner/schedule.js';

const USAGE = 'usage: scripts/nightly [--minutes N] [--resume] [--shard=I/N] [--strict-skips] ' +
  '[--list] [WORD...]';
/** Node's timers overflow after 24 days. */
const MINUTES_MAX = 30_000;
/** The part of the time limit that is reserved for stopping tests and removing their files. */
const CLEANUP_S = 20;
const DOWNLOAD_TIMEOUT_S = 300;
const FAILED_ASSERTION = /^ *not ok\b(?!.*# (TODO|SKIP))/m;
const DOWNLOAD_KERNEL = `command -v tgtd >/dev/null &&
  apt-get -qq download $(apt-cache depends linux-image-amd64 | sed -n 's/.*Depends: //p') &&
  dpkg-deb -x ./*.deb .`;

/** When running tests are stopped, in seconds since the start of this process. */
function deadlineOf(minutes) {
  if (minutes === undefined) return Infinity;
  if (!(Number(minutes) > 0 && Number(minutes) <= MINUTES_MAX)) {
    exitWithUsageError(`--minutes ${minutes}: expected a positive number up to ${MINUTES_MAX}`);
  }
  const limitS = Number(minutes) * 60;
  return limitS - Math.min(CLEANUP_S, limitS / 2);
}

const args = parseArguments(USAGE, { minutes: { type: 'string' } });
const deadlineS = deadlineOf(args.minutes);
const remainingS = () => deadlineS - process.uptime();
const commit = currentCommit();

/** Uncommitted changes have no name, so results on them prove nothing about a later run. */
function hasPassedOnCommit(record) {
  return record?.status === 'passed' && record.commit === commit && /^[0-9a-f]+$/.test(commit);
}

/** The tape test boots Debian's kernel in a virtual machine, and skips without one. */
function withKernel(unit) {
  if (unit.id !== 'long:archiver/mounted/tape_tgt' || process.env.SCOUTFS_TEST_KERNEL) return unit;

  const dir = mkdtempSync(join(tmpdir(), 'scoutfs-kernel-'));
  process.on('exit', () => rmSync(dir, { recursive: true, force: true }));
  const timeoutS = Math.max(1, Math.min(DOWNLOAD_TIMEOUT_S, remainingS()));
  const { status } = spawnSync('timeout', [`${timeoutS}`, 'sh', '-c', DOWNLOAD_KERNEL],
    { cwd: dir, stdio: 'inherit' });
  return status === 0 ? { ...unit, env: { ...unit.env, SCOUTFS_TEST_KERNEL: dir } } : unit;
}

async function runUnit(unit, signal) {
  // This record moves the unit to the end of the queue even if it crashes the host.
  updateState('nightly', unit.id,
    { status: 'interrupted', commit, startedAt: new Date().toISOString(), wallS: undefined });

  const run = await launchAndCleanUp(withKernel(unit), signal);
  // The first range of the file runs the cases that this one leaves out.
  const ignoredSkip = unit.env.TAP_ONLY === '1' ? 'filter: only' : undefined;
  const result = { ...resultOf(unit.name, run, args['strict-skips'], ignoredSkip), name: unit.id };

  // What a test prints while it is stopped is caused by the stop.
  const isInterrupted = signal.aborted && !FAILED_ASSERTION.test(run.tapBeforeStop);
  const status = isInterrupted ? 'interrupted' : statusOf(result);
  const fields = { status, wallS: run.wallS };
  if (status === 'passed' || status === 'failed') fields.hasFailed = status === 'failed';
  updateState('nightly', unit.id, fields);
  return { ...result, status };
}

/** @returns the units that fail the run although they may not have been part of it */
function printCoverage(units, budgetS) {
  const records = readState('nightly');
  const unproven = new Set();
  for (const { id } of units) {
    const record = records[id];
    if (record?.hasFailed) {
      console.log(`not passed since it failed: ${id}`);
      unproven.add(id);
    }

    const needS = neededS(record, budgetS);
    if (needS > budgetS) {
      console.log(`too long: ${id} needs --minutes ${Math.ceil((needS + CLEANUP_S) / 60)} or more`);
      if (args['strict-skips']) unproven.add(id);
    }
  }

  const passed = units.filter(({ id }) =>
    records[id]?.status === 'passed' && records[id].commit === commit);
  console.log(`${passed.length} of ${units.length} units have passed on ${commit ?? 'this tree'}`);
  return [...unproven];
}

/** @returns the exit status */
async function runQueue(units, queue, records) {
  const stopper = abortOnSignals();
  const { signal } = stopper;
  await bundleTap();
  const budgetS = remainingS();
  if (budgetS < Infinity) setTimeout(() => stopper.abort('deadline'), budgetS * 1000).unref();

  const results = [];
  await schedule(queue, async (unit) => {
    const result = await runUnit(unit, signal);
    results.push(result);
    printProgress(results.length, queue.length, result, result.status);
  }, (unit) => !signal.aborted && neededS(records[unit.id], budgetS) < remainingS());
  const unproven = printCoverage(units, budgetS);

  const finished = results.filter((result) => result.status !== 'interrupted');
  let problem;
  if (signal.aborted && signal.reason !== 'deadline') {
    problem = 'the run was interrupted';
  } else if (queue.length > 0 && finished.every((result) => result.passed + result.failed === 0)) {
    problem = finished.length > 0 ? 'every test was skipped' : 'no unit finished; raise --minutes';
  } else if (unproven.length > 0 && finished.every((result) => result.failed === 0)) {
    problem = `failed earlier, or too long: ${unproven.join(', ')}`;
  }
  return printSummary(finished, problem);
}

const build = spawnSync(process.execPath, [join(ROOT, 'scripts/build.js')], { stdio: 'inherit' });
if (build.status !== 0) process.exit(1);

const units = nightlyUnits(args.words, args.shard);
if (units.length === 0) exitWithUsageError(`no such nightly test; ${USAGE}`);
const records = readState('nightly');
const queue = inQueueOrder(units, records, readCosts())
  .filter((unit) => !(args.resume && hasPassedOnCommit(records[unit.id])));

if (args.list) {
  for (const { id } of queue) {
    const record = records[id] ?? { status: 'never run' };
    console.log([id, record.status, record.commit, record.startedAt].join('\t').trimEnd());
  }
} else {
  process.exitCode = await runQueue(units, queue, records);
}
