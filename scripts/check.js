/**
 * `npm run check`, before a commit: types, lint of the changed files, test/tidy, and the tests that
 * the changes can affect. It stops at the first stage that fails.
 *
 *   npm run check                     the affected quick and slow tests
 *   npm run check -- --mounted        also the affected tests on real mounts
 *   npm run check -- --since=COMMIT   compare with this commit instead of the main branch
 *
 * A changed type can also cause a lint error in an unchanged file, which only `npm run lint` finds.
 */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { existsSync } from 'node:fs';
import { ROOT, changesSince, exitWithUsageError } from './runner/checkout.js';
import { SUITE_NAMES, filesOf } from './runner/groups.js';
import { outdatedFiles, withKeys } from './runner/selection.js';

const LINT_SETTINGS =
  ['eslint.config.js', 'scripts/eslint-layers.js', 'tsconfig.json', 'package-lock.json'];

async function succeeds(title, [program, ...words]) {
  console.log(`== ${title}`);
  const [status] = await once(spawn(program, words, { stdio: 'inherit' }), 'exit');
  if (status !== 0) console.log(`failed: ${title}`);
  return status === 0;
}

/** Runs commands, given by their titles, in parallel. Exits if one fails. */
async function stage(commands) {
  const results = await Promise.all(Object.entries(commands).map((entry) => succeeds(...entry)));
  if (results.includes(false)) process.exit(1);
}

function pathsToLint(changes) {
  if (changes === null || changes.paths.some((path) => LINT_SETTINGS.includes(path))) return ['.'];
  return changes.paths.filter((path) => /\.[jt]s$/.test(path) && existsSync(path));
}

const args = process.argv.slice(2);
if (!args.every((arg) => /^--(mounted|since=.+)$/.test(arg))) {
  exitWithUsageError('usage: npm run check -- [--mounted] [--since=COMMIT]');
}
const sinceOption = args.find((arg) => arg.startsWith('--since='));
const changes = changesSince(sinceOption?.slice('--since='.length));
const tests = (...words) =>
  [process.execPath, 'scripts/test.js', ...words, sinceOption ?? '--changed'];
process.chdir(ROOT);

const staticChecks = {
  build: [process.execPath, 'scripts/build.js'],
  types: ['npm', 'run', '--silent', 'types'],
};
const lintPaths = pathsToLint(changes);
if (lintPaths.length > 0) {
  staticChecks.lint = ['npm', 'run', '--silent', 'lint', '--', '--no-warn-ignored', ...lintPaths];
}
await stage(staticChecks);
await stage({ tidy: tests('quick', 'tidy/') });

if (args.includes('--mounted')) {
  await stage({ 'affected tests': tests('quick,slow,mounted') });
} else {
  await stage({ 'affected tests': tests('unmounted') });
  const mounted = SUITE_NAMES.flatMap((suite) => filesOf(suite)).filter((file) => file.isMounted);
  const { length } = outdatedFiles(withKeys(mounted), changes);
  if (length > 0) {
    console.log(`affected files on real mounts: ${length}; to run them: npm run check -- --mounted`);
  }
}
