/**
 * Paths that are not valid UTF-8, as strings.
 *
 * A Linux path is any sequence of bytes, but Node decodes invalid UTF-8 to U+FFFD, which names
 * another file. Here each such byte becomes a lone surrogate, U+DC80 to U+DCFF, as in Python's
 * `surrogateescape`. Those survive comparison and JSON. Valid UTF-8 decodes as usual.
 *
 * Invariant: `encodePath(decodePath(bytes))` equals `bytes`.
 */
import { isUtf8 } from 'node:buffer';
import * as fs from 'node:fs';

const ESCAPE_BASE = 0xdc00;
/** With the `u` flag it does not match the second half of a surrogate pair. */
const ESCAPED = /([\udc80-\udcff])/u;
const CHARACTER_BYTES = [1, 2, 3, 4];

export function decodePath(bytes: Buffer): string {
  if (isUtf8(bytes)) return bytes.toString();
  // A mount table can be large, so only the runs of non-ASCII bytes take the slow path.
  return bytes.toString('latin1')
    .replace(/[\x80-\xff]+/g, (run) => decodeByCharacter(Buffer.from(run, 'latin1')));
}

function decodeByCharacter(bytes: Buffer): string {
  let text = '';
  for (let at = 0; at < bytes.length;) {
    const lenBytes = CHARACTER_BYTES.find((n) => isUtf8(bytes.subarray(at, at + n)));
    text += lenBytes === undefined ? String.fromCharCode(ESCAPE_BASE + bytes.readUInt8(at))
      : bytes.toString('utf8', at, at + lenBytes);
    at += lenBytes ?? 1;
  }
  return text;
}

export function encodePath(path: string): Buffer {
  return Buffer.concat(path.split(ESCAPED).map((part, i) =>
    i % 2 === 0 ? Buffer.from(part) : Buffer.of(part.charCodeAt(0) - ESCAPE_BASE)));
}

/**
 * Backslashes, control characters and bytes that are not UTF-8 become `\xNN`. So does a quote that
 * would make a name look like a suggested command (util/suggestions.ts).
 */
export function escapePath(path: string): string {
  return path.replace(/[\\\p{Cc}\p{Cf}\p{Zl}\p{Zp}\p{Cs}]|'(?=scoutfs )/gu, (c) => {
    const bytes = /\p{Cs}/u.test(c) ? [c.charCodeAt(0) & 0xff] : [...Buffer.from(c)];
    return bytes.map((byte) => `\\x${byte.toString(16).padStart(2, '0')}`).join('');
  });
}

export const pathText = (path: Buffer): string => escapePath(decodePath(path));

/** With `./`, the opening quote does not begin a suggested command. */
export const quotedPath = (path: Buffer): string =>
  `'${pathText(path).replace(/^(?=scoutfs )/, './')}'`;

/** realpath(3). It does not stat the last component. @throws its errno */
export function realPath(path: string): string {
  return decodePath(fs.realpathSync.native(encodePath(path), 'buffer'));
}

/** The arguments of this program, without the loss that `process.argv` has. */
export function programArguments(): string[] {
  const words = process.argv.slice(2);
  if (!words.some((word) => word.includes('\ufffd'))) return words;
  try {
    const all = decodePath(fs.readFileSync('/proc/self/cmdline')).split('\0');
    return all.slice(-1 - words.length, -1);
  } catch {
    return words;
  }
}
