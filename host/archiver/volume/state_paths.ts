/**
 * Where the manager's state is in the volume. `state/state.ts` describes the files.
 */
import { STATE_DIR } from '../../observe/archive/state_dir.js';

export { STATE_DIR };
export const STATE_FILE = `${STATE_DIR}/state`;
export const PLACES_FILE = `${STATE_DIR}/places`;
export const QUARANTINE_NAME = 'quarantine';
export const QUARANTINE_DIR = `${STATE_DIR}/${QUARANTINE_NAME}`;
export const SPARE_DIR = `${STATE_DIR}/spare`;
/** Keeps the spare directory from being empty. Commits are requested by fsync(2) of this file. */
export const ANCHOR_FILE = `${SPARE_DIR}/anchor`;

export const isQuarantined = (path: Buffer): boolean =>
  path.toString('latin1', 0, QUARANTINE_DIR.length + 1) === `${QUARANTINE_DIR}/`;

/** Whether a path is the state directory or lies below it. */
export function isStatePath(path: Buffer): boolean {
  const text = path.toString('latin1', 0, STATE_DIR.length + 1);
  return text === STATE_DIR || text === `${STATE_DIR}/`;
}
