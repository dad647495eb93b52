/**
 * The log interface: levels, and a prefix that identifies the mount.
 *
 * The prefix is the mount's identity `f.<6 hex>.r.<6 hex>`: the upper 24 bits of its fsid and rid,
 * as upstream names mounts. The level is shared by a log and all logs derived from it with
 * `withPrefix`, and can change at any time. `openLog` (env/open_log.ts) decides where lines are
 * written.
 *
 * Spec: cli.md 3.1 (identity).
 */

/** From the most to the least important. */
export const LOG_LEVELS = ['error', 'warn', 'info', 'debug', 'trace'] as const;
export type LogLevel = (typeof LOG_LEVELS)[number];

export interface Log {
  error(text: string): void;
  warn(text: string): void;
  info(text: string): void;
  debug(text: string): void;
  trace(text: string): void;
  /** Whether a level is enabled. Check this before building an expensive message. */
  enabled(level: LogLevel): boolean;
  /** The least important level that is written. */
  readonly level: LogLevel;
  setLevel(level: LogLevel): void;
  /** The same log with another prefix. */
  withPrefix(prefix: string): Log;
}

const SHORT_ID_SHIFT = 40n;
const SHORT_ID_DIGITS = 6;

function shortId(id: bigint): string {
  return (BigInt.asUintN(64, id) >> SHORT_ID_SHIFT).toString(16).padStart(SHORT_ID_DIGITS, '0');
}

/** `f.<6 hex>.r.<6 hex>`: a mount's name in logs and directory names. */
export function mountIdent(fsid: bigint, rid: bigint): string {
  return `f.${shortId(fsid)}.r.${shortId(rid)}`;
}

/** Whether a text names a level. */
export function isLogLevel(text: string): text is LogLevel {
  return (LOG_LEVELS as readonly string[]).includes(text);
}

/** A log that passes each enabled line and its prefix to `write`. */
export function makeLog(level: LogLevel,
  write: (level: LogLevel, text: string, prefix: string) => void, prefix = ''): Log {
  const threshold = { level };
  const enabled = (l: LogLevel): boolean =>
    LOG_LEVELS.indexOf(l) <= LOG_LEVELS.indexOf(threshold.level);
  const withPrefix = (p: string): Log => {
    const line = (l: LogLevel) => (text: string): void => {
      if (enabled(l)) write(l, text, p);
    };
    return {
      error: line('error'), warn: line('warn'), info: line('info'), debug: line('debug'),
      trace: line('trace'), enabled, withPrefix,
      get level() { return threshold.level; },
      setLevel(l) { threshold.level = l; },
    };
  };
  return withPrefix(prefix);
}

/** A log that drops everything. */
export const silentLog: Log = {
  error() {}, warn() {}, info() {}, debug() {}, trace() {},
  enabled: () => false,
  level: 'error',
  setLevel() {},
  withPrefix: () => silentLog,
};
