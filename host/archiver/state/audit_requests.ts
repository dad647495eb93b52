/**
 * Requests to compare a target's listing with the ledgers before the weekly audit is due. Whatever
 * has removed one object or catalogue part, such as a rollback, has probably removed others.
 *
 *   state: arc.audit.TARGET   {}
 */
import { encodeJson } from '../../observe/archive/stored.js';
import { STATE_FILE } from '../volume/state_paths.js';
import type { Volume } from '../volume/volume.js';
import { STATE } from './keys.js';

export async function requestAudit(volume: Volume, target: string): Promise<void> {
  await using file = await volume.openPath(STATE_FILE);
  await file?.setXattr(STATE.auditRequest.of(target).xattr, encodeJson({}), 'create');
}
