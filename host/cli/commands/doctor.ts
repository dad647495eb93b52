/**
 * `scoutfs doctor`: checks a host, a mount or a volume, and reports problems with advice.
 *
 * It changes nothing, contacts no other host or archive target, and finishes within seconds even
 * if a device or daemon hangs. The checks are in doctor/. The exit status follows the convention of
 * monitoring plugins: 0 healthy, 1 warnings, 2 findings of level `trouble`, 3 the checks could not
 * run. --json prints { "worst", "findings": [{ "check", "level", "subject", "text", "advice" }] }.
 * Fields may be added, but not removed or changed.
 */
import { printable, wrapped } from '../../util/text.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { UsageError } from '../command.js';
import { ARCHIVE_CHECKS } from '../../admin/doctor/archive_checks.js';
import { CLUSTER_CHECKS } from '../../admin/doctor/cluster_checks.js';
import { DEVICE_CHECKS } from '../../admin/doctor/device_checks.js';
import type { Target } from '../../admin/doctor/facts.js';
import { gather, isInMount } from '../../admin/doctor/facts.js';
import type { Facts, Finding, Level } from '../../admin/doctor/finding.js';
import { LEVELS, worstOf } from '../../admin/doctor/finding.js';
import { FILE_LOCK_CHECK } from '../../admin/doctor/file_lock_checks.js';
import { HOST_CHECKS } from '../../admin/doctor/host_checks.js';
import { VOLUME_CHECKS } from '../../admin/doctor/volume_checks.js';
import { HOLD_CHECK } from '../../admin/hold_view.js';

const CHECKS = [
  ...HOST_CHECKS, ...DEVICE_CHECKS, ...CLUSTER_CHECKS, FILE_LOCK_CHECK, ...VOLUME_CHECKS,
  HOLD_CHECK, ...ARCHIVE_CHECKS,
];
const STATUS: Readonly<Record<Level, number>> = { ok: 0, note: 0, warning: 1, trouble: 2 };
const CANNOT_RUN_STATUS = 3;
const COLORS = { ok: 'green', note: 'blue', warning: 'yellow', trouble: 'red' } as const;
const LEVEL_WIDTH = 9;
const NAME_WIDTH = 18;
const ARROW = '-> ';
/** Minimum text width. On narrower terminals the terminal wraps the lines. */
const TEXT_WIDTH_MIN = 40;

export interface CheckedFinding extends Finding {
  check: string;
}

/** Runs all checks in order. A check without findings reports its `ok` text. */
export function examine(f: Facts): CheckedFinding[] {
  return CHECKS.flatMap(({ name, okText, find }) => {
    const found = find(f);
    const text = found.length === 0 ? okText(f) : '';
    return found.length > 0 ? found.map((one) => ({ check: name, ...one }))
      : text === '' ? [] : [{ check: name, level: 'ok' as const, subject: '', text, advice: '' }];
  });
}

/** @param columns terminal width */
export function findingLines(f: CheckedFinding, io: Pick<CommandIo, 'style'>, columns = Infinity):
string[] {
  const level = io.style(COLORS[f.level], f.level) + ' '.repeat(LEVEL_WIDTH - f.level.length);
  const subject = f.subject === '' ? '' : `${f.subject}: `;
  const margin = ' '.repeat(LEVEL_WIDTH + NAME_WIDTH);
  const width = Math.max(TEXT_WIDTH_MIN, columns - margin.length);
  const [first = '', ...more] = wrapped(printable(subject + f.text), width);
  const advice = f.advice === '' ? [] : wrapped(printable(f.advice), width - ARROW.length);
  return [
    `${level}${f.check.padEnd(NAME_WIDTH)}${first}`, ...more.map((line) => margin + line),
    ...advice.map((line, i) => margin + (i === 0 ? ARROW : ' '.repeat(ARROW.length)) + line),
  ];
}

function summary(findings: readonly CheckedFinding[]): string {
  const count = (level: Level): string[] => {
    const nr = findings.filter((f) => f.level === level).length;
    const noun = level === 'trouble' ? 'problem' : level;
    return nr === 0 ? [] : [`${nr} ${noun}${nr === 1 ? '' : 's'}`];
  };
  const bad = [...count('trouble'), ...count('warning')];
  return bad.length === 0 ? 'No problems found.' : `${bad.join(', ')}.`;
}

/** Interprets the arguments as a directory in a mount, or as devices. */
function targetOf(words: readonly string[]): Target {
  const [first] = words;
  if (first === undefined) return {};
  if (words.length > 2) throw new UsageError('too many arguments: give DIR or two devices');
  return words.length === 1 && isInMount(first) ? { dir: first } : { devices: words };
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const facts = await gather(io.env, targetOf(args.rest()), true);
  const findings = examine(facts);
  const columns = io.columns === 0 ? Infinity : io.columns;
  const least = args.flag('quiet') ? LEVELS.indexOf('warning') : 0;
  for (const f of findings.filter(({ level }) => LEVELS.indexOf(level) >= least)) {
    for (const line of findingLines(f, io, columns)) io.out(line);
  }
  if (!args.flag('quiet')) {
    io.out('');
    if (!facts.isRoot) io.out('Run as root to check all devices, logs and processes.');
    io.out(summary(findings));
  }
  const worst = worstOf(findings);
  io.result({ worst, complete: facts.isRoot, findings });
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
  ],
  json: true,
  usageStatus: CANNOT_RUN_STATUS,
  failureStatus: CANNOT_RUN_STATUS,
  run,
};
