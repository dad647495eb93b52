/**
 * `scoutfs doctor`: says of a host, a mount or a volume what is right, what will hurt, and what
 * to do.
 *
 * It changes nothing, holds no lock, sends nothing to other hosts, and ends within seconds
 * whatever hangs. The checks are in doctor/, one table of functions. Exit status as monitoring
 * programs expect it: 0 all is well, 1 there are warnings, 2 there are troubles, 3 it could not
 * look. With --json: { "worst", "findings": [{ "check", "level", "subject", "text", "advice" }] };
 * fields may be added, none is taken away or changed.
 */
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { UsageError } from '../command.js';
import { CLUSTER_CHECKS } from '../doctor/cluster_checks.js';
import { DEVICE_CHECKS } from '../doctor/device_checks.js';
import type { Target } from '../doctor/facts.js';
import { gather, isInMount } from '../doctor/facts.js';
import type { Facts, Finding, Level } from '../doctor/finding.js';
import { LEVELS, worstOf } from '../doctor/finding.js';
import { HOST_CHECKS } from '../doctor/host_checks.js';
import { VOLUME_CHECKS } from '../doctor/volume_checks.js';
import { printable } from '../progress.js';

const CHECKS = [...HOST_CHECKS, ...DEVICE_CHECKS, ...CLUSTER_CHECKS, ...VOLUME_CHECKS];
const STATUS: Readonly<Record<Level, number>> = { ok: 0, note: 0, warning: 1, trouble: 2 };
const NOT_LOOKED_STATUS = 3;
const COLORS = { ok: 'green', note: 'blue', warning: 'yellow', trouble: 'red' } as const;
const LEVEL_WIDTH = 9;
const NAME_WIDTH = 18;
const ARROW = '-> ';
/** Narrower, and the terminal breaks lines as it likes. */
const TEXT_LEAST = 40;

export interface CheckedFinding extends Finding {
  check: string;
}

/** What all checks say, in their order; those that find nothing say what is right. */
export function examine(f: Facts): CheckedFinding[] {
  return CHECKS.flatMap(({ name, well, find }) => {
    const found = find(f);
    const text = found.length === 0 ? well(f) : '';
    return found.length > 0 ? found.map((one) => ({ check: name, ...one }))
      : text === '' ? [] : [{ check: name, level: 'ok' as const, subject: '', text, advice: '' }];
  });
}

/** Lines of words that fit; a longer word has one of its own. */
function wrapped(text: string, width: number): string[] {
  const lines: string[] = [];
  for (const word of text.split(' ')) {
    const last = lines.at(-1);
    if (last !== undefined && last.length + 1 + word.length <= width) {
      lines[lines.length - 1] = `${last} ${word}`;
    } else {
      lines.push(word);
    }
  }
  return lines;
}

/** @param columns of the terminal */
export function findingLines(f: CheckedFinding, io: Pick<CommandIo, 'style'>, columns = Infinity):
string[] {
  const level = io.style(COLORS[f.level], f.level) + ' '.repeat(LEVEL_WIDTH - f.level.length);
  const subject = f.subject === '' ? '' : `${f.subject}: `;
  const margin = ' '.repeat(LEVEL_WIDTH + NAME_WIDTH);
  const width = Math.max(TEXT_LEAST, columns - margin.length);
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
    return nr === 0 ? [] : [`${nr} ${level}${nr === 1 ? '' : 's'}`];
  };
  const bad = [...count('trouble'), ...count('warning')];
  return bad.length === 0 ? 'All is well.' : `${bad.join(', ')}.`;
}

/** What was named: a folder of a mount, or devices. */
function targetOf(words: readonly string[]): Target {
  const [first] = words;
  if (first === undefined) return {};
  if (words.length > 2) throw new UsageError('too many arguments: a mount point, or two devices');
  return words.length === 1 && isInMount(first) ? { dir: first } : { devices: words };
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const facts = await gather(io.env, targetOf(args.rest()));
  const findings = examine(facts);
  const columns = io.columns === 0 ? Infinity : io.columns;
  const least = args.flag('quiet') ? LEVELS.indexOf('warning') : 0;
  for (const f of findings.filter(({ level }) => LEVELS.indexOf(level) >= least)) {
    for (const line of findingLines(f, io, columns)) io.out(line);
  }
  if (!args.flag('quiet')) {
    io.out('');
    if (!facts.isRoot) io.out('Devices, logs and processes of others are seen by root only.');
    io.out(summary(findings));
  }
  const worst = worstOf(findings);
  io.result({ worst, complete: facts.isRoot, findings });
  return STATUS[worst];
}

export const doctorCommand: CommandSpec = {
  name: 'doctor',
  group: 'User space',
  args: ['[DIR|DEVICE...]'],
  description: 'Say what is wrong, or will be, with this host, the mount at DIR, or a volume, ' +
    'and what to do; exit status 0, 1 for warnings, 2 for troubles, 3 when it cannot look',
  options: [
    { short: 'q', long: 'quiet', description: 'Only warnings and troubles' },
  ],
  json: true,
  usageStatus: NOT_LOOKED_STATUS,
  failureStatus: NOT_LOOKED_STATUS,
  run,
};
