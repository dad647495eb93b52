/**
 * Findings as text, for the terminal and the support bundle.
 */
import { printable, wrapped } from '../../util/text.js';
import type { ToolIo } from '../io.js';
import type { ShownFinding } from './examine.js';

const COLORS = { ok: 'green', note: 'blue', warning: 'yellow', trouble: 'red' } as const;
const LEVEL_WIDTH = 9;
const NAME_WIDTH = 18;
const ARROW = '-> ';
/** Minimum text width. On narrower terminals the terminal wraps the lines. */
const TEXT_WIDTH_MIN = 40;

/** A command, up to the end of its clause. */
const COMMAND =
  /\b(scoutfs|systemctl|sysctl|blockdev|echo|kill) .*?(?=[;,] | (and|for|lists|on|shows|to) |$)/g;

/** A command stays on one line, so that it can be pasted. */
function adviceLines(advice: string, width: number): string[] {
  const joined = printable(advice).replace(COMMAND, (command) => command.replaceAll(' ', '\0'));
  return wrapped(joined, width).map((line) => line.replaceAll('\0', ' '));
}

/** @param columns terminal width */
export function findingLines(f: ShownFinding, io: Pick<ToolIo, 'style'>, columns = Infinity):
string[] {
  const level = io.style(COLORS[f.level], f.level) + ' '.repeat(LEVEL_WIDTH - f.level.length);
  const subject = f.subject === '' ? '' : `${f.subject}: `;
  const margin = ' '.repeat(LEVEL_WIDTH + NAME_WIDTH);
  const width = Math.max(TEXT_WIDTH_MIN, columns - margin.length);
  const [first = '', ...more] = wrapped(printable(subject + f.text), width);
  if (f.explains !== undefined) {
    more.push(...wrapped(`(also explains the findings of: ${f.explains.join(', ')})`, width));
  }
  if (f.caused_by !== undefined) more.push(`(a consequence of: ${f.caused_by.check})`);

  const advice = f.advice === '' ? [] : adviceLines(f.advice, width - ARROW.length);
  return [
    `${level}${f.check.padEnd(NAME_WIDTH)}${first}`, ...more.map((line) => margin + line),
    ...advice.map((line, i) => margin + (i === 0 ? ARROW : ' '.repeat(ARROW.length)) + line),
  ];
}
