/**
 * `.scoutfs-archive/journal`, whose xattrs describe the changes that are not recoverable yet:
 * copies that no part has (`catalogue/journal.ts`), and files without a copy (`first_changes.ts`).
 * Its first writer creates it. Earlier releases ignore it.
 */
import { errnoError } from '../../observe/errors.js';
import { STATE_DIR } from '../volume/state_paths.js';
import type { Inode, Volume } from '../volume/volume.js';

export const JOURNAL_FILE = `${STATE_DIR}/journal`;

export async function openJournalToWrite(volume: Volume): Promise<Inode> {
  const found = await volume.openPath(JOURNAL_FILE);
  if (found !== null) return found;
  await volume.create(JOURNAL_FILE, 'file');
  await volume.pad(JOURNAL_FILE);
  const created = await volume.openPath(JOURNAL_FILE);
  if (created === null) throw errnoError('ESTALE', `${JOURNAL_FILE} was removed while in use`);
  return created;
}
