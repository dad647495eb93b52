/** What benchmarks print: tables on standard output, progress and errors on standard error. */

/** Formats a table: the first column left-aligned, the others right-aligned. */
export function columns(rows: readonly (readonly string[])[]): string {
  const widths = rows[0]?.map((_, i) => Math.max(...rows.map((r) => r[i]?.length ?? 0))) ?? [];
  return rows.map((r) => r.map((c, i) =>
    (i === 0 ? c.padEnd(widths[i] ?? 0) : c.padStart(widths[i] ?? 0))).join('  ')).join('\n');
}

export function log(line: string): void {
  process.stderr.write(`${line}\n`);
}

/** Prints an error, and makes the exit status 1. */
export function fail(error: unknown): void {
  log(`bench: ${error instanceof Error ? error.message : String(error)}`);
  process.exitCode = 1;
}
