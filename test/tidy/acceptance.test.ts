/**
 * docs/spec/acceptance.md against the tests: each row of upstream's catalogue names tests of ours
 * or says what is missing, and the files and cases that it names exist.
 */
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { repoDir } from '../lib/shared.js';

const ROWS = 67;
const page = readFileSync(join(repoDir, 'docs', 'spec', 'acceptance.md'), 'utf8');
/** Name of the row and its last cell. */
const rows = [...page.matchAll(/^\| ([a-z0-9_-]+) \| .* \| (.*) \|$/gm)]
  .map(([, name = '', ours = '']) => ({ name, ours }))
  .filter(({ ours }) => /`test\/|not yet/.test(ours));

t.equal(rows.length, ROWS, 'every script of the catalogue');
for (const { name, ours } of rows) {
  for (const [, file = '', cases = ''] of ours.matchAll(/`(test\/[^`]+)`([^`]*)/g)) {
    const path = join(repoDir, file);
    const text = existsSync(path) ? readFileSync(path, 'utf8') : null;
    t.not(text, null, `${name}: ${file}`);
    for (const [, title = ''] of cases.matchAll(/\*([^*]+)\*/g)) {
      t.ok(text?.includes(`'${title}'`), `${name}: ${file} has the case ${title}`);
    }
  }
}
