/**
 * The default log of the daemons.
 *
 * Fencing cuts a host's power, so an installed system logs to persistent storage. The packages and
 * `scoutfs install-helpers` create the directory. Without it, or while it is read-only, the log is
 * in the run directory: a log must not prevent a mount. A private run directory keeps its own log.
 */
import * as fs from 'node:fs';
import { resolve } from 'node:path';
import { makePublicDir, runRoot } from './rundir.js';

export const LOG_DIR = '/var/log/scoutfs';
const NAME = 'scoutfs.log';

/** The places of the default log, the preferred one first. */
export function defaultLogPaths(): string[] {
  const dirs = process.env['SCOUTFS_RUN_DIR'] === undefined ? [LOG_DIR, runRoot()] : [runRoot()];
  return dirs.map((dir) => resolve(dir, NAME));
}

/** Creates the default log if necessary. @returns its path */
export function makeDefaultLog(): string {
  makePublicDir(runRoot());
  let failure: unknown;
  for (const path of defaultLogPaths()) {
    try {
      fs.closeSync(fs.openSync(path, 'a', 0o600));
      return path;
    } catch (e) {
      failure = e;
    }
  }
  throw failure;
}
