/**
 * Turns the TAP output of a file into counts, skips and failures, and prints them.
 *
 * The counts are assertions; a skipped subtest counts once. A file that neither runs nor skips a
 * test fails. Skips and failures come last, because often only the tail of a long log is kept.
 */
import { inspect } from 'node:util';
import { Parser } from 'tap-parser';
import { exitWithUsageError, readIfExists } from './checkout.js';

const EXPECTED_SKIPS = 'test/expected-skips.txt';
/** Maximum lines of node-tap diagnostics per failure. */
const DETAIL_LINES = 30;
/** Maximum file names in the line of one skip reason. */
const SKIP_FILES_MAX = 5;
const LEAKS_MAX = 5;
/** Prints a value of the diagnostics at any depth, on one line. */
const INSPECT_OPTIONS = { depth: Infinity, breakLength: Infinity, compact: true };
const TOTALS = /^# \{ total: \d+(?:, pass: (\d+))?(?:, fail: (\d+))?.*\}$/gm;

const expectedSkips = (readIfExists(EXPECTED_SKIPS) ?? '').split('\n').flatMap((line, i) => {
  if (/^\s*(#|$)/.test(line)) return [];
  const fields = line.split('|').map((field) => field.trim());
  if (fields.length !== 3 || fields.includes('')) {
    exitWithUsageError(`${EXPECTED_SKIPS}:${i + 1}: expected FILE | REASON | WHY CI ACCEPTS IT`);
  }
  return [{ file: fields[0], reason: fields[1] }];
});

function assertionsOf(tap) {
  return Parser.parse(tap, { flat: true }).filter(([kind]) => kind === 'assert')
    .map(([, result]) => result);
}

function skipsOf(name, tap) {
  // Parsing is slow, and most files skip nothing.
  if (!/# SKIP/i.test(tap)) return [];
  return assertionsOf(tap).filter((result) => result.skip).map((result) => {
    const reason = result.skip === true ? 'no reason given' : result.skip;
    const isExpected = expectedSkips.some((entry) =>
      (entry.file === '*' || entry.file === name) && reason.startsWith(entry.reason));
    return { file: name, test: result.fullname, reason, isExpected };
  });
}

function totalsOf(tap) {
  const match = [...tap.matchAll(TOTALS)].pop();
  return match && { pass: Number(match[1] ?? 0), fail: Number(match[2] ?? 0) };
}

/** Adds a failure that is not a failed assertion. */
export function addProblem(result, problem) {
  result.problems.push(problem);
  result.failed++;
}

/**
 * Counts a finished file. It `isComplete` if it skipped nothing that CI requires.
 * @param isStrict whether such a skip is a failure
 * @param ignoredSkip the reason of skips that do not count
 */
export function resultOf(name, run, isStrict, ignoredSkip) {
  const { tap, exit, wallS, cpuS, leaks = [], stderrTail = '', totals = totalsOf(tap) } = run;
  const passed = totals?.pass ?? 0;
  const failed = totals?.fail ?? 0;
  const skips = skipsOf(name, tap).filter((skip) => skip.reason !== ignoredSkip);
  const unexpected = skips.filter((skip) => !skip.isExpected);
  const isComplete = unexpected.length === 0;
  const result = { name, tap, wallS, cpuS, passed, failed, skips, isComplete, problems: [] };

  if (isStrict) {
    result.skips = skips.filter((skip) => skip.isExpected);
    for (const { test, reason } of unexpected) {
      addProblem(result, `${test}: skipped (${reason}), but ${EXPECTED_SKIPS} does not list that`);
    }
  }

  if (failed === 0 && exit !== 'status 0') {
    // A crash outside every assertion shows only in the exit status and on standard error.
    const cause = stderrTail.split('\n').filter(Boolean).map((line) => `\n    ${line}`).join('');
    addProblem(result, `exited with ${exit} before the last test${cause}`);
  } else if (totals === undefined && skips.length > 0) {
    addProblem(result, 'exited before the last test');
  } else if (passed + failed + skips.length === 0) {
    addProblem(result, 'neither ran nor skipped a test');
  }

  for (const leak of leaks.slice(0, LEAKS_MAX)) addProblem(result, `leaked a file handle: ${leak}`);
  return result;
}

/** `passed`, `failed`, or `incomplete` if the file must run again to count as passed. */
export function statusOf(result) {
  if (result.failed > 0) return 'failed';
  return result.isComplete ? 'passed' : 'incomplete';
}

/** node-tap's diagnostics for a failure, without the source excerpt. */
function detail(diag) {
  const lines = Object.entries(diag ?? {})
    .filter(([key]) => key !== 'source' && key !== 'args')
    .flatMap(([key, value]) => {
      // JSON cannot represent a BigInt, a cycle, a symbol or a function.
      const text = typeof value === 'string' ? value : inspect(value, INSPECT_OPTIONS);
      return text.includes('\n') ? [`${key}:`, ...text.trimEnd().split('\n')] : [`${key}: ${text}`];
    });
  return lines.slice(0, DETAIL_LINES).map((line) => `    ${line}`);
}

/** A line for each failed assertion of a file, followed by its diagnostics. */
function failures({ name, tap, problems }) {
  const failed = assertionsOf(tap).filter((result) => !result.ok && !result.todo && !result.skip)
    .flatMap((result) => [`failed: ${name}: ${result.fullname}`, ...detail(result.diag)]);
  return [...failed, ...problems.map((problem) => `failed: ${name}: ${problem}`)];
}

/** A line for each reason, with the number of skips and their files. */
function skipLines(skips) {
  return [...new Set(skips.map((skip) => skip.reason))].sort().map((reason) => {
    const same = skips.filter((skip) => skip.reason === reason);
    const files = [...new Set(same.map((skip) => skip.file))].sort();
    const more = files.length - SKIP_FILES_MAX;
    return `skipped: ${reason}: ${same.length} in ${files.slice(0, SKIP_FILES_MAX).join(', ')}${
      more > 0 ? ` and ${more} more` : ''}`;
  });
}

/**
 * Prints the skips, the failures, and `N passed, N failed, N skipped`.
 * @param problem a failure of the run as a whole
 * @returns the exit status
 */
export function printSummary(results, problem) {
  const skips = results.flatMap((result) => result.skips);
  const passed = results.reduce((sum, result) => sum + result.passed, 0);
  const failed = results.reduce((sum, result) => sum + result.failed, 0);

  for (const line of skipLines(skips)) console.log(line);
  for (const line of results.filter((r) => r.failed > 0).flatMap(failures)) console.log(line);
  if (problem !== undefined) console.log(`failed: ${problem}`);
  console.log(`\n${passed} passed, ${failed} failed, ${skips.length} skipped`);
  return failed === 0 && problem === undefined ? 0 : 1;
}
