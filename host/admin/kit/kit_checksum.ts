/**
 * Verifies the readable text of a recovery kit against its last line, `sha256: HEX`.
 *
 * Invariants
 *   - the checksum ignores what editors and password managers change, such as line ends
 *   - wrapped lines and typographic characters are repaired only if the checksum then matches
 *   - no error quotes a line, because it could be a secret
 */
import { hash } from 'node:crypto';
import { parseIdentities } from '../../archiver.js';
import { errnoError } from '../../observe/errors.js';

export const FORMAT = 1;
export const TITLE = /^[>\t\f \u00a0]*scoutfs recovery kit (\d{1,9})[^\S\n]*$/m;
const LINE_START = new RegExp(String.raw`^(?:[|#]|\[(?:policy|spare)\]|`
  + String.raw`\[(?:identity|keys|ca|tape)(?: |$)|`
  + String.raw`(?:archive|mount_options): \w|(?:created|revision): \d)`);
export const IDENTITY = /AGE-SECRET-KEY-1\w+/gi;
export const EDITED = 'edited';

export const isSignificant = (line: string): boolean => line !== '' && !line.startsWith('#');

export function checksumOf(lines: readonly string[]): string {
  return hash('sha256', lines.filter(isSignificant).map((line) => `${line}\n`).join(''));
}

/** Empty for an invalid identity, or one of another type than X25519. */
export function recipientOf(line: string): string {
  try {
    return parseIdentities(line, '')[0]?.recipient ?? '';
  } catch {
    return '';
  }
}

/** Joins wrapped lines. The others keep their numbers. */
function unwrapped(lines: readonly string[], separator: string): string[] {
  const joined = lines.map((): string[] => []);
  let last = 0;
  for (const [i, line] of lines.entries()) {
    if (LINE_START.test(line.trimStart()) || TITLE.test(line)) last = i;
    if (line !== '') joined[last]?.push(line);
  }
  return joined.map((parts) => parts.join(separator).trim());
}

/** What the lines may have been before a mail program, printer or word processor changed them. */
function* possibleOriginals(lines: readonly string[]): Generator<string[]> {
  const ascii = lines.map((line) => line.replace(/\p{Zs}/gu, ' ').replace(/\p{Cf}/gu, '')
    .replace(/[\u201c-\u201e]/g, '"').replace(/[\u2018-\u201a]/g, "'"));
  for (const each of [lines, ascii]) {
    const trimmed = each.map((line) => line.trim());
    yield trimmed;
    yield unwrapped(trimmed, ' ');
    yield unwrapped(each, '');
  }
}

function mismatchText(lines: readonly string[]): string {
  const typo = lines.findIndex((line) => line.match(IDENTITY)?.some((k) => recipientOf(k) === ''));
  return `the recovery kit does not match its checksum: ${typo < 0
    ? 'a character, a line break or the indentation has changed'
    : `the key in line ${typo + 1} is mistyped or wrapped`}; correct it or use another copy, or `
    + `if you have edited it, replace its last line with "sha256: ${EDITED}"`;
}

/** @throws if the lines have the title of another format, or several titles */
export function checkTitles(lines: readonly string[], shown: string): void {
  const formats = lines.flatMap((line) => TITLE.exec(line)?.[1] ?? []).map(Number);
  const [format = FORMAT] = formats;

  if (format !== FORMAT) {
    throw errnoError('EINVAL',
      `${shown}: recovery kit format ${format} is not supported; use a newer release`);
  }
  if (formats.length > 1) {
    throw errnoError('EINVAL',
      `${shown}: it has several recovery kits; put each into a file of its own`);
  }
}

/** @returns the lines before the checksum; those up to the title are empty */
export function verifiedLines(lines: readonly string[], shown: string): string[] {
  const refuse = (why: string): Error => errnoError('EINVAL', `${shown}: ${why}`);
  const start = lines.findIndex((line) => TITLE.test(line));
  if (start < 0) throw refuse('not a recovery kit, or its first line is missing; use another file');
  const end = lines.findIndex((line, i) => i > start && line.trim().startsWith('sha256:'));
  if (end < 0) {
    throw refuse('the recovery kit is truncated: it has no sha256 line; use another copy');
  }
  // This line can be wrapped too.
  const last = lines.slice(end).join('').replace(/\s/g, '').toLowerCase();
  for (const original of possibleOriginals(lines.slice(0, end))) {
    const accepted = [EDITED, checksumOf(original.slice(start))];
    if (accepted.some((sum) => last.startsWith(`sha256:${sum}`))) {
      return original.fill('', 0, start + 1);
    }
  }
  throw refuse(mismatchText(lines));
}
