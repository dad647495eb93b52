/**
 * What a repair does after a rollback of one device (disk/rollback_marks.ts). It cannot tell which
 * files have other files' data, and its new seq erases the evidence.
 *
 * Invariants
 *   - mounts still refuse the repaired volume, unless the administrator has accepted the rollback
 *   - the inode numbers advance as in a load, which makes the archive check the files
 */
import type { SuperBlock } from '../../core/format.js';
import type { DeviceRole } from '../../disk/rollback_marks.js';
import { findRollback, rollbackAdvice, rollbackText } from '../../disk/rollback_marks.js';
import type { Device } from '../../env/device.js';
import { asScoutfsError } from '../../observe/errors.js';
import type { Finding } from '../check/report.js';

export interface RollbackOptions {
  /**
   * Continue from outdated metadata. `accept` also makes the volume mountable, whereas `defer`
   * leaves that to `recover`.
   */
  rollback?: 'accept' | 'defer' | undefined;
  /** Keep the super block's state, although the device has a newer one or a former volume. */
  keepsSuper?: boolean;
}

export interface RollbackPlan {
  older: DeviceRole | null;
  advancesInos: boolean;
  /** The repair ends the refusal of mounts. */
  isAccepted: boolean;
  damage: Finding[];
  notes: string[];
}

export interface RollbackEvidence {
  meta: Device;
  data: Device;
  known: SuperBlock;
  /** The repair continues from `known`, not from a later commit. */
  isCurrent: boolean;
  /** The sync log's stamp shows that the metadata device is older. */
  isOutdated: boolean;
}

const NO_ROLLBACK: RollbackPlan =
  { older: null, advancesInos: false, isAccepted: false, damage: [], notes: [] };

function accepted(older: DeviceRole | null, advancesInos: boolean, message: string): RollbackPlan {
  return {
    older, advancesInos, isAccepted: true, damage: [{ id: 'CHK_ROLLBACK', message }],
    notes: ["Files can have wrong contents, including other users' data. The repair cannot list "
      + 'them: verify or restore the files before users return.'],
  };
}

export async function planRollback(e: RollbackEvidence, o: RollbackOptions): Promise<RollbackPlan> {
  const { meta, data } = e;
  const marked = await findRollback(meta, data, e.known, e.isCurrent).catch(asScoutfsError);
  const rollback = e.isOutdated ? { older: 'metadata', isNew: true } as const : marked;
  if (rollback === null) return NO_ROLLBACK;

  if (rollback instanceof Error) {
    // A lost data device has no marks to read.
    return o.rollback !== 'accept' ? NO_ROLLBACK
      : accepted(null, true, `the rollback marks are unreadable: ${rollback.message}`);
  }

  const { older, isNew } = rollback;
  const text = rollbackText(older, meta, data);
  const keepsOldMetadata = o.keepsSuper === true && older === 'metadata';
  if (o.rollback === 'accept' || keepsOldMetadata) return accepted(older, isNew, text);

  const notes = o.rollback === 'defer' ? []
    : [`The volume cannot be mounted yet: ${text}; ${rollbackAdvice(meta, data)}`];
  return { ...NO_ROLLBACK, older, advancesInos: isNew, notes };
}
