/**
 * The encoded copy in a recovery kit: the kit's text, compressed with gzip, in numbered lines.
 *
 *   # 03/21: 4A7X 09CE ... 55HW 1E08 77AC
 *     │  │   └ 24 bytes ──────┘ └ CRC-32 of the line's number, the count and the bytes
 *     │  └ the count of lines
 *     └ the line's number, with as many digits as the count
 *
 * The lines are comments, so they are no part of the text that they encode.
 *
 * Invariants
 *   - white space, case and the `#` carry no information
 *   - characters that look alike stand for the same digit
 *   - the copy is decoded only if it has all its lines, in order, with nothing between them
 *
 * Format: docs/reference/recovery-kit.md
 */
import { crc32, gunzipSync, gzipSync } from 'node:zlib';
import { errnoError } from '../../observe/errors.js';
import type { CompactText, Span } from './compact_text.js';

const HEX_DIGITS = '0123456789ABCDEF';
/** B, D and F would be mistaken for 8, 0 and E. */
const DIGITS = '0123456789ACEHWX';
const LOOK_ALIKES = 'OQDILZSGB';
const LOOK_ALIKE_DIGITS = '000112568';

const DATA_DIGITS = 48;
const CRC_DIGITS = 8;
const TEXT_BYTES_MAX = 16 << 20;

/** A line from its slash on. Its number is not delimited from the digits of the previous line. */
const LINE = new RegExp(
  `/(\\d{2,7}):(?=([${DIGITS}]{${DATA_DIGITS}})([${DIGITS}]{${CRC_DIGITS}}))`, 'g');

interface CopyLine extends Span {
  nr: number;
  count: number;
  data: string;
}

export interface EncodedCopy extends Span {
  text: string;
}

/** Like tr(1). */
function translate(text: string, from: string, to: string): string {
  return text.replace(new RegExp(`[${from}]`, 'g'), (char) => to.charAt(from.indexOf(char)));
}

const digitsOf = (hex: string): string => translate(hex.toUpperCase(), HEX_DIGITS, DIGITS);

const crcOf = (label: string, data: string): string =>
  digitsOf(crc32(`${label}:${data}`).toString(16).padStart(CRC_DIGITS, '0'));

function labelOf(nr: number, count: number): string {
  const total = String(count).padStart(2, '0');
  return `${String(nr).padStart(total.length, '0')}/${total}`;
}

export function encodeCopy(text: string): string[] {
  const digits = digitsOf(gzipSync(text, { level: 9 }).toString('hex'));
  const count = Math.ceil(digits.length / DATA_DIGITS);

  return Array.from({ length: count }, (_, i) => {
    const label = labelOf(i + 1, count);
    const data = digits.slice(i * DATA_DIGITS, (i + 1) * DATA_DIGITS).padEnd(DATA_DIGITS, '0');
    const groups = (data + crcOf(label, data)).replace(/.{4}/g, ' $&');
    return `# ${label}:${groups}`;
  });
}

/** The lines that match their CRC. */
function intactLines(chars: string): CopyLine[] {
  // Only ASCII letters, because the upper case of others can have another length.
  const upper = chars.replace(/[a-z]+/g, (letters) => letters.toUpperCase());
  const folded = translate(upper, LOOK_ALIKES, LOOK_ALIKE_DIGITS);

  const lines: CopyLine[] = [];
  for (const match of folded.matchAll(LINE)) {
    const [head, count = '', data = '', crc] = match;
    const start = match.index - count.length;
    const nr = folded.slice(start, match.index);
    if (crc !== crcOf(`${nr}/${count}`, data)) continue;

    const end = match.index + head.length + DATA_DIGITS + CRC_DIGITS;
    lines.push({ nr: Number(nr), count: Number(count), data, start, end });
  }
  return lines;
}

/** @param chars a text in its compact form */
export const hasEncodedCopy = (chars: string): boolean => intactLines(chars).length > 0;

interface Fault {
  position: number;
  /** The line of the copy. */
  nr: number;
  what: string;
}

const startOf = (chars: string, { start }: Span): number =>
  (chars[start - 1] === '#' ? start - 1 : start);

/** Why the intact line `lines[i]` is not the one that belongs there. */
function faultAt(chars: string, lines: readonly CopyLine[], i: number): Fault {
  const nr = i + 1;
  const found = lines[i];
  const previous = lines[i - 1];

  if (found !== undefined && found.nr < nr) {
    return { position: found.start, nr: found.nr, what: 'appears twice' };
  }

  const later = lines.find((line) => line.nr === nr);
  if (later !== undefined) return { position: later.start, nr, what: 'is out of order' };

  if (found === undefined) {
    return { position: previous?.end ?? 0, nr, what: 'is mistyped, or the kit is truncated' };
  }

  const what = 'is mistyped or missing';
  if (previous !== undefined) return { position: previous.end, nr, what };

  // Nothing marks the start of the copy, so the search goes back from its first intact line.
  return { position: startOf(chars, found) - 1, nr: found.nr - 1, what };
}

function firstFault(chars: string, lines: readonly CopyLine[], count: number): Fault | null {
  for (let i = 0; i < Math.max(count, lines.length); i++) {
    const line = lines[i];
    if (line?.nr !== i + 1) return faultAt(chars, lines, i);

    const position = lines[i - 1]?.end ?? line.start;
    const between = chars.slice(position, line.start);
    if (/[^#]/.test(between)) return { position, nr: line.nr, what: 'has extra text before it' };
  }
  return null;
}

/** @returns null if the text has no intact line of a copy @throws EINVAL with the line */
export function decodeCopy(kit: CompactText, shown: string): EncodedCopy | null {
  const lines = intactLines(kit.chars);
  const first = lines[0];
  const last = lines.at(-1);
  if (first === undefined || last === undefined) return null;

  const refuse = (position: number, why: string): Error =>
    errnoError('EINVAL', `${shown}:${kit.lineNrAt(position)}: ${why}; correct it, or delete all `
      + 'numbered lines to use only the readable part of the kit');

  const fault = firstFault(kit.chars, lines, first.count);
  if (fault !== null) {
    const label = labelOf(fault.nr, first.count);
    throw refuse(fault.position, `line ${label} of the encoded copy ${fault.what}`);
  }

  const hex = translate(lines.map(({ data }) => data).join(''), DIGITS, HEX_DIGITS);
  try {
    const bytes = gunzipSync(Buffer.from(hex, 'hex'), { maxOutputLength: TEXT_BYTES_MAX });
    return { text: bytes.toString(), start: startOf(kit.chars, first), end: last.end };
  } catch {
    throw refuse(first.start, 'the encoded copy has lines of different kits');
  }
}
