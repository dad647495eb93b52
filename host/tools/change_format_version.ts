/**
 * Raises the format version of a volume that is not mounted, or changes its sync log bit.
 *
 * Both super blocks carry the version. They are written one after the other; if the second write
 * fails they differ, the volume cannot be mounted, and repeating the command finishes the work.
 * The volume is locked meanwhile, so that no mount's commit is overwritten (exclusion.ts).
 *
 * Spec: mkfs.md 8.2, sync-log.md 1.
 */
import { FORMAT_VERSION_MAX, FORMAT_VERSION_MIN, storedVersion } from '../core/format.js';
import type { SuperBlock } from '../core/format.js';
import type { Device } from '../env/device.js';
import { ScoutfsError, asScoutfsError } from '../observe/errors.js';
import { viewOf } from '../util/bytes.js';
import { Exclusion, REAL_ENV, breakStaleLock } from './exclusion.js';
import { checkNotInUse } from '../disk/in_use.js';
import { checkRoles, readOfflineSuper, rewriteSuper } from '../disk/super.js';
import type { RawSuper } from '../disk/super.js';
import {
  eraseDataStamp, newerStamp, wasReplaced, writeDataStamp,
} from '../disk/sync_log/data_stamp.js';

const FMT_VERS_OFFSET = 40;

/** The result. `changed` is false if both super blocks already had the version. */
export interface VersionChange {
  sb: SuperBlock;
  changed: boolean;
}

function checkSupported(dev: Device, sb: SuperBlock): void {
  if (sb.fmtVers < FORMAT_VERSION_MIN || sb.fmtVers > FORMAT_VERSION_MAX) {
    throw new ScoutfsError('BAD_VERSION', 'EINVAL', {
      message: `${dev.path}: format version ${sb.fmtVers} is not supported`,
    });
  }
}

function checkNoDowngrade(dev: Device, sb: SuperBlock, fmtVers: number): void {
  if (sb.fmtVers > fmtVers) {
    throw new ScoutfsError('VERSION_DOWNGRADE', 'EPERM', {
      message: `${dev.path}: format version ${sb.fmtVers} cannot be lowered to ${fmtVers}`,
    });
  }
}

async function setVersion(dev: Device, { block, sb }: RawSuper,
  change: { fmtVers: number } | { syncLog: boolean }): Promise<void> {
  const stored = storedVersion({ ...sb, ...change });
  if (stored === storedVersion(sb)) return;
  viewOf(block).setBigUint64(FMT_VERS_OFFSET, BigInt(stored), true);
  await rewriteSuper(dev, block);
}

/**
 * @throws BAD_SUPER (EIO) for a super block that cannot be read or is of another
 *   volume, BAD_SUPER (EINVAL) for swapped devices, BAD_VERSION (EINVAL), IN_USE
 *   (EBUSY), VERSION_DOWNGRADE (EPERM)
 */
export async function changeFormatVersion(meta: Device, data: Device, fmtVers: number,
  env = REAL_ENV): Promise<VersionChange> {
  await breakStaleLock(data, env);
  const exclusion = new Exclusion(meta, data, env);
  const metaSuper = await readOfflineSuper(meta);
  const dataSuper = await readOfflineSuper(data, metaSuper.sb.hdr.fsid);
  const sb = { ...metaSuper.sb, fmtVers };
  if (metaSuper.sb.fmtVers === fmtVers && dataSuper.sb.fmtVers === fmtVers) {
    return { sb, changed: false };
  }
  checkRoles(meta, metaSuper.sb, data, dataSuper.sb);
  checkSupported(meta, metaSuper.sb);
  checkSupported(data, dataSuper.sb);
  await checkNotInUse(meta, metaSuper.sb);
  checkNoDowngrade(meta, metaSuper.sb, fmtVers);
  checkNoDowngrade(data, dataSuper.sb, fmtVers);
  await exclusion.locked(data, async () => {
    await setVersion(exclusion.guard(meta), metaSuper, { fmtVers });
    await setVersion(exclusion.guard(data), dataSuper, { fmtVers });
  });
  return { sb, changed: true };
}

/**
 * Turns the sync log on or off. A volume without recorded mounts has no live records.
 * @throws as `changeFormatVersion`
 */
export async function changeSyncLog(meta: Device, data: Device, syncLog: boolean, env = REAL_ENV):
Promise<VersionChange> {
  await breakStaleLock(data, env);
  const exclusion = new Exclusion(meta, data, env);
  const metaSuper = await readOfflineSuper(meta);
  const dataSuper = await readOfflineSuper(data, metaSuper.sb.hdr.fsid);
  checkRoles(meta, metaSuper.sb, data, dataSuper.sb);
  checkSupported(meta, metaSuper.sb);
  checkSupported(data, dataSuper.sb);
  const sb = { ...metaSuper.sb, syncLog };
  if ([metaSuper, dataSuper].every((s) => (s.sb.syncLog === true) === syncLog)) {
    return { sb, changed: false };
  }
  await checkNotInUse(meta, metaSuper.sb).catch((e: unknown) => {
    const error = asScoutfsError(e);
    if (error.code === 'IN_USE') {
      // A load can leave only the data device's bit wrong. Correcting it loses no log.
      if ((metaSuper.sb.syncLog === true) === syncLog) return;
      error.message += '; unmount it on all hosts, or after a crash, mount and unmount it once';
    }
    throw error;
  });

  // Turning the log off removes all that keeps an outdated device from being mounted.
  const hasNewerStamp = await newerStamp(data, sb.hdr.fsid, () => Promise.resolve(sb)) !== null;
  const isReplaced = dataSuper.sb.syncLog !== true && wasReplaced(sb, dataSuper.sb.seq);
  if (!syncLog && (hasNewerStamp || isReplaced)) {
    throw new ScoutfsError('WRONG_DEVICE', 'EINVAL', {
      message: `${meta.path}: it is outdated, because ${data.path} has since been used with ` +
        'newer metadata; use the current metadata device, or to continue from this one, turn ' +
        'the sync log on and repair the volume',
    });
  }

  await exclusion.locked(data, async () => {
    if (syncLog && !hasNewerStamp) {
      // With the bit off, the data device may have been used with restored metadata. So every log
      // that exists now is outdated, including those of this device's recorded mounts.
      const hasMounts = sb.mountedClients.ref.blkno !== 0;
      const isOutdated = hasMounts || isReplaced;
      await writeDataStamp(exclusion.guard(data), sb, isOutdated ? sb.seq + 1 : sb.seq);
      await data.flush();
    }

    await setVersion(exclusion.guard(meta), metaSuper, { syncLog });
    await setVersion(exclusion.guard(data), dataSuper, { syncLog });

    if (!syncLog) {
      await eraseDataStamp(data);
      await data.flush();
    }
  });
  return { sb, changed: true };
}
