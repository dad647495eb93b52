/**
 * The human-readable log: one line per message, `<time> <level> <prefix> <text>`.
 *
 * A foreground program logs to standard error, others give a path. Lines are written
 * synchronously, so that nothing is lost when the process is killed. Line breaks in a message
 * are escaped: one message can never look like two. A write error loses the line and is not thrown.
 */
import * as fs from 'node:fs';
import type { Log, LogLevel } from '../observe/log.js';
import { makeLog } from '../observe/log.js';
import { LogWriter } from './os/log_writer.js';

export interface LogOptions {
  level?: LogLevel;
  prefix?: string;
  /** Log file, appended to; absent: standard error. */
  path?: string;
  /** The names in the messages come from `escapePath`, whose backslashes must stay single. */
  hasEscapedNames?: boolean;
  /** Where the lines go instead; for tests. */
  write?: (line: string) => void;
}

const STDERR = 2;

/** Opens a log. @throws the error of opening `path` */
export function openLog(opts: LogOptions = {}): Log {
  const writer = new LogWriter(opts.path === undefined ? STDERR : fs.openSync(opts.path, 'a'));
  const write = opts.write ?? ((line: string): void => { writer.write(line); });
  return makeLog(opts.level ?? 'info', (level, text, prefix) => {
    const quoted = opts.hasEscapedNames === true ? text : text.replaceAll('\\', '\\\\');
    const escaped = quoted.replaceAll('\n', '\\n').replaceAll('\r', '\\r');
    write(`${new Date().toISOString()} ${level} ${prefix === '' ? '' : `${prefix} `}${escaped}\n`);
  }, opts.prefix);
}
