/**
 * The grammar of `scoutfs.` names: tags, and the numbers in names and values.
 *
 * Directly after the prefix a name may carry the words `hide.`, `indx.`, `srch.` and `totl.`, in
 * any order, each once; the rest is free text. A name shorter than 14 bytes has no tags and is an
 * ordinary one. `totl` names end in three numbers (the total they contribute to), `indx` names in
 * two (major and minor).
 *
 * Names are bytes, bounded by their length: nothing past the end is read. Source: xattr.md 2;
 * vectors fs-vectors.json xattr_tags, totl_key_parse, totl_value_parse, indx_key_parse.
 */
import { XATTR_INDX_ZONE, XATTR_MAX_TOTL_U64, XATTR_TOTL_ZONE } from '../core/constants.js';
import type { WideKey } from '../core/items.js';
import { TWO32, U64_MAX } from '../util/bytes.js';

const PREFIX = Buffer.from('scoutfs.');
const TAG_BYTES = 5;
/** Shorter names have no tags: the prefix, a tag and one byte. */
const TAGGED_MIN_BYTES = 14;
const DOT = 0x2e;
const ZERO = 0x30;
const INDX_MAJOR_MAX = 255n;

export interface XattrTags {
  hide: boolean;
  indx: boolean;
  srch: boolean;
  totl: boolean;
}

type Tag = keyof XattrTags;
const WORDS = (['hide', 'indx', 'srch', 'totl'] as const)
  .map((tag) => ({ tag, word: Buffer.from(`${tag}.`) }));

export function startsWith(name: Uint8Array, at: number, word: Uint8Array): boolean {
  if (at + word.length > name.length) return false;
  for (let i = 0; i < word.length; i++) if (name[at + i] !== word[i]) return false;
  return true;
}

function tagAt(name: Uint8Array, at: number): Tag | null {
  for (const { tag, word } of WORDS) if (startsWith(name, at, word)) return tag;
  return null;
}

/** @returns the name's tags, or null if the name is malformed (EINVAL) */
export function parseTags(name: Uint8Array): XattrTags | null {
  const tags: XattrTags = { hide: false, indx: false, srch: false, totl: false };
  if (name.length < TAGGED_MIN_BYTES || !startsWith(name, 0, PREFIX)) return tags;
  let found = false;
  for (let at = PREFIX.length; ; at += TAG_BYTES) {
    const tag = tagAt(name, at);
    if (tag === null) return found ? tags : null;
    if (tags[tag]) return null;
    tags[tag] = true;
    found = true;
  }
}

/** Whether any tag needs privilege or side items. */
export function isTagged(tags: XattrTags): boolean {
  return tags.hide || tags.indx || tags.srch || tags.totl;
}

/** A number of 1..23 bytes: 0x hexadecimal, leading 0 octal, else decimal. A NUL ends it. */
export function parseNumber(bytes: Uint8Array, from = 0, to = bytes.length): bigint | null {
  if (to <= from || to - from > XATTR_MAX_TOTL_U64) return null;
  let end = from;
  while (end < to && bytes[end] !== 0) end += 1;

  let base = bytes[from] === ZERO ? 8 : 10;
  let at = from;
  if (base === 8 && end - from > 2 && ((bytes[from + 1] ?? 0) | 0x20) === 0x78) {
    base = 16;
    at += 2;
  }
  if (at === end) return null;

  // Two halves of 32 bits, because each step with a bigint would allocate.
  let high = 0;
  let low = 0;
  for (; at < end; at++) {
    const d = digit(bytes[at] ?? 0);
    if (d >= base) return null;
    const sum = low * base + d;
    low = sum >>> 0;
    high = high * base + (sum - low) / TWO32;
  }
  if (high >= TWO32) return null;
  return high === 0 ? BigInt(low) : (BigInt(high) << 32n) | BigInt(low);
}

/** Value of a hexadecimal digit, 255 for any other byte. */
function digit(c: number): number {
  if (c >= ZERO && c <= ZERO + 9) return c - ZERO;
  const l = c | 0x20;
  return l >= 0x61 && l <= 0x66 ? l - 0x61 + 10 : 255;
}

/** The last `nr` dot-separated numbers of a name, in order, or null. */
function lastNumbers(name: Uint8Array, nr: number): bigint[] | null {
  const out: bigint[] = [];
  let end = name.length;
  while (out.length < nr) {
    const dot = name.lastIndexOf(DOT, end - 1);
    if (end < 1 || dot < 0) return null;
    const n = parseNumber(name, dot + 1, end);
    if (n === null) return null;
    out.unshift(n);
    end = dot;
  }
  return out;
}

/** Key of the total that a totl name contributes to, or null (EINVAL). */
export function totlKey(name: Uint8Array): WideKey | null {
  const [a, b, c] = lastNumbers(name, 3) ?? [];
  if (a === undefined || b === undefined || c === undefined) return null;
  return { zone: XATTR_TOTL_ZONE, first: a, type: 0, second: b, third: c, fourth: 0 };
}

/** Key of the index item of an indx name, for this inode and xattr id, or null (EINVAL). */
export function indxKey(name: Uint8Array, ino: bigint, id: bigint): WideKey | null {
  const [major, minor] = lastNumbers(name, 2) ?? [];
  if (major === undefined || minor === undefined || major > INDX_MAJOR_MAX) return null;
  return positionKey(major, minor, ino, id);
}

/** The key of a position in the index: its fields overlap those of keys. */
export function positionKey(major: bigint, minor: bigint, ino: bigint, id: bigint): WideKey {
  return {
    zone: XATTR_INDX_ZONE,
    first: (major << 56n) | (minor >> 8n),
    type: 0,
    second: ((minor << 56n) | (ino >> 8n)) & U64_MAX,
    third: ((ino << 56n) | (id >> 8n)) & U64_MAX,
    fourth: Number(id & 0xffn),
  };
}
