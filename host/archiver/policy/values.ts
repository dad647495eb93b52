/**
 * Scalar values of a policy, in the spellings that people use.
 *
 * Each parser returns null for text that it does not understand. An ambiguous spelling is never
 * guessed: `keep: 6M` could be minutes or months, and `1,000` one or a thousand.
 */
import { parseTimeMs } from '../../util/duration.js';

const NUMBER = String.raw`\d+(?:[., _']\d+)*|\.\d+`;

/** Accepts a decimal point or comma, and thousands separators where they are unambiguous. */
function parseNumber(text: string): number | null {
  if (/^\d*\.\d+$|^\d+$/.test(text)) return Number(text);
  if (/^\d+,\d{1,2}$/.test(text)) return Number(text.replace(',', '.'));
  const isGrouped = /^\d{1,3}(?:(?:[ _']\d{3})+|(?:,\d{3}){2,})$/.test(text);
  return isGrouped ? Number(text.replace(/\D/g, '')) : null;
}

function quantity(text: string): { value: number; unit: string } | null {
  const [, digits = '', unit = ''] = new RegExp(`^(${NUMBER}) ?([a-z%]*)$`, 'i').exec(text) ?? [];
  const value = parseNumber(digits);
  return value === null ? null : { value, unit: unit.toLowerCase() };
}

/** As in the options of every scoutfs command, K, KB and KiB all mean 1024 bytes. */
export function parseBytes(text: string): number | null {
  const q = quantity(text);
  const unit = /^(?:([kmgtp])i?)?(?:b|bytes?)?$/.exec(q?.unit ?? '?');
  if (q === null || unit === null) return null;
  if (unit[1] === undefined && !/^[^.]+$/.test(text)) return null;
  const bytes = q.value * 1024 ** ' kmgtp'.indexOf(unit[1] ?? ' ');
  const whole = unit[1] === undefined ? bytes : Math.floor(bytes);
  return Number.isSafeInteger(whole) ? whole : null;
}

/** Bytes per second: a size, with or without `/s`. */
export function parseRate(text: string): number | null {
  return parseBytes(text.replace(/ ?(?:\/|per ) ?s(?:ec(?:ond)?)?$/i, ''));
}

/** Spelled-out and long units as multiples of those that `parseTimeMs` knows. */
const TIME_UNITS: readonly [names: RegExp, factor: number, unit: string][] = [
  [/^(?:ms|msecs?|milliseconds?)$/i, 1, 'ms'], [/^(?:s|secs?|seconds?)$/i, 1, 's'],
  [/^m$/, 1, 'm'], [/^(?:mins?|minutes?)$/i, 1, 'm'], [/^(?:h|hrs?|hours?)$/i, 1, 'h'],
  [/^(?:d|days?)$/i, 1, 'd'], [/^(?:w|wks?|weeks?)$/i, 7, 'd'], [/^(?:mo|months?)$/i, 30, 'd'],
  [/^(?:y|yrs?|years?)$/i, 365, 'd'],
];

/** Milliseconds. Only zero may lack a unit. */
export function parseDuration(text: string): number | null {
  if (text === '0') return 0;
  const plain = text.replace(new RegExp(`(${NUMBER}) ?([a-z]+)(?:,? (?=\\d))?`, 'gi'),
    (_, digits: string, name: string) => {
      const value = parseNumber(digits);
      const unit = TIME_UNITS.find(([names]) => names.test(name));
      return value === null || unit === undefined ? '?' : `${value * unit[1]}${unit[2]}`;
    });
  const ms = Math.round(parseTimeMs(plain) ?? NaN);
  return Number.isSafeInteger(ms) ? ms : null;
}

/** `85%`, `85` and `0.85` are the same fraction. A bare 1 is ambiguous. */
export function parseFraction(text: string): number | null {
  const q = quantity(text);
  if (q === null || !['', '%', 'percent'].includes(q.unit) || q.value > 100) return null;
  if (q.unit === '' && q.value <= 1) return q.value === 1 ? null : q.value;
  return Number((q.value / 100).toFixed(8));
}

function editDistance(a: string, b: string): number {
  let row = Array.from({ length: b.length + 1 }, (_, j) => j);
  for (let i = 0; i < a.length; i++) {
    const next = [i + 1];
    for (let j = 0; j < b.length; j++) {
      next.push(Math.min((row[j] ?? 0) + (a[i] === b[j] ? 0 : 1), (row[j + 1] ?? 0) + 1,
        (next[j] ?? 0) + 1));
    }
    row = next;
  }
  return row[b.length] ?? 0;
}

/** The candidate that is most similar to `word`. One that it contains or abbreviates wins. */
export function nearest(word: string, candidates: readonly string[]): string {
  const typed = word.slice(0, 64).toLowerCase();
  const distance = (candidate: string): number => {
    const valid = candidate.toLowerCase();
    const edits = editDistance(typed, valid) / Math.max(typed.length, valid.length);
    return typed.includes(valid) || valid.startsWith(typed) ? edits - 1 : edits;
  };
  return [...candidates].sort((a, b) => distance(a) - distance(b))[0] ?? '';
}
