/**
 * Explains why a corrupt volume cannot be mounted: the block, and the way out.
 *
 * The protocol returns only an errno, so the blocks that a mount needs are read from the device. On
 * a volume without a server that happens before the mount writes anything, which would overwrite
 * older copies and mark the volume as in use.
 */
import { probeOutdated } from '../tools/repair/newer.js';
import { badBlockText, scrubVolume } from '../disk/scrub.js';
import { readSoleSuper } from '../disk/super.js';
import type { Device } from '../env/device.js';
import type { Random } from '../env/random.js';
import type { Corruption } from '../observe/corruption_log.js';
import { CORRUPTION_ERRNOS, blockName, corruptionOf } from '../observe/corruption_log.js';
import { ScoutfsError, asScoutfsError } from '../observe/errors.js';
import { findServer, presentSlots } from '../server/quorum/quorum_block.js';
import { SYNC_LOG_CORRUPT } from '../disk/sync_log/read.js';
import { shellWord } from '../util/text.js';
import { DATA_IN_USE } from './data_owner.js';
import { ROLLED_BACK } from './rollback_refusal.js';
import { SYNC_LOG_OUTDATED } from './sync_log_guard.js';
import { probeSyncLogs } from './sync_log_probe.js';
import type { OpenVolume } from './volume.js';

export const VOLUME_CORRUPT = 'VOLUME_CORRUPT';
/** Blocks of each structure that are verified before every first mount, and after a failure. */
const BEFORE_BLOCKS = 4;
const AFTER_BLOCKS = 4096;
/** Free blocks of each server list that are searched for later commits. */
const PROBED_BLOCKS = 32;

/**
 * Whether a mount that has failed with this error must not be retried automatically. It would
 * disturb a repair, or take the volume as soon as the host that uses it reboots.
 */
export function needsAdministrator(error: ScoutfsError): boolean {
  // A read error can come from a storage path that is still down.
  if (error.code === VOLUME_CORRUPT) return corruptionOf(error)?.id !== 'BLOCK_READ';
  // A daemon of this host that has the slot may be about to exit.
  if (error.code === 'SLOT_IN_USE') return error.data['pid'] === undefined;
  return [DATA_IN_USE, ROLLED_BACK, SYNC_LOG_OUTDATED].includes(error.code);
}

function readOnlyAdvice({ options }: OpenVolume): string {
  return options.readOnly ? '' : ', or try -o ro to copy files first';
}

function refusal(vol: OpenVolume, reason: string, { id, blkno }: Pick<Corruption, 'id' | 'blkno'>,
  alternative = readOnlyAdvice(vol)): ScoutfsError {
  const { metaDevice, dataDevice } = vol;
  return new ScoutfsError(VOLUME_CORRUPT, 'EIO', {
    message: `${reason}; unmount the volume on all hosts and run scoutfs repair ${
      id === SYNC_LOG_CORRUPT ? '--crashed ' : ''}${shellWord(metaDevice.path)} ${
      shellWord(dataDevice.path)}${alternative}`,
    data: { corruption: id, blkno },
  });
}

async function vitalRefusal(vol: OpenVolume, vitalBlocksMax: number): Promise<ScoutfsError | null> {
  const report = await scrubVolume(vol.metaDevice, { vitalBlocksMax, skipsQuorum: true })
    .catch(() => null);
  const [bad] = report?.bad ?? [];
  return bad === undefined ? null
    : refusal(vol, `${vol.metaDevice.path}: the volume is corrupt: ${badBlockText(bad)}`, bad);
}

/**
 * A running server may have the blocks in its cache, so it is left to decide. A leader that is
 * recorded in our own slot has crashed.
 */
export async function refuseIfCorrupt(vol: OpenVolume): Promise<void> {
  const { metaDevice, metaSuper: sb, options } = vol;
  const others = presentSlots(sb.qconf).filter((s) => s.nr !== options.quorumSlotNr);
  const server = await findServer(metaDevice, others, sb.hdr.fsid).catch(() => null);
  if (server !== null) return;
  const outdated = await probeOutdated(metaDevice, sb, PROBED_BLOCKS).catch(() => null);
  const error = outdated === null ? await vitalRefusal(vol, BEFORE_BLOCKS)
    : refusal(vol, `${metaDevice.path}: ${outdated.message}`, { blkno: 0, ...outdated },
      '; add --keep-super if the older state was restored on purpose');
  if (error !== null) throw error;
}

/** A probe that fails proves nothing: the leader reads each log in full before it replays. */
export async function refuseCorruptSyncLog(vol: OpenVolume, random: Random): Promise<void> {
  if (vol.metaSuper.syncLog !== true) return;
  const error = await probeSyncLogs(random, vol.metaDevice).catch(() => null);
  const corruption = corruptionOf(error);
  if (error === null || corruption === null) return;
  throw refusal(vol, `${vol.metaDevice.path}: ${error.message}`, corruption);
}

/**
 * The refusal for a start that failed with `e`, or null if corruption is not the cause. `met` are
 * the bad blocks that the mount or its server has run into.
 */
export async function corruptionRefusal(vol: OpenVolume, e: unknown, met: readonly Corruption[]):
Promise<ScoutfsError | null> {
  const { errno, message } = asScoutfsError(e);
  if (!CORRUPTION_ERRNOS.includes(errno)) return null;
  const vital = vol.options.noRecovery ? null : await vitalRefusal(vol, AFTER_BLOCKS);
  const last = met.at(-1);
  if (vital !== null || last === undefined) return vital;
  return refusal(vol,
    message.includes(last.id) ? message : `${message}: ${last.id} in ${blockName(last)}`, last);
}

/** Adds advice to a super block error, if the other device shows that there was a volume. */
export async function explainBadSuper(e: unknown, meta: Device, data: Device): Promise<never> {
  const error = asScoutfsError(e);
  if (error.code !== 'BAD_SUPER') throw e;
  if (await readSoleSuper(meta, data) !== null) {
    error.message += '; if this is the right device, its super block (4 KiB block 16) is ' +
      `corrupt: run scoutfs repair ${shellWord(meta.path)} ${shellWord(data.path)}`;
  }
  throw error;
}
