/**
 * `scoutfs doctor`: checks a host, a mount or a volume, and reports problems with advice.
 *
 * It changes nothing, contacts no other host or archive target, and finishes within seconds even
 * if a device or daemon hangs. The checks are in doctor/. The exit status follows the convention of
 * monitoring plugins: 0 healthy, 1 warnings, 2 findings of level `trouble`, 3 the checks could not
 * run. --json prints { "worst", "findings": [{ "check", "level", "subject", "text", "advice" }] }.
 * Fields may be added, but not removed or changed.
 */
import type { CheckedFinding } from '../../admin/doctor/examine.js';
import { examine } from '../../admin/doctor/examine.js';
import { findingLines } from '../../admin/doctor/lines.js';
import { isInMount } from '../../env/fuse/mount.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { UsageError } from '../command.js';
import type { Target } from '../../admin/doctor/facts.js';
import { gather } from '../../admin/doctor/facts.js';
import type { Level } from '../../admin/doctor/finding.js';
import { LEVELS, worstOf } from '../../admin/doctor/finding.js';

const STATUS: Readonly<Record<Level, number>> = { ok: 0, note: 0, warning: 1, trouble: 2 };
const CANNOT_RUN_STATUS = 3;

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
  examples: [
    ['Look for problems, and get advice', 'scoutfs doctor /mnt/archive'],
  ],
  run,
};
