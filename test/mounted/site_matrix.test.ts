/**
 * The site matrix: one site with every kind of state (matrix/kinds.ts) goes through every route of
 * recovery, `restore` and the history view (matrix/routes.ts), with real mounts and commands. After
 * a recovery it lives on, and is recovered again by another route.
 *
 * The expected result is the site as it was, except for the rows of matrix/exceptions.ts. Each of
 * them must be a sentence of the manual and of the recovery's plan, and must really occur.
 *
 * Select routes by their titles: TAP_GREP='/two dir/\n/no dump/'. SCOUTFS_TEST_CHECKOUT=DIR runs
 * the programs of another built checkout.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import type { Test } from 'tap';
import { nightly, skipWithout } from '../lib/mounted.js';
import { skipWithoutRecoverHost } from '../lib/recover_host.js';
import { repoDir, tempDir } from '../lib/shared.js';
import { EXCEPTIONS } from './matrix/exceptions.js';
import { runOnHost } from './matrix/host.js';
import { judge, oneLine } from './matrix/judge.js';
import { KINDS } from './matrix/kinds.js';
import { COPIES, DRILL, RECOVERIES } from './matrix/routes.js';
import type { Outcome } from './matrix/scenario.js';
import type { Site } from './matrix/sites.js';
import { SITES } from './matrix/sites.js';

const LOSSES_STATUS = 4;
const FAULTS_SHOWN = 12;
const PROGRAMS = ['setfacl', 'setcap', 'chattr', 'python3'];

const skip = PROGRAMS.reduce((reason, name) => reason || skipWithout(name),
  skipWithoutRecoverHost());

/** Without links, emphasis and backticks. */
function manualText(page: string): string {
  const markdown = fs.readFileSync(join(repoDir, 'docs', page), 'utf8');
  return oneLine(markdown.replace(/\[([^\]]*)\]\([^)]*\)/g, '$1').replace(/\*\*|`/g, ''));
}

function checkNone(t: Test, faults: readonly string[], title: string): void {
  t.ok(faults.length === 0, title, { count: faults.length, faults: faults.slice(0, FAULTS_SHOWN) });
}

function checkOutcome(t: Test, site: Site, outcome: Outcome): void {
  const { route, after, recovery, failures } = outcome;
  const title = after === null ? route : `${route}, after "${after}"`;
  const { faults, used } = judge(outcome, EXCEPTIONS);

  for (const [kind, lines] of faults) checkNone(t, lines, `${title}: ${kind} is as it was`);
  for (const [what, output] of failures) t.fail(`${title}: ${what} succeeds`, { output });
  t.equal(faults.size + failures.length, 0, `${title}: all kinds of state are as they were`);

  const stale = EXCEPTIONS.filter((each) => each.routes.includes(route) && !used.has(each));
  checkNone(t, stale.map(({ manual }) => manual[1]), `${title}: each exception occurs`);
  if (recovery === null) return;

  const sentences = [...RECOVERIES.filter(({ name }) => name === route), ...used]
    .map(({ plan = '' }) => plan);
  checkNone(t, sentences.filter((sentence) => !oneLine(recovery.plan).includes(sentence)),
    `${title}: the plan names the route and each exception`);
  checkNone(t, recovery.misdirected, `${title}: no handle opens another file`);
  t.equal(recovery.status, /^loss/m.test(recovery.report) ? LOSSES_STATUS : site.recoveredStatus,
    `${title}: the exit status agrees with the report`);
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

for (const site of SITES) {
  t.test(site.name, { skip: skip || site.skip() }, async (t) => {
    const { dir, remove } = tempDir('scoutfs-matrix');
    t.teardown(remove);

    const builtDir = site.isCopyable ? join(dir, 'site') : undefined;
    if (builtDir !== undefined) {
      const { error } = await runOnHost(builtDir, site);
      if (!t.equal(error, null, 'the site is built')) return;
    }

    const first = RECOVERIES.filter(({ beginsNightly }) => nightly() || beginsNightly !== true);
    const routes = [...first, ...COPIES, DRILL].map(({ name }) => name);

    // Each route has a host of its own.
    t.jobs = 2;
    for (const [nr, route] of routes.entries()) {
      t.test(route, async (t) => {
        const hostDir = join(dir, `${nr}`);
        const { error, outcomes } = await runOnHost(hostDir, site, route, builtDir);
        fs.rmSync(hostDir, { recursive: true });

        for (const outcome of outcomes) checkOutcome(t, site, outcome);
        t.equal(error, null, 'the route has run to its end');
      });
    }
  });
}
