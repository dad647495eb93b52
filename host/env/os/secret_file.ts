/**
 * Reads text files that contain secrets: cluster keys and the passwords of fence devices.
 *
 * The checks use the open descriptor, so the file cannot be exchanged in between. Reading is
 * asynchronous, because a mount rereads its key file and must not block on that file system.
 */
import { constants } from 'node:fs';
import { open } from 'node:fs/promises';
import { ScoutfsError, asScoutfsError, errnoError } from '../../observe/errors.js';
import { strerror } from '../../observe/strerror.js';
import { decodeSavedText } from './saved_text.js';

const FILE_BYTES_MAX = 4 * 1024 * 1024;
const GROUP_AND_OTHERS = 0o077;

async function read(path: string, trustedUid: number): Promise<string> {
  // Without O_NONBLOCK, opening a FIFO waits for a writer.
  const file = await open(path, constants.O_RDONLY | constants.O_NONBLOCK);
  try {
    const st = await file.stat();
    if (!st.isFile()) throw errnoError('EINVAL', 'not a regular file');
    if ((st.mode & GROUP_AND_OTHERS) !== 0) {
      throw errnoError('EACCES', `mode ${(st.mode & 0o777).toString(8).padStart(4, '0')
      } gives other users access to its secrets: run chmod 600 on it`);
    }
    if (![0, trustedUid, process.geteuid?.()].includes(st.uid)) {
      throw errnoError('EACCES', `belongs to user ${st.uid}, who can read and change its ` +
        'secrets: run chown root on it');
    }
    if (st.size > FILE_BYTES_MAX) throw errnoError('EFBIG', `larger than ${FILE_BYTES_MAX} bytes`);
    return decodeSavedText(await file.readFile());
  } finally {
    await file.close();
  }
}

/**
 * The text of a file with LF line endings, however an editor saved it.
 * @param trustedUid may own the file, besides root and this process's user
 * @throws a one-line error with the path if the file is unreadable or other users have access
 */
export async function readSecretFile(path: string, trustedUid = 0): Promise<string> {
  try {
    return await read(path, trustedUid);
  } catch (e) {
    const { errno, message } = asScoutfsError(e);
    throw errnoError(errno, `${path}: ${e instanceof ScoutfsError ? message : strerror(errno)}`);
  }
}
