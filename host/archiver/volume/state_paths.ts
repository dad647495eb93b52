/**
 * Where the manager's state is in the volume. `state/state.ts` describes the files.
 */
import {
  QUARANTINE_NAME, SPARE_DIR, STATE_DIR, STATE_FILE,
} from '../../observe/archive/state_dir.js';

export { QUARANTINE_NAME, SPARE_DIR, STATE_DIR, STATE_FILE };
export const PLACES_FILE = `${STATE_DIR}/places`;
export const QUARANTINE_DIR = `${STATE_DIR}/${QUARANTINE_NAME}`;
/** Keeps the spare directory from being empty. Commits are requested by fsync(2) of this file. */
export const ANCHOR_FILE = `${SPARE_DIR}/anchor`;

export const QUARANTINED_TEXT = 'it is in the quarantine, where nothing is archived; move it out '
  + 'of that directory first, or delete it';

export const isQuarantined = (path: Buffer): boolean =>
  path.toString('latin1', 0, QUARANTINE_DIR.length + 1) === `${QUARANTINE_DIR}/`;

/** Whether a path is the state directory or lies below it. */
export function isStatePath(path: Buffer): boolean {
  const text = path.toString('latin1', 0, STATE_DIR.length + 1);
  return text === STATE_DIR || text === `${STATE_DIR}/`;
}
