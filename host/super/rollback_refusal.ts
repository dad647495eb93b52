/**
 * Refuses to mount a volume of which only one device was rolled back (disk/rollback_marks.ts). Its
 * extents refer to blocks with other contents, so users could read each other's data.
 *
 * Invariant: only two mounts proceed: an explicit `norecovery`, and the private mount of `recover`.
 * Spec: super.md 3.1.
 */
import { acceptCommand, explainRollback, findRollback } from '../disk/rollback_marks.js';
import { ScoutfsError, asScoutfsError } from '../observe/errors.js';
import type { Volume } from './volume.js';

export const ROLLED_BACK = 'ROLLED_BACK';

/** @returns null if the marks show no rollback, or the mount is that of a recovery */
export async function rollbackRefusal(vol: Volume): Promise<ScoutfsError | null> {
  const { metaDevice, dataDevice, metaSuper } = vol;
  if (vol.isUnrestricted === true) return null;

  try {
    const rollback = await findRollback(metaDevice, dataDevice, metaSuper);
    return rollback && new ScoutfsError(ROLLED_BACK, 'EUCLEAN',
      { message: explainRollback(rollback, metaDevice, dataDevice) });
  } catch (e) {
    return new ScoutfsError('ROLLBACK_MARKS', 'EIO', {
      message: `cannot tell whether a device was rolled back: ${asScoutfsError(e).message}; check `
        + 'the path to the device, copy files out with -o norecovery, or rewrite a bad block with '
        + acceptCommand(metaDevice, dataDevice),
      cause: e,
    });
  }
}
