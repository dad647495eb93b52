/**
 * The human-readable log: one line per message, `<time> <level> <prefix> <text>`.
 *
 * A foreground program logs to standard error, others give a path. Lines are written
 * synchronously, so that nothing is lost when the process is killed. Line breaks in a message
 * are escaped: one message can never look like two.
 */
import * as fs from 'node:fs';
import type { Log, LogLevel } from '../observe/log.js';
import { makeLog } from '../observe/log.js';

export interface LogOptions {
  level?: LogLevel;
  prefix?: string;
  /** Log file, appended to; absent: standard error. */
  path?: string;
  /** Where the lines go instead; for tests. */
  write?: (line: string) => void;
}

const STDERR = 2;
/** Retry delay for a full pipe. */
const FULL_PIPE_WAIT_MS = 5;

/** Writes a whole line, even if a full pipe accepts only part of it at a time. */
function writeLine(fd: number, line: string): void {
  const bytes = Buffer.from(line);
  for (let at = 0; at < bytes.length;) {
    try {
      at += fs.writeSync(fd, bytes, at);
    } catch (e) {
      if ((e as NodeJS.ErrnoException).code !== 'EAGAIN') throw e;
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, FULL_PIPE_WAIT_MS);
    }
  }
}

/** Opens a log. @throws the error of opening `path` */
export function openLog(opts: LogOptions = {}): Log {
  const fd = opts.path === undefined ? STDERR : fs.openSync(opts.path, 'a');
  const write = opts.write ?? ((line: string): void => { writeLine(fd, line); });
  return makeLog(opts.level ?? 'info', (level, text, prefix) => {
    const escaped = text.replaceAll('\\', '\\\\').replaceAll('\n', '\\n').replaceAll('\r', '\\r');
    write(`${new Date().toISOString()} ${level} ${prefix === '' ? '' : `${prefix} `}${escaped}\n`);
  }, opts.prefix);
}
