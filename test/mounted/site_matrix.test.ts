/**
 * The site matrix: one site with every kind of state (matrix/kinds.ts) goes through every route of
 * recovery, `restore` and the history view (matrix/routes.ts), with real mounts and commands. After
 * a recovery it lives on, and is recovered again by another route.
 *
 * The expected result is the site as it was, except for the rows of matrix/exceptions.ts. Each of
 * them must be a sentence of the manual and of the recovery's plan, and must really occur.
 *
 * TAP_GREP=$'/directories/\n/offline/' selects a route. SCOUTFS_TEST_CHECKOUT=DIR runs the
 * programs of another built checkout. The files site_matrix_* have the nightly sites.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { nightly } from '../lib/mounted.js';
import { repoDir } from '../lib/shared.js';
import { EXCEPTIONS } from './matrix/exceptions.js';
import { oneLine } from './matrix/judge.js';
import { KINDS } from './matrix/kinds.js';
import { COPIES, RECOVERIES } from './matrix/routes.js';
import { DIRECTORIES } from './matrix/sites.js';
import { checkNone, skipWithoutMatrix, testSite } from './matrix/suite.js';

/** Without links, emphasis and backticks. */
function manualText(page: string): string {
  const markdown = fs.readFileSync(join(repoDir, 'docs', page), 'utf8');
  return oneLine(markdown.replace(/\[([^\]]*)\]\([^)]*\)/g, '$1').replace(/\*\*|`/g, ''));
}

t.test('the tables', async (t) => {
  const routes = [...RECOVERIES, ...COPIES].map(({ name }) => name);
  for (const { routes: names, manual: [page, sentence], plan } of EXCEPTIONS) {
    t.ok(manualText(page).includes(sentence), `${page} says: ${sentence}`);
    checkNone(t, names.filter((name) => !routes.includes(name)), 'its routes exist');
    t.equal(plan !== undefined, RECOVERIES.some(({ name }) => names.includes(name)),
      'it quotes the plan if it concerns a recovery');
  }

  const inCi = RECOVERIES.filter(({ beginsNightly }) => beginsNightly !== true)
    .flatMap(({ name, then }) => [name, ...then]);
  checkNone(t, RECOVERIES.map(({ name }) => name).filter((name) => !inCi.includes(name)),
    'every CI run has every route of recovery');
  t.equal(new Set(KINDS.map(({ name }) => name)).size, KINDS.length, 'no two kinds share a name');
});

t.test(DIRECTORIES.name, { skip: skipWithoutMatrix() }, (t) => testSite(t, DIRECTORIES, nightly()));
