/**
 * Takes one site through the routes, and turns the verdicts into assertions. Each route has a host
 * of its own, and each kind of state its own assertion, so that one fault hides no other.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { Test } from 'tap';
import { skipWithout } from '../../lib/mounted.js';
import { skipWithoutRecoverHost } from '../../lib/recover_host.js';
import { tempDir } from '../../lib/shared.js';
import { EXCEPTIONS } from './exceptions.js';
import { runOnHost } from './host.js';
import { judge, oneLine } from './judge.js';
import { COPIES, DRILL, RECOVERIES, VARIANTS } from './routes.js';
import type { Outcome } from './scenario.js';
import type { Site } from './sites.js';

const LOSSES_STATUS = 4;
const FAULTS_SHOWN = 12;
const FALSE_ALARM = /^failure|^loss.*\/contents\/kept/;
const PROGRAMS = ['setfacl', 'setcap', 'chattr', 'python3'];

export const skipWithoutMatrix = (): false | string =>
  PROGRAMS.reduce((reason, name) => reason || skipWithout(name), skipWithoutRecoverHost());

export function checkNone(t: Test, faults: readonly string[], title: string): void {
  t.ok(faults.length === 0, title, { count: faults.length, faults: faults.slice(0, FAULTS_SHOWN) });
}

function checkOutcome(t: Test, site: Site, outcome: Outcome): void {
  const { route, after, recovery, failures } = outcome;
  const title = after === null ? route : `${route}, after "${after}"`;
  const exceptions = EXCEPTIONS.filter((each) => (each.site ?? site.name) === site.name);
  const { faults, used } = judge(outcome, exceptions);

  for (const [kind, lines] of faults) checkNone(t, lines, `${title}: ${kind} is as it was`);
  for (const [what, output] of failures) t.fail(`${title}: ${what} succeeds`, { output });
  t.equal(faults.size + failures.length, 0, `${title}: all kinds of state are as they were`);

  const stale = exceptions.filter((each) => each.routes.includes(route) && !used.has(each));
  checkNone(t, stale.map(({ manual }) => manual[1]), `${title}: each exception occurs`);
  if (recovery === null) return;

  const sentences = [...RECOVERIES.filter(({ name }) => name === route), ...used]
    .map(({ plan = '' }) => plan);
  checkNone(t, sentences.filter((sentence) => !oneLine(recovery.plan).includes(sentence)),
    `${title}: the plan names the route and each exception`);
  checkNone(t, recovery.misdirected, `${title}: no handle opens another file`);
  checkNone(t, recovery.report.split('\n').filter((line) => FALSE_ALARM.test(line)),
    `${title}: the report has no failure, and no loss of an untouched file`);
  t.equal(recovery.status, /^loss/m.test(recovery.report) ? LOSSES_STATUS : site.recoveredStatus,
    `${title}: the exit status agrees with the report`);
}

/** @param isFull whether the routes with `beginsNightly` are first recoveries too, and variants run */
export async function testSite(t: Test, site: Site, isFull: boolean): Promise<void> {
  const { dir, remove } = tempDir('scoutfs-matrix');
  t.teardown(remove);

  const builtDir = site.isCopyable ? join(dir, 'site') : undefined;
  if (builtDir !== undefined) {
    const { error } = await runOnHost(builtDir, site);
    if (!t.equal(error, null, 'the site is built')) return;
  }

  const first = RECOVERIES.filter(({ beginsNightly }) => isFull || beginsNightly !== true);
  const variants = isFull ? VARIANTS : [];
  t.jobs = 2;
  for (const [nr, { name }] of [...first, ...variants, ...COPIES, DRILL].entries()) {
    t.test(name, async (t) => {
      const hostDir = join(dir, `${nr}`);
      const { error, outcomes } = await runOnHost(hostDir, site, name, builtDir);
      fs.rmSync(hostDir, { recursive: true });

      for (const outcome of outcomes) checkOutcome(t, site, outcome);
      t.equal(error, null, 'the route has run to its end');
    });
  }
}
