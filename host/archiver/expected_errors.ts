/**
 * For errors that are an ordinary result to their caller.
 */
import type { ErrnoName } from '../observe/errors.js';
import { asScoutfsError } from '../observe/errors.js';

/** For `.catch`: null for an error with this `code`; rethrows every other error. */
export function nullIfCode(code: string, warn?: (message: string) => void): (e: unknown) => null {
  return (e) => {
    const error = asScoutfsError(e);
    if (error.code !== code) throw e;
    warn?.(error.message);
    return null;
  };
}

/** The same for an `errno`. */
export function nullIfErrno(errno: ErrnoName): (e: unknown) => null {
  return (e) => {
    if (asScoutfsError(e).errno !== errno) throw e;
    return null;
  };
}
