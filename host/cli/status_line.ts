/**
 * The last line of a terminal, which is redrawn in place while other output scrolls above it.
 *
 * Some commands rarely return to the event loop, so timers would not fire, and a signal handler
 * would delay Ctrl-C. The line therefore changes no terminal mode that needs to be restored.
 *
 * Invariant: the line never wraps, because only one row can be erased.
 */
import { printable } from '../util/text.js';

const ERASE = '\r\x1b[K';
const DEFAULT_COLUMNS = 80;
const NEWLINE = 0x0a;

export interface Terminal {
  isTTY: boolean;
  columns: number;
  write(text: string): unknown;
}

let shown: { terminal: Terminal; text: string } | null = null;
/** Other output has not finished its line, and drawing would erase it. */
let isMidLine = false;

export function usableColumns(terminal: Terminal): number {
  return (terminal.columns || DEFAULT_COLUMNS) - 1;
}

/** Characters from U+1100 on can be two columns wide. */
function truncated(text: string, columns: number): string {
  let result = '';
  for (const character of text) {
    columns -= character < '\u1100' ? 1 : 2;
    if (columns < 0) break;
    result += character;
  }
  return result;
}

export function showStatusLine(terminal: Terminal, text: string): void {
  if (isMidLine || text === shown?.text) return;
  shown = { terminal, text };
  terminal.write(ERASE + truncated(printable(text), usableColumns(terminal)));
}

export function clearStatusLine(): void {
  shown?.terminal.write(ERASE);
  shown = null;
}

/** Writes to standard output or standard error without mixing the text into the status line. */
export function writeAboveStatusLine<T extends string | Uint8Array>(
  stream: { isTTY: boolean; write(text: T): unknown }, text: T): void {
  if (!stream.isTTY || text.length === 0) {
    stream.write(text);
    return;
  }
  const before = shown;
  clearStatusLine();
  stream.write(text);
  isMidLine = text.at(-1) !== '\n' && text.at(-1) !== NEWLINE;
  if (before !== null) showStatusLine(before.terminal, before.text);
}
