/**
 * The committed table of each test file's wall and CPU time, and the progress lines that report
 * those times.
 *
 * The table orders files, and divides them among groups and shards. Every file stays in one of
 * each, so an outdated row never loses a test.
 */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { ROOT, exitWithUsageError, readIfExists } from './checkout.js';

export const COST_TABLE = 'test/costs.tsv';
const HEADER = '# File, wall seconds, and CPU seconds with daemons. `npm run costs -- --update`.\n';
/** For a file without a row. */
const TYPICAL = {
  quick: { wallS: 2, cpuS: 2 },
  slow: { wallS: 15, cpuS: 15 },
  mounted: { wallS: 30, cpuS: 20 },
};
const PASSED_LINE = / \d+\/\d+ +([\d.]+) s +([\d.]+) s CPU {2}(\S+)$/gm;

export function readCosts() {
  const costs = new Map();
  for (const [i, line] of (readIfExists(COST_TABLE) ?? '').split('\n').entries()) {
    if (line === '' || line.startsWith('#')) continue;
    const row = /^(\S+)\t(\d+(?:\.\d+)?)\t(\d+(?:\.\d+)?)$/.exec(line);
    if (row === null) {
      exitWithUsageError(`${COST_TABLE}:${i + 1}: expected FILE, WALL and CPU, separated by tabs`);
    }
    costs.set(row[1], { wallS: Number(row[2]), cpuS: Number(row[3]) });
  }
  return costs;
}

export function writeCosts(costs) {
  const rows = [...costs].map(([name, { wallS, cpuS }]) =>
    `${name}\t${wallS.toFixed(1)}\t${cpuS.toFixed(1)}\n`);
  writeFileSync(join(ROOT, COST_TABLE), HEADER + rows.sort().join(''));
}

export function expectedCost(costs, file) {
  return costs.get(file.name) ?? TYPICAL[file.suite];
}

export function totalCpuS(costs, files) {
  return files.reduce((sum, file) => sum + expectedCost(costs, file).cpuS, 0);
}

/** The files of one shard. Each file, the costliest first, goes to the shard with the least work. */
export function shardOf(files, costs, { index, count }) {
  const cpuS = (file) => expectedCost(costs, file).cpuS;
  const loadsS = new Array(Math.min(count, files.length)).fill(0);
  const chosen = new Set();
  for (const file of files.toSorted((a, b) => cpuS(b) - cpuS(a))) {
    const lightest = loadsS.indexOf(Math.min(...loadsS));
    loadsS[lightest] += cpuS(file);
    if (lightest === index) chosen.add(file);
  }
  return files.filter((file) => chosen.has(file));
}

export function costLine(name, { wallS, cpuS }) {
  return `${wallS.toFixed(1).padStart(7)} s ${cpuS.toFixed(1).padStart(7)} s CPU  ${name}`;
}

export function printProgress(number, count, result, status) {
  const remark = status === 'passed' ? '' : `  ${status}`;
  console.log(` ${String(number).padStart(3)}/${count} ${costLine(result.name, result)}${remark}`);
}

/** The costs of the files that passed, from the saved output of a run. */
export function costsInLog(text) {
  return new Map([...text.matchAll(PASSED_LINE)]
    .map(([, wallS, cpuS, name]) => [name, { wallS: Number(wallS), cpuS: Number(cpuS) }]));
}
