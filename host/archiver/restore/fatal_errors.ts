/**
 * The errors that end a restore or a rebuild, because every further entry would fail too.
 *
 * Invariant: such an error keeps its code and errno, and says that the command can be continued.
 */
import { ScoutfsError, asScoutfsError } from '../../observe/errors.js';
import { reasonOf } from './report.js';

export const FATAL = new Set(['ENOSPC', 'EROFS', 'ENOTCONN', 'ECONNABORTED']);
/** All files of a user's restore count towards that user's quota. */
export const FATAL_FOR_USER = new Set([...FATAL, 'EDQUOT']);

export function rethrowIfFatal(e: unknown, fatal = FATAL): void {
  const { code, errno, data } = asScoutfsError(e);
  if (code === 'ASSERT' || fatal.has(errno)) {
    throw new ScoutfsError(code, errno,
      { message: `${reasonOf(e)}; run the same command again to continue`, cause: e, data });
  }
}
