/** `test/nightly-files.txt` moves files from CI to the nightly run, and loses none. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import t from 'tap';
import { repoDir } from '../lib/shared.js';

const runner = await import(pathToFileURL(join(repoDir, 'scripts/runner/groups.js')).href) as
  { filesOf(group: string): { name: string }[] };

const filesOf = (...groups: string[]): string[] =>
  groups.flatMap((group) => runner.filesOf(group)).map(({ name }) => name);

const without = (names: string[], others: string[]): string[] =>
  names.filter((name) => !others.includes(name)).sort();

t.test('the files that CI leaves to the nightly run', async (t) => {
  const rows = readFileSync(join(repoDir, 'test/nightly-files.txt'), 'utf8').split('\n')
    .filter((line) => /^[^#]/.test(line)).map((line) => line.split(/[ |]+/).filter(Boolean));
  const listed = rows.map(([name = '']) => name).sort();
  const related = rows.flatMap((row) => row.slice(1));
  const inCi = filesOf('quick', 'ci');

  t.strictSame(without(filesOf('slow', 'mounted'), inCi), listed, 'are exactly the listed ones');
  t.strictSame(without(listed, filesOf('long')), [], 'run nightly');
  t.strictSame(without(related, inCi), [], 'name only related files that CI runs');
});
