/**
 * Normalizes text files as editors may save them: with a byte-order mark, in UTF-16 ("Unicode" in
 * Windows editors), or with CRLF line endings.
 */
import * as fs from 'node:fs';

const MARKS: readonly [bytes: readonly number[], encoding: string][] = [
  [[0xef, 0xbb, 0xbf], 'utf-8'], [[0xff, 0xfe], 'utf-16le'], [[0xfe, 0xff], 'utf-16be'],
];

/**
 * The text of a configuration file with LF line ends. Also recognises UTF-16 without a byte-order
 * mark, lone CR line ends and a final Ctrl-Z. Undecodable bytes become U+FFFD.
 */
export function decodeSavedText(bytes: Uint8Array): string {
  const isWide = bytes.length >= 2 && (bytes[0] === 0) !== (bytes[1] === 0);
  const unmarked = isWide ? `utf-16${bytes[0] === 0 ? 'be' : 'le'}` : 'utf-8';
  const mark = MARKS.find(([m]) => m.every((b, i) => bytes[i] === b));
  const text = new TextDecoder(mark?.[1] ?? unmarked).decode(bytes);
  return (text.endsWith('\x1a') ? text.slice(0, -1) : text).replace(/^\ufeff+/, '')
    .replace(/\r\r?\n|\r/g, '\n');
}

/** Whether a script cannot be run because of the way its first line was saved. */
export function isSpoiledScript(path: string): boolean {
  const fd = fs.openSync(path, 'r');
  try {
    const head = Buffer.alloc(256);
    const text = head.toString('latin1', 0, fs.readSync(fd, head, 0, head.length, 0));
    return /^(#![^\n]*\r\n|\xef\xbb\xbf#!|\xff\xfe#|\xfe\xff)/.test(text);
  } finally {
    fs.closeSync(fd);
  }
}
