/**
 * The archive manager's state directory, as the daemon, the agent and `doctor` know it.
 *
 * Invariant: the agent and `doctor` judge the directory by the same rule, and no remedy removes it.
 */
import { shellWord } from '../../util/text.js';

/** Its name in the root directory. */
export const STATE_DIR = '.scoutfs-archive';
/** The control file that reads 1 if some file refers to a container, and so needs the directory. */
export const ARCHIVED_FILE = 'debug/archived';

export interface StateDirStat {
  isDirectory: boolean;
  uid: number;
  mode: number;
}

/** @returns why no agent may trust the directory at `path`; null if it is private to root */
export function stateDirFault({ isDirectory, uid, mode }: StateDirStat, path: string):
{ cause: string; remedy: string } | null {
  if (!isDirectory) {
    return { cause: `${STATE_DIR} is not a directory`,
      remedy: 'rename it, and move the state directory back if it was moved' };
  }

  const permissions = mode & 0o777;
  if (uid === 0 && permissions === 0o700) return null;

  const word = shellWord(path);
  return {
    cause: `${STATE_DIR} must have owner root and mode 0700, but has uid ${uid} and mode ${
      permissions.toString(8).padStart(4, '0')}`,
    remedy: `check who created or changed it, then run chown -R 0:0 ${word} && chmod 700 ${word}`,
  };
}
