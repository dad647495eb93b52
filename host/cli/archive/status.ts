/**
 * `scoutfs archive status`: what has no copy, what is corrupt, and the state of targets and
 * agents. `problems` lists what is wrong, and the exit status is 1 if data is lost or out of reach.
 * A terminal gets the verdict first, and the details only with --verbose.
 */
import { outdatedKitText } from '../../admin/archive/kit_file.js';
import { holdText } from '../../admin/operations/keep_text.js';
import { openTipAdvice } from '../../admin/operations/summaries.js';
import { DIFFERS, StatusReader, UNRECORDED, countUnreleasable, jumpText } from '../../archiver.js';
import type { ArchiveStatus, Heartbeat, TargetStatus } from '../../archiver.js';
import { quotedPath } from '../../env/os/path_bytes.js';
import { precisionText, recoveryText } from '../../observe/archive/agent_report.js';
import { PASS_REMEDIES, progressText, tooSlowText } from '../../observe/archive/passes.js';
import { silentLog } from '../../observe/log.js';
import { ageText, bytesText, counted, printable } from '../../util/text.js';
import { bytesJson } from '../mounted.js';
import { snakeCase } from '../json_keys.js';
import { amountText, archiveCommand, unreleasableTexts, withArchive, withProgress }
  from './session.js';
import { LABEL_WIDTH, hasStalledFeed, verdictLines } from './status_verdict.js';

type KeyNeed = NonNullable<TargetStatus['keys']>['needs'][number];

const EXAMPLES_MAX = 100;
const TEXT_COLUMNS = 87;
const BRIEF_LABELS = ['owner', 'keep', 'data device', 'archived', 'no copy yet', 'target'];
const MOVED_CATALOGUE = {
  unread: 'its catalogue has not been read: keep the old storage until the agents or '
    + "'scoutfs archive verify' have read it",
  corrupt: 'parts of its catalogue are unreadable or corrupt: keep the old storage, copy the '
    + "parts below n/ from there again, and run 'scoutfs archive verify'",
};

const percent = (fraction: number): string => `${Math.round(fraction * 100)}%`;

function targetProblems(t: TargetStatus): string[] {
  return [
    ...t.problems.map((problem) => problem.message), ...t.keys?.problems ?? [],
    ...t.badCopies === 0 ? []
      : [`target ${t.name}: ${counted(t.badCopies, 'bad copy', 'bad copies')}`],
    ...t.missingCopies === 0 ? [] : [`target ${t.name} lacks a good copy of ${
      counted(t.missingCopies, 'container')} (${bytesText(t.missingBytes)})`],
    ...t.unreadCopies === undefined ? [] : [`target ${t.name} has moved, and has at least ${
      counted(t.unreadCopies, 'unread copy', 'unread copies')}: keep the old storage until the `
      + `agents or 'scoutfs archive verify ${t.name}' have read everything`],
    ...t.movedCatalogue === undefined ? []
      : [`target ${t.name} has moved, and ${MOVED_CATALOGUE[t.movedCatalogue]}`],
    ...t.unknownObjects === 0 ? [] : [`target ${t.name} has ${counted(t.unknownObjects, 'object')
    } that this volume does not know: list them with 'scoutfs archive verify'`],
  ];
}

/** A line for each named file, and one for the rest. */
function fileProblems<T extends { path: Buffer }>(count: number, examples: readonly T[],
  text: (path: string, file: T) => string, rest: string): string[] {
  return [
    ...examples.map((file) => text(quotedPath(file.path), file)),
    ...count <= examples.length ? []
      : [`${count - examples.length} more files ${rest}; --all lists them`],
  ];
}

/** An error that a task has thrown is among the agent's `errors`. */
function taskProblems({ host, errors, tasks = [] }: Heartbeat, at: number): string[] {
  return tasks.filter((task) => task.overdue || (task.error !== null && !(task.name in errors)))
    .map(({ name, overdue, error, started }) => `the task ${name} on ${host} ${
      overdue ? 'is overdue' : 'has failed'}: ${
      error ?? `its last step started ${ageText(at - started)} ago`}`);
}

function passProblems({ host, passes = [] }: Heartbeat): string[] {
  return passes.filter((pass) => pass.tooSlow && pass.name in PASS_REMEDIES)
    .map((pass) => `${tooSlowText(pass)} on ${host}; ${PASS_REMEDIES[pass.name]}`);
}

/** What needs an administrator's attention, one sentence each. */
export function problemsOf(s: ArchiveStatus): string[] {
  const alive = s.agents.filter((agent) => agent.alive);
  const reporters = alive.length > 0 || s.lastOnce === null ? alive : [s.lastOnce];
  return [...new Set([
    ...s.owner?.owned === false ? [s.owner.reason] : [],
    ...s.openTips.map(({ part, timeMs }) => openTipAdvice({ number: part, timeMs })),
    ...s.lost.containers === 0 ? [] : [`${counted(s.lost.containers, 'container')} (${
      bytesText(s.lost.bytes)}) without any good copy: find the files with 'scoutfs archive ls'`],
    ...fileProblems(s.noData.files, s.noData.examples, (path) => `${path} has no data: it is `
      + 'offline, and no target of the policy has a good copy; add the target that has one (after '
      + "'forget', also run 'scoutfs archive adopt'), or restore an earlier version",
    'have no data'),
    ...s.targets.flatMap(targetProblems),
    ...s.uninspectedContainers === 0 ? [] : [`${counted(s.uninspectedContainers, 'more container')
    } may lack a good copy on some or all targets; --all inspects them`],
    ...s.lostLedgers === null || s.lostLedgers === 0 ? [] : [`the volume has lost the ledgers of ${
      counted(s.lostLedgers, 'container')}: the agent or 'scoutfs archive adopt' restores them`],
    ...fileProblems(s.conflicts.files, s.conflicts.examples, (path) => `${path}: ${DIFFERS}`,
      'differ from their copies'),
    ...fileProblems(s.failed.files, s.failed.examples,
      (path, f) => `cannot ${f.step} ${path}: ${f.reason}`, 'have failed'),
    ...fileProblems(s.uncatalogued.inodes, s.uncatalogued.examples, (path) => `${path} is `
      + 'unreadable or has too many xattrs or links for the catalogue; nothing in it is released',
    'are not in the catalogue'),
    ...s.clockJump === null ? [] : [jumpText(s.clockJump)],
    ...s.waiters === 0 || alive.some((agent) => agent.here) ? []
      : ["processes are waiting for data, and this mount has no agent: run 'scoutfs archive run'"],
    ...reporters.flatMap((agent) => Object.values(agent.errors)),
    ...alive.flatMap((agent) => taskProblems(agent, s.at)),
    ...reporters.flatMap(passProblems),
  ])].map(printable);
}

/** A single target that is down, a failed copy and a backlog lose nothing; `doctor` has those. */
export function exitStatusOf({ noData, failed, targets }: ArchiveStatus): 0 | 1 {
  const hasUnrecorded = failed.examples.some(({ reason }) => reason.includes(UNRECORDED));
  const isCutOff = targets.length > 0 && targets.every(({ reachable }) => reachable === false);
  return noData.files > 0 || hasUnrecorded || isCutOff ? 1 : 0;
}

export function keyNeedText({ containers, catalogue, dumps = 0, recipients }: KeyNeed): string {
  const objects = [...containers > 0 ? [counted(containers, 'container')] : [],
    ...dumps > 0 ? [counted(dumps, 'dump')] : [], ...catalogue ? ['catalogue parts'] : []];
  return `${recipients.join(' or ')} for ${objects.join(' and ')}`;
}

function targetLines(t: TargetStatus): [label: string, text: string][] {
  const failure = t.problems.find(({ kind }) => kind !== 'unavailable');
  return [
    ['target', `${t.name} (${t.kind}): ${
      failure?.kind ?? (t.missingCopies > 0 ? 'up, incomplete' : 'up')}`],
    ...(t.keys?.needs ?? []).map((need): [string, string] =>
      ['keys', printable(`${t.name}: ${keyNeedText(need)}`)]),
  ];
}

/** The time since each task's last success, wrapped. */
function taskLines({ tasks = [] }: Heartbeat, at: number): [label: string, text: string][] {
  const texts = tasks.length === 0 ? [] : ['time since the last success:'];
  for (const [i, { name, succeeded, error }] of tasks.entries()) {
    const text = printable(`${name} ${succeeded === null ? 'none yet' : ageText(at - succeeded)}${
      error === null ? '' : ' (failing)'}${i < tasks.length - 1 ? ',' : ''}`);
    const last = texts.pop() ?? '';
    texts.push(...last.length + text.length < TEXT_COLUMNS ? [`${last} ${text}`] : [last, text]);
  }
  return texts.map((text, i) => [i === 0 ? 'tasks' : '', text]);
}

function passLines({ passes = [] }: Heartbeat): [label: string, text: string][] {
  return passes.filter((pass) => pass.progress !== null)
    .map((pass) => ['pass', printable(progressText(pass))]);
}

function lines(s: ArchiveStatus): [label: string, text: string][] {
  const { totalBytes, freeBytes, high, low } = s.space;
  const { archived, uncopied, catalogue } = s;
  const agents = s.agents.flatMap((a): [string, string][] => [
    ['agent', printable(`${a.host} pid ${a.pid}: `) + (a.alive ? [counted(a.shares, 'share'),
      ...a.keeper ? ['keeper'] : [], ...a.stages ? [] : ['no staging'],
      counted(a.waiters, 'waiter')].join(', ') : `no heartbeat for ${ageText(s.at - a.at)}`)],
    ...a.alive ? [...taskLines(a, s.at), ...passLines(a)] : [],
  ]);
  const idle = s.lastOnce === null ? 'none is running'
    : `none is running; 'run --once' ended ${ageText(s.at - s.lastOnce.at)} ago`;
  const notes: [string, string][] = [];
  if (s.owner?.interim === true) {
    notes.push(['owner', "interim: nothing inherited is deleted until 'scoutfs archive takeover'"]);
  }
  if (s.keepHold !== null) notes.push(['keep', holdText(s.keepHold)]);
  return [
    ['archive', s.id],
    ...notes,
    ['data device', `${percent(1 - freeBytes / totalBytes)} of ${bytesText(totalBytes)} used; `
      + `release starts at ${percent(high)} and stops at ${percent(low)}`],
    ['archived', `${bytesText(archived.bytes)} in ${counted(archived.containers, 'container')}`],
    ['no copy yet', precisionText(uncopied) + amountText(uncopied)
      + (uncopied.files === 0 ? '' : `, oldest ${ageText(uncopied.oldestAgeMs)}`)],
    ['recovery', recoveryText(s.unrecoverableAgeMs, uncopied.complete)],
    ['staging', `${counted(s.waiters, 'waiter')} on this mount, ${counted(s.queued, 'request')}`],
    ['catalogue', catalogue.partMs === null ? 'not written yet'
      : `part ${catalogue.part ?? 0}, written ${ageText(s.at - catalogue.partMs)} ago${
        catalogue.baseMs === null ? '; its first scan is unfinished' : ''}`],
    ...s.targets.flatMap(targetLines),
    ...agents.length > 0 ? agents
      : [['agent', idle] as [string, string], ...s.lastOnce ? taskLines(s.lastOnce, s.at) : []],
  ];
}

function briefLines(s: ArchiveStatus): [label: string, text: string][] {
  const hosts = new Set(s.agents.filter(({ alive }) => alive).map(({ host }) => printable(host)));
  const labels = [...BRIEF_LABELS, ...s.waiters + s.queued > 0 ? ['staging'] : [],
    ...s.catalogue.baseMs === null ? ['catalogue'] : [], ...hosts.size === 0 ? ['agent'] : []];

  const brief = lines(s).filter(([label]) => labels.includes(label));
  if (hosts.size > 0) brief.push(['agent', `running on ${[...hosts].sort().join(', ')}`]);
  return brief;
}

export const statusCommand = archiveCommand({
  name: 'status',
  args: [],
  description: 'Show data without a copy, bad copies, waiters, targets and agents',
  options: [{ long: 'all',
    description: `Name every file with a problem, not only ${EXAMPLES_MAX}, and inspect all `
      + 'containers and a large backlog in place of a sample' },
  { short: 'v', long: 'verbose',
    description: 'On a terminal, show the catalogue, keys and tasks too' }],
  printsAdvice: true,
  examples: [
    ['See whether everything is archived', 'scoutfs archive status -p /mnt/archive'],
  ],
  run: (args, io) => withArchive(args, io, async (ctx, volume) => {
    let inodes = 0;
    // Only committed changes can be seen.
    await ctx.volume.sync();
    const status = await withProgress(io, (progress) => { progress.count('changes', inodes); },
      () => new StatusReader(ctx).read({ probe: true, onProgress: (n) => { inodes = n; },
        isThorough: args.flag('all'), examplesMax: args.flag('all') ? Infinity : EXAMPLES_MAX }));
    const problems = problemsOf(status);
    const outdatedKit = await outdatedKitText(ctx, volume.root.path);
    if (outdatedKit !== null) problems.push(outdatedKit);

    const isTerminal = process.stdout.isTTY;
    if (isTerminal) {
      const facts = { status, problems, isKitOutdated: outdatedKit !== null,
        isFeedStalled: await hasStalledFeed(volume.root.path) };
      for (const line of [...verdictLines(facts, io), '']) io.out(line);
    }

    const rows = isTerminal && !args.flag('verbose') ? briefLines(status) : lines(status);
    const unreleasable = await countUnreleasable(ctx);
    for (const text of ctx.policy.targets.length > 0 ? unreleasableTexts(unreleasable) : []) {
      rows.push(['stays online', unreleasable.estimated ? `about ${text}` : text]);
    }
    if (ctx.policy.quotas === true) rows.push(['quotas', "on; see 'scoutfs quota report'"]);
    for (const [label, text] of rows) io.out(`${label.padEnd(LABEL_WIDTH)} ${text}`);
    for (const problem of isTerminal ? [] : problems) {
      io.out(`${'problem'.padEnd(LABEL_WIDTH)} ${problem}`);
    }

    const keys = ['failed', 'conflicts', 'uncatalogued', 'noData'] as const;
    const lists = keys.map((key): [string, object] =>
      [key, { ...status[key],
        examples: status[key].examples.map((f) => ({ ...f, ...bytesJson('path', f.path) })) }]);
    io.result(snakeCase({ ...status, ...Object.fromEntries(lists), unreleasable, problems },
      ['targetErrors']) as object);
    return exitStatusOf(status);
  }, { log: silentLog, mode: 'probe' }),
});
