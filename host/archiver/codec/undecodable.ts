/**
 * The error for bytes that a layer of the codec cannot decode.
 */
import { ScoutfsError } from '../../observe/errors.js';

const BAD_ENCODING = 'BAD_ENCODING';

export function undecodable(why: string): ScoutfsError {
  return new ScoutfsError(BAD_ENCODING, 'EUCLEAN', { message: why });
}

export function isUndecodable(e: unknown): e is ScoutfsError {
  return e instanceof ScoutfsError && e.code === BAD_ENCODING;
}
