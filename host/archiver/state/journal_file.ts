/**
 * The files whose xattrs describe the changes that are not recoverable yet: `journal` has copies
 * that no part has (`catalogue/journal.ts`), and `changes` files without a copy
 * (`first_changes.ts`). They are separate so that a backlog in one does not slow the listing of the
 * other. The first writer creates each.
 */
import { errnoError } from '../../observe/errors.js';
import { STATE_DIR } from '../volume/state_paths.js';
import type { Inode, Volume } from '../volume/volume.js';

export const JOURNAL_FILE = `${STATE_DIR}/journal`;
export const CHANGES_FILE = `${STATE_DIR}/changes`;

export async function openJournalToWrite(volume: Volume, path = JOURNAL_FILE): Promise<Inode> {
  const found = await volume.openPath(path);
  if (found !== null) return found;
  await volume.create(path, 'file');
  await volume.pad(path);
  const created = await volume.openPath(path);
  if (created === null) throw errnoError('ESTALE', `${path} was removed while in use`);
  return created;
}
