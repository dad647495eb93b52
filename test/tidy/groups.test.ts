/** The runner's groups lose no file of this checkout, and `npm test` stays within its budget. */
import { readFileSync, readdirSync } from 'node:fs';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import t from 'tap';
import { repoDir } from '../lib/shared.js';

const QUICK_BUDGET_CPU_S = 350;

interface TestFile {
  name: string;
}

const load = (name: string): Promise<unknown> =>
  import(pathToFileURL(join(repoDir, 'scripts/runner', name)).href);

const groups = await load('groups.js') as { filesOf(group: string): TestFile[] };
const table = await load('cost_table.js') as
  { readCosts(): unknown; totalCpuS(costs: unknown, files: TestFile[]): number };

const namesOf = (...names: string[]): string[] =>
  names.flatMap((group) => groups.filesOf(group)).map(({ name }) => name).sort();

t.test('every file runs in each whole CI run, or is listed as rotating', async (t) => {
  const all = readdirSync(join(repoDir, 'test'), { recursive: true, encoding: 'utf8' })
    .filter((path) => path.endsWith('.test.ts'))
    .map((path) => path.replace(/(\.slow)?\.test\.ts$/, '')).sort();
  const listed = readFileSync(join(repoDir, 'test/rotating-files.txt'), 'utf8').split('\n')
    .filter((line) => /^[^#]/.test(line)).sort();
  const long = namesOf('long');

  t.strictSame(namesOf('quick', 'slow', 'mounted'), all, 'the parts of CI');
  t.strictSame(namesOf('quick', 'ci', 'rotation'), all, 'a whole run');
  t.strictSame(namesOf('rotation'), listed, 'the list names slow and mounted files');
  t.strictSame(listed.filter((name) => !long.includes(name)), [], 'they also run nightly');
});

t.test('npm test', async (t) => {
  const cpuS = table.totalCpuS(table.readCosts(), groups.filesOf('quick'));

  t.ok(cpuS <= QUICK_BUDGET_CPU_S, `costs ${cpuS.toFixed(0)} of ${QUICK_BUDGET_CPU_S} CPU seconds`,
    { remedy: 'lower QUICK_FILE_CPU_S in scripts/runner/groups.js' });
  t.ok(namesOf('quick').includes('mounted/package'), 'has the package test');
});
