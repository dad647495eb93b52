/**
 * Text for people: safe names, numbers with their units, wrapped lines and tables.
 */

const CONTROLS = /[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]/g;

/** Replaces control characters, so that untrusted names cannot manipulate a terminal. */
export function printable(text: string): string {
  return text.replace(CONTROLS, '?');
}

/** One word of a suggested command. Control characters use `$'...'` quoting of POSIX.1-2024. */
export function shellWord(word: string): string {
  if (/^[\w/.,:=@%+-]+$/.test(word)) return word;
  if (printable(word) === word) return `'${word.replaceAll("'", "'\\''")}'`;
  return `$'${word.replace(/['\\]/g, '\\$&').replace(CONTROLS, (control) =>
    [...new TextEncoder().encode(control)]
      .map((byte) => `\\${byte.toString(8).padStart(3, '0')}`).join(''))}'`;
}

/** A rid or fsid as files and messages show it. */
export function hex16(id: bigint): string {
  return BigInt.asUintN(64, id).toString(16).padStart(16, '0');
}

const IEC_UNITS = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB', 'EiB'];

/** `512 B`, `1.5 GiB` */
export function bytesText(bytes: number): string {
  const power = Math.min(IEC_UNITS.length - 1, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  return `${(bytes / 1024 ** power).toFixed(power === 0 ? 0 : 1)} ${IEC_UNITS[power] ?? ''}`;
}

/** `1 file`, `2 files` */
export function counted(count: number, one: string, many = `${one}s`): string {
  return `${count} ${count === 1 ? one : many}`;
}

/** `45 s`, `12 min`, `3.5 h`, `2.0 d` */
export function ageText(ms: number): string {
  const sec = Math.max(0, Math.round(ms / 1000));
  if (sec < 120) return `${sec} s`;
  if (sec < 7200) return `${Math.round(sec / 60)} min`;
  return sec < 172_800 ? `${(sec / 3600).toFixed(1)} h` : `${(sec / 86_400).toFixed(1)} d`;
}

/** Rows as lines of left-aligned columns. */
export function tableLines(rows: readonly (readonly string[])[]): string[] {
  const widths = (rows[0] ?? []).map((_, i) =>
    rows.reduce((width, row) => Math.max(width, row[i]?.length ?? 0), 0));
  return rows.map((row) => row.map((cell, i) => cell.padEnd(widths[i] ?? 0)).join('  ').trimEnd());
}

/** Wraps text at word boundaries. A word longer than `width` gets its own line. */
export function wrapped(text: string, width: number): string[] {
  const lines: string[] = [];
  for (const word of text.split(' ')) {
    const last = lines.at(-1);
    if (last !== undefined && last.length + 1 + word.length <= width) {
      lines[lines.length - 1] = `${last} ${word}`;
    } else {
      lines.push(word);
    }
  }
  return lines;
}

/** 64-bit numbers become decimal strings, because most JSON parsers lose precision above 2^53. */
export function toJson(value: object): string {
  return JSON.stringify(value, (_, x: unknown) => typeof x === 'bigint' ? x.toString() : x);
}
