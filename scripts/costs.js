/**
 * `npm run costs`: prints the twenty test files with the most CPU time, and each suite's total.
 *
 *   node scripts/costs.js            from each file's last run in this checkout
 *   node scripts/costs.js LOG...     from the saved output of runs, for example CI's
 *   node scripts/costs.js --update   also stores the times in test/costs.tsv
 *
 * Only files that passed count. An update keeps the rows of the other files that still exist.
 */
import { resolve } from 'node:path';
import { exitWithUsageError, readIfExists, readState } from './runner/checkout.js';
import { COST_TABLE, costLine, costsInLog, readCosts, writeCosts } from './runner/cost_table.js';
import { SUITE_NAMES, filesOf } from './runner/groups.js';

const USAGE = 'usage: node scripts/costs.js [--update] [LOG...]';
const SHOWN_FILES = 20;

function measuredCosts(logs) {
  if (logs.length === 0) {
    return Object.entries(readState('results')).filter(([, record]) => record.status === 'passed');
  }
  const texts = logs.map((path) =>
    readIfExists(resolve(path)) ?? exitWithUsageError(`${path}: no such file; ${USAGE}`));
  return [...costsInLog(texts.join('\n'))];
}

const args = process.argv.slice(2);
const suiteOf =
  new Map(SUITE_NAMES.flatMap((suite) => filesOf(suite).map((file) => [file.name, suite])));
const exists = ([name]) => suiteOf.has(name);

const measured = measuredCosts(args.filter((arg) => arg !== '--update')).filter(exists);
if (measured.length === 0) exitWithUsageError('no test file has passed; run the tests first');

measured.sort(([, a], [, b]) => b.cpuS - a.cpuS);
for (const [name, cost] of measured.slice(0, SHOWN_FILES)) console.log(costLine(name, cost));

console.log();
for (const suite of SUITE_NAMES) {
  const costs = measured.filter(([name]) => suiteOf.get(name) === suite).map(([, cost]) => cost);
  const wallS = costs.reduce((sum, cost) => sum + cost.wallS, 0);
  const cpuS = costs.reduce((sum, cost) => sum + cost.cpuS, 0);
  if (costs.length > 0) console.log(costLine(`${costs.length} ${suite} files`, { wallS, cpuS }));
}

if (args.includes('--update')) {
  writeCosts(new Map([...readCosts(), ...measured].filter(exists)));
  console.log(`${COST_TABLE}: updated ${measured.length} of ${suiteOf.size} files`);
}
