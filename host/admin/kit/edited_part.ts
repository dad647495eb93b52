/**
 * Uses the encoded copy of a recovery kit to find damaged white space in a kit that was edited.
 *
 * Invariant: white space is changed only where the edited text would otherwise be invalid, because
 * an edit can consist of white space alone.
 */
import { compact } from './compact_text.js';
import { DATA_LINE } from './readable_part.js';

/** Limits the work on a text that is no kit at all. */
const WRAPPED_LINES_MAX = 100;

const indentationOf = (line: string): string => /^\|\s*/.exec(line)?.[0] ?? '';

/**
 * Joins each wrapped line that is otherwise unchanged. All lines keep their numbers.
 * @param original the significant lines of the encoded copy
 */
export function withoutWrapping(edited: readonly string[], original: readonly string[]): string[] {
  const keyOf = (line: string): string => `${indentationOf(line).length} ${compact(line)}`;
  const originals = new Map(original.map((line) => [keyOf(line), line]));
  const lines = edited.map((line) => line.trim());

  for (const [i, line] of lines.entries()) {
    if (!DATA_LINE.test(line)) continue;

    let joined = line;
    for (const [n, next] of lines.slice(i + 1, i + WRAPPED_LINES_MAX).entries()) {
      if (DATA_LINE.test(next)) break;
      if (next === '') continue;

      joined += next;
      const whole = originals.get(keyOf(joined));
      if (whole === undefined) continue;

      lines[i] = whole;
      lines.fill('', i + 1, i + n + 2);
    }
  }
  return lines;
}

/** @returns the number of the first line that is an original one with other white space, or null */
export function firstRespacedLine(edited: readonly string[], original: readonly string[]):
number | null {
  // The line breaks are gone, or there are new ones within words.
  if (!edited.includes('[policy]')) return 1;

  const exact = new Set(original);
  const compacted = new Set(original.map(compact));
  const index = edited.findIndex((line) => !exact.has(line) && compacted.has(compact(line)));
  return index < 0 ? null : index + 1;
}
