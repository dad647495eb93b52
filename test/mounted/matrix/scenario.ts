/**
 * The program that runs on the disposable host. It takes the site through routes, and writes what
 * it has observed to /scratch, where the test judges it.
 *
 *   scenario.js SITE                 builds the site, and saves it in /scratch
 *   scenario.js SITE ROUTE [SAVED]   starts from the site in the directory SAVED, or builds one
 */
import * as fs from 'node:fs';
import { ifProgram } from '../../lib/program.js';
import type { Facts } from './facts.js';
import { add } from './facts.js';
import { followRecovery, misdirectedHandles, takeHandles } from './handles.js';
import type { Failure, Memory } from './life.js';
import { Life } from './life.js';
import type { Copy, Recovery, Variant } from './routes.js';
import { COPIES, DRILL, RECOVERIES, VARIANTS } from './routes.js';
import { SITES } from './sites.js';

export const OUTCOMES_FILE = 'outcomes.jsonl';

/** What one route has done to a site. */
export interface Outcome {
  route: string;
  /** The recovery that the site has been through. */
  after: string | null;
  memory: Omit<Memory, 'clients'>;
  /** Null for the drill. */
  facts: Facts | null;
  /** Null unless the route is a recovery. */
  recovery: { plan: string; report: string; status: number | null; misdirected: string[] } | null;
  failures: Failure[];
}

/** The upper layers of the host's overlays have all that `setup` has installed. */
const SAVE = `cd /.layers; find etc usr var backup ! -type c >/scratch/list
  tar -cf /scratch/site.tar --sparse --no-recursion -T /scratch/list \\
    -C / --recursion root scratch/{snapshot,meta,data} $(cd /; find scratch -name tape)`;

const FINGERPRINT = 'fingerprint /backup /etc/scoutfs /etc/fstab /scratch/{meta,data}';

const CHECK = 'scoutfs check -q /dev/meta /dev/data';

const FIND_QUARANTINED = String.raw`
  for path in $(grep -aoP '\.scoutfs-archive/quarantine/\d+' $REPORT); do [ -s $DIR/$path ]; done`;

function rowOf<T extends { name: string }>(table: readonly T[], name: string): T {
  const row = table.find((each) => each.name === name);
  if (row === undefined) throw new Error(`no row has the name "${name}"`);
  return row;
}

function record(outcome: Outcome): void {
  fs.appendFileSync(`/scratch/${OUTCOMES_FILE}`, `${JSON.stringify(outcome)}\n`);
}

function setVariables({ shell }: Life, { times, changedTree, newTree }: Memory): void {
  Object.assign(shell.variables, times, { CHANGED: changedTree, NEW: newTree });
}

async function build(life: Life): Promise<Memory> {
  const prepare = new Set(RECOVERIES.flatMap((route) => route.prepare ?? []));
  const memory = await life.liveOn(1, await life.begin(), { files: [], handles: {} },
    [...prepare].join('\n'));

  takeHandles(memory.clients);
  return memory;
}

function strike(life: Life, { attack, disaster }: Recovery, { clients }: Memory): void {
  if (attack !== undefined) {
    const { files } = clients;
    life.shell.must(attack);
    takeHandles(clients);
    clients.files = files;
  }

  life.shell.must('stop');
  life.attempt('the check before the disaster', CHECK);
  life.attempt('the disaster', disaster);
}

/** The recovered site must do all that it did before. */
function useSite(life: Life, { changedTree }: Memory): void {
  life.shell.must('start_agent; mount_view --users');
  life.runPhase('works', changedTree);
  life.shell.must('unmount_view; stop_agent');
}

async function recover(life: Life, route: Recovery | Variant, memory: Memory,
  after: string | null): Promise<Facts> {
  const { shell } = life;
  const command = `scoutfs recover $KIT $DEVICES ${route.options ?? ''} $DIR`;
  strike(life, route, memory);

  const before = shell.must(FINGERPRINT);
  const plan = shell.must(`${command} --dry-run`);
  life.attempt('a dry run without effects', `diff <(echo "$BEFORE") <(${FINGERPRINT})`,
    { BEFORE: before });

  if ('of' in route) shell.must(`RECOVER="${command} --yes"; ${route.disturbance}`);
  const { status, output } = shell.run(`${command} --yes`);
  const reportPath = /The report is (\S+)/.exec(output)?.[1];
  if (reportPath === undefined) throw new Error(`${route.name}: ${output}`);
  shell.variables['REPORT'] = reportPath;

  // Quarantined files count towards quotas until the administrator deletes them.
  shell.must('start');
  life.attempt('finding the quarantined files', FIND_QUARANTINED);
  life.attempt('deleting the quarantine', 'rm -rf $DIR/.scoutfs-archive/quarantine');
  life.attempt('the steps after the recovery', route.afterwards ?? '');

  // The first run finds the files that must be online, and the second one stages them.
  life.attempt('the agent', 'once; once');
  const facts = await life.observeRecovered();
  for (const [path, aspects] of Object.entries(followRecovery(memory.clients))) {
    if (path in facts) add(facts, path, aspects);
  }

  // New files must not get the numbers of old ones either.
  shell.must('mkdir $DIR/probe; touch $DIR/probe/{1..50}');
  const misdirected = misdirectedHandles(memory.clients);
  takeHandles(memory.clients);
  shell.must('rm -r $DIR/probe');

  useSite(life, memory);
  record({ route: 'of' in route ? route.of : route.name, after, memory, facts,
    recovery: { plan, status, misdirected, report: fs.readFileSync(reportPath, 'latin1') },
    failures: life.takeFailures() });
  return facts;
}

async function copy(life: Life, route: Copy, memory: Memory, after: string | null): Promise<void> {
  life.attempt(route.name, route.run);
  const facts = await life.observeTrees(route.root);
  life.shell.must(route.end ?? '');

  record({ route: route.name, after, memory, facts, recovery: null,
    failures: life.takeFailures() });
}

async function follow(life: Life, name: string, memory: Memory): Promise<void> {
  setVariables(life, memory);
  if (name === DRILL.name) {
    for (const [what, snippet] of Object.entries(DRILL.steps)) life.attempt(what, snippet);
    record({ route: name, after: null, memory, facts: null, recovery: null,
      failures: life.takeFailures() });
    return;
  }
  if (COPIES.some((route) => route.name === name)) {
    await copy(life, rowOf(COPIES, name), memory, null);
    return;
  }

  const first = rowOf([...RECOVERIES, ...VARIANTS], name);
  const facts = await recover(life, first, memory, null);
  if (first.then.length > 0) await recoverAgain(life, first, facts, memory);

  life.shell.must(`stop; ${CHECK}`);
}

async function recoverAgain(life: Life, first: Recovery, facts: Facts, memory: Memory):
Promise<void> {
  const { name } = first;
  const second = rowOf(RECOVERIES, first.then.at(-1) ?? '');

  // What the first disaster has spared must not be at risk in the second.
  life.shell.must('scoutfs archive copy $DIR');
  const later = await life.liveOn(2, facts, memory.clients, second.prepare ?? '');
  takeHandles(later.clients);
  setVariables(life, later);
  for (const each of first.then.slice(0, -1)) await copy(life, rowOf(COPIES, each), later, name);
  await recover(life, second, later, name);
}

ifProgram(import.meta.url, async () => {
  const [siteName = '', route, saved] = process.argv.slice(2);
  const life = new Life(rowOf(SITES, siteName));

  if (route === undefined) {
    fs.writeFileSync('/scratch/memory.json', JSON.stringify(await build(life)));
    life.shell.must(`stop; ${SAVE}`);
    const failures = life.takeFailures();
    if (failures.length > 0) throw new Error(failures.flat().join('\n'));
  } else if (saved === undefined) {
    await follow(life, route, await build(life));
  } else {
    life.shell.must(`tar -xf ${saved}/site.tar -C /; start`);
    const memory = JSON.parse(fs.readFileSync(`${saved}/memory.json`, 'utf8')) as Memory;
    await follow(life, route, memory);
  }
  return 0;
});
