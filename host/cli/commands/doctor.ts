/**
 * `scoutfs doctor`: checks a host, a mount or a volume, and reports problems with advice.
 *
 * It changes nothing, contacts no other host or archive target, and finishes within seconds even
 * if a device or daemon hangs. The checks are in doctor/. The exit status follows the convention of
 * monitoring plugins: 0 healthy, 1 warnings, 2 findings of level `trouble`, 3 the checks could not
 * run. --json prints { "worst", "findings": [{ "check", "level", "subject", "text", "advice" }] }.
 * Fields may be added, but not removed or changed. Only a terminal gets the verdict first.
 *
 * With --notify it also keeps a state, and runs a program when the findings change (admin/watch/).
 */
import { resolve } from 'node:path';
import { isUnexplained } from '../../admin/doctor/causes.js';
import type { CheckedFinding } from '../../admin/doctor/examine.js';
import { shownFinding } from '../../admin/doctor/examine.js';
import type { Target } from '../../admin/doctor/facts.js';
import { gather } from '../../admin/doctor/facts.js';
import type { Facts, Level } from '../../admin/doctor/finding.js';
import { CANNOT_RUN_STATUS, needsAttention, worstOf } from '../../admin/doctor/finding.js';
import { findingLines } from '../../admin/doctor/lines.js';
import { NO_NOTIFY_ID } from '../../admin/doctor/setup_checks.js';
import type { Verdict } from '../../admin/doctor/verdict.js';
import { recoveryPoints, summaryText, verdictOf, volumeLines } from '../../admin/doctor/verdict.js';
import { watchHost } from '../../admin/watch/watch.js';
import { isInMount } from '../../env/fuse/mount.js';
import { counted } from '../../util/text.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { UsageError } from '../command.js';

const STATUS: Readonly<Record<Level, number>> = { ok: 0, note: 0, warning: 1, trouble: 2 };
const NOT_ROOT = 'Run as root to check all devices, logs and processes.';

/** Interprets the arguments as a directory in a mount, or as devices. */
function targetOf(words: readonly string[]): Target {
  const [first] = words;
  if (first === undefined) return {};
  if (words.length > 2) throw new UsageError('too many arguments: give DIR or two devices');
  return words.length === 1 && isInMount(first) ? { dir: first } : { devices: words };
}

type LineIo = Pick<CommandIo, 'style' | 'columns'>;

function linesOf(findings: readonly CheckedFinding[], io: LineIo): string[] {
  return findings.flatMap((f) => findingLines(f, io, io.columns === 0 ? Infinity : io.columns));
}

/** The lack of notifications is only a note, but nothing else would reveal it. */
const isProminent = (f: CheckedFinding): boolean => needsAttention(f) || f.id === NO_NOTIFY_ID;

export function terminalLines(facts: Facts, verdict: Verdict, isVerbose: boolean, io: LineIo):
string[] {
  const { findings, volumes } = verdict;
  const causes = findings.filter(isUnexplained);
  const rest = findings.filter((f) => !isProminent(f));
  const notes = rest.filter(({ level }) => level === 'note').length;
  const hint = `--verbose shows all checks${notes === 0 ? '' : ` and ${counted(notes, 'note')}`}.`;

  return [
    summaryText(causes, recoveryPoints(verdict)), ...facts.isRoot ? [] : [NOT_ROOT],
    ...linesOf((isVerbose ? findings : causes).filter(isProminent), io),
    ...volumes.flatMap((volume) => ['', ...volumeLines(volume, facts.nowSec)]),
    '', ...isVerbose ? linesOf(rest, io) : [hint],
  ];
}

function outputLines(facts: Facts, verdict: Verdict, args: Args, io: CommandIo): string[] {
  const causes = verdict.findings.filter(isUnexplained);
  if (args.flag('quiet')) return linesOf(causes.filter(needsAttention), io);
  // `io.columns` is 0 also on a serial console.
  if (process.stdout.isTTY) return terminalLines(facts, verdict, args.flag('verbose'), io);

  return [...linesOf(args.flag('verbose') ? verdict.findings : causes, io), '',
    ...facts.isRoot ? [] : [NOT_ROOT], summaryText(causes)];
}

async function notify(program: string, args: Args, io: CommandIo): Promise<number> {
  if (args.rest().length > 0) {
    throw new UsageError('--notify checks the whole host: omit DIR and DEVICE');
  }
  if (io.json || args.flag('verbose')) {
    throw new UsageError('--notify cannot be used with --json or --verbose');
  }

  return STATUS[worstOf(await watchHost(io, resolve(program), args.flag('quiet')))];
}

async function run(args: Args, io: CommandIo): Promise<number> {
  if (args.flag('quiet') && args.flag('verbose')) {
    throw new UsageError('--quiet and --verbose exclude each other');
  }
  const program = args.value('notify');
  if (program !== undefined) return notify(program, args, io);

  const facts = await gather(io.env, targetOf(args.rest()), true);
  const verdict = verdictOf(facts);
  for (const line of outputLines(facts, verdict, args, io)) io.out(line);

  const worst = worstOf(verdict.findings);
  const findings = verdict.findings.map(shownFinding);
  io.result({ worst, complete: facts.isRoot, ...verdict, findings });
  return STATUS[worst];
}

export const doctorCommand: CommandSpec = {
  name: 'doctor',
  group: 'Monitoring',
  args: ['[DIR|DEVICE...]'],
  description: 'Check this host, the mount at DIR, or a volume, and suggest fixes; exit status ' +
    '0 if healthy, 1 for warnings, 2 for problems (level trouble), 3 if the checks cannot run',
  options: [
    { short: 'q', long: 'quiet', description: 'Show only warnings and problems' },
    { short: 'v', long: 'verbose', description: 'Show all checks, notes and consequences too' },
    { long: 'notify', value: 'PROGRAM', description: 'If a warning or problem has appeared or ' +
      'ended since the last such run, run PROGRAM with the findings on standard input' },
  ],
  json: true,
  usageStatus: CANNOT_RUN_STATUS,
  failureStatus: CANNOT_RUN_STATUS,
  // A log on a full disk must not prevent the notification.
  logsTo: (args) => (args.flag('notify') ? ['out', 'err'] : []),
  examples: [
    ['Look for problems, and get advice', 'scoutfs doctor /mnt/archive'],
  ],
  run,
};
