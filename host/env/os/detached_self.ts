/**
 * Starts this program again as a daemon. It shares neither the process group nor a pipe with its
 * parent, so the parent's caller neither kills it nor waits for it.
 */
import { spawn } from 'node:child_process';
import * as fs from 'node:fs';

const ERROR_CHARS_MAX = 200;

/** @param logPath receives its standard error @returns at its exit: null, or why it failed */
export function startDetachedSelf(args: readonly string[], logPath: string):
Promise<string | null> {
  const log = fs.openSync(logPath, 'w+', 0o600);
  return new Promise<string | null>((resolve) => {
    spawn(process.execPath, [...process.execArgv, process.argv[1] ?? '', ...args],
      { detached: true, cwd: '/', stdio: ['ignore', 'ignore', log] })
      .on('error', (e) => { resolve(e.message); })
      .on('exit', (status, signal) => {
        resolve(status === 0 ? null
          : signal === null ? `exit status ${String(status)}` : `killed by ${signal}`);
      }).unref();
  }).then(async (cause) => {
    fs.closeSync(log);
    if (cause === null) return null;
    const text = (await fs.promises.readFile(logPath, 'utf8').catch(() => '')).trim();
    return text === '' ? cause : `${cause}: ${text.slice(0, ERROR_CHARS_MAX)}`;
  });
}
