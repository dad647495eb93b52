/**
 * `npm run coverage`: which branches of host/ the quick suite and the simulators execute.
 *
 *   node scripts/coverage.js            all of them
 *   node scripts/coverage.js WORD...    adds the tests whose path contains a word to the last run
 *
 * Prints a table, and writes coverage/index.html and coverage/coverage-final.json. Only code that
 * runs inside a test's process counts: commands and daemons run from bundles without source maps.
 * The report is written even if a test fails, but then the exit status is 1.
 */
import { spawnSync } from 'node:child_process';
import { existsSync, readFileSync, readdirSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { fileURLToPath, pathToFileURL } from 'node:url';
import { Report } from 'c8';

/** More seeds than the suites run. */
const SIMULATORS = [
  ['dist/test/cluster/main.js', '--seed', '101', '--seeds', '30'],
  ['dist/test/repair/property.js', '--seeds', '40'],
  ['dist/test/archiver/sim/main.js', '--first', '101', '--seeds', '20'],
];

process.chdir(resolve(import.meta.dirname, '..'));
const rawDir = resolve('coverage/raw');
const hostUrl = pathToFileURL('dist/host/').href;

function measure(args) {
  console.log(`== node ${args.join(' ')}`);
  const env = { ...process.env, NODE_V8_COVERAGE: rawDir };
  if (spawnSync(process.execPath, args, { stdio: 'inherit', env }).status !== 0) process.exitCode = 1;
}

/** A process that is killed while it exits leaves a truncated file. */
function scriptsOf(path) {
  try {
    return JSON.parse(readFileSync(path, 'utf8')).result;
  } catch (e) {
    console.error(`coverage: ignoring ${path}: ${e.message}`);
    return [];
  }
}

/** Keeps only the data on host/. V8 records offsets, so data on a file that has changed is void. */
function trimRawData() {
  for (const path of readdirSync(rawDir).map((name) => join(rawDir, name))) {
    const { mtimeMs } = statSync(path);
    const isCurrent = (file) => existsSync(file) && statSync(file).mtimeMs <= mtimeMs;
    const result = scriptsOf(path)
      .filter(({ url }) => url.startsWith(hostUrl) && isCurrent(fileURLToPath(url)));
    writeFileSync(path, JSON.stringify({ result }));
  }
}

const words = process.argv.slice(2);
if (words.length === 0) rmSync('coverage', { recursive: true, force: true });
measure(['scripts/test.js', 'coverage', ...words]);
if (words.length === 0) SIMULATORS.forEach(measure);
trimRawData();
await Report({ tempDirectory: rawDir, reportsDirectory: 'coverage', mergeAsync: true,
  all: true, src: ['dist/host'], include: ['dist/host/**/*.js'], exclude: [], resolve: '',
  reporter: ['text', 'html', 'json'] }).run();
