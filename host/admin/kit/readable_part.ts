/**
 * Compares the readable part of a recovery kit with the lines of its encoded copy.
 *
 * The comparison ignores white space, so it cannot see where a comment ends. A kit therefore has
 * its instructions before the first field, and that text is not compared. A later comment counts
 * only if it has a line of its own.
 *
 * Invariant: every other character, up to the end of the sha256 line, is compared.
 */
import type { CompactText } from './compact_text.js';
import { compact } from './compact_text.js';

/** The start of a line that has data. No line of the instructions looks so, even when wrapped. */
export const DATA_LINE =
  /^(?:\||\[(?:policy|spare|identity|keys|ca|tape)|(?:archive|created|revision|mount_options):)/;

/** @returns the number of the first line with data in the range, or null */
function firstDataLine(part: CompactText, fromNr: number, toNr: number): number | null {
  for (let nr = fromNr; nr <= toNr; nr++) {
    if (DATA_LINE.test(compact(part.lines[nr - 1] ?? ''))) return nr;
  }
  return null;
}

/** False if only the encoded copy was kept or typed. Text around it does not count. */
export function hasReadablePart(part: CompactText): boolean {
  return part.chars.includes('[policy]') || firstDataLine(part, 1, part.lines.length) !== null;
}

function matchingLength(found: string, expected: string): number {
  let length = 0;
  while (length < expected.length && found[length] === expected[length]) length++;
  return length;
}

function afterComments(part: CompactText, from: number): number {
  let position = from;
  while (part.chars[position] === '#') {
    const line = part.spanOf(part.lineNrAt(position));
    if (line.start !== position) break;

    position = line.end;
  }
  return position;
}

/**
 * @param from where the lines must start, possibly after comments
 * @returns the position of the first difference, or null
 */
function differenceFrom(part: CompactText, from: number, lines: readonly string[]): number | null {
  let position = from;

  for (const [i, line] of lines.entries()) {
    const start = afterComments(part, position);
    const following = lines[i + 1];
    const found = part.chars.slice(start, start + line.length);

    // The last line has the checksum, which can be typed in upper case.
    const length = matchingLength(following === undefined ? found.toLowerCase() : found, line);
    const end = start + length;
    if (length === line.length) {
      position = end;
      continue;
    }

    // The line has become a comment.
    const inComment = part.chars.slice(position, start).indexOf(line.slice(1));
    if (line.length > 1 && inComment >= 0) return position + inComment;

    // If a whole line starts at the difference, the error is at the end of the line before.
    const next = afterComments(part, end);
    const isAtWholeLine = part.chars.startsWith(line, next) ||
      (following !== undefined && part.chars.startsWith(following, next));
    return isAtWholeLine ? end - 1 : end;
  }
  return null;
}

/**
 * @param part the kit without its encoded copy
 * @param original the significant lines, from the title to the sha256 line
 * @returns the number of the first line that differs in more than white space, or null
 */
export function firstDifference(part: CompactText, original: readonly string[]): number | null {
  const [title = '', ...lines] = original.map(compact);
  const titleStart = Math.max(0, part.chars.indexOf(title));
  const titleNr = part.lineNrAt(titleStart);

  const start = part.chars.indexOf(lines[0] ?? '', titleStart);
  if (start < 0) {
    // The first field is wrong or missing, so its place is before the second.
    const second = part.chars.indexOf(lines[1] ?? '', titleStart);
    if (second >= 0) return part.lineNrAt(second - 1);

    return firstDataLine(part, titleNr, part.lines.length) ?? titleNr;
  }

  const startNr = part.lineNrAt(start);
  const added = firstDataLine(part, titleNr, startNr - 1);
  if (added !== null) return added;

  // The field was commented out, or its line begins with a typing error.
  const before = part.chars.slice(part.spanOf(startNr).start, start);
  if (before !== '' && !before.endsWith('.') && !before.endsWith(title)) return startNr;

  const difference = differenceFrom(part, start, lines);
  return difference === null ? null : part.lineNrAt(difference);
}
