/**
 * What the administrator's tools get from their caller. The command line provides it.
 */
import type { Env } from '../env/env.js';

export interface ToolIo {
  env: Env;
  /** Colours the text if standard output supports colour and the user has not disabled it. */
  style(color: 'red' | 'yellow' | 'green' | 'blue', text: string): string;
  /** A line on standard output; dropped with `--json`. */
  out(line: string): void;
  /** A line on standard error. */
  err(line: string): void;
}

/** For tools whose output is not only lines. */
export interface OutputIo extends ToolIo {
  /** Text on standard output without a newline added; dropped with `--json`. */
  write(text: string | Uint8Array): void;
}
