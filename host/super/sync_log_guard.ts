/**
 * Keeps a copy or an outdated metadata device from replaying logged file data over newer data.
 *
 * Invariants
 *   - the check precedes the mount's server, whose commits advance the seq that it compares
 *   - logs without file data pass at once, because their replay leaves the data device alone
 *   - only the probe blocks are written
 *
 * Spec: sync-log.md 10.
 */
import type { SuperBlock } from '../core/format.js';
import { MountProbe } from '../disk/mount_probe.js';
import { PROBE_POLL_MS } from '../disk/probe_block.js';
import { readOfflineSuper } from '../disk/super.js';
import { recordsBeforeData } from '../disk/sync_log/changes.js';
import { dataMismatch } from '../disk/sync_log/data_stamp.js';
import { readSyncLog } from '../disk/sync_log/read.js';
import type { Device } from '../env/device.js';
import type { Env } from '../env/env.js';
import { ScoutfsError } from '../observe/errors.js';
import { shellWord } from '../util/text.js';
import { openTransactions } from './sync_log_probe.js';
import type { OpenVolume } from './volume.js';

export const SYNC_LOG_OUTDATED = 'SYNC_LOG_OUTDATED';
const REPLY_WAIT_MS = 3 * PROBE_POLL_MS;

/** The mounts whose replay would write file data. @throws ESTALE, EIO */
async function mountsWithLoggedData(env: Env, meta: Device): Promise<bigint[]> {
  const { sb, open } = await openTransactions(env.random, meta);
  const rids: bigint[] = [];
  for (const lt of open) {
    const log = await readSyncLog(meta, sb, lt, true);
    if (log.state === 'unreadable' || recordsBeforeData(log) < log.records) rids.push(lt.rid);
  }
  return rids;
}

/** Whether one of the mounts replies through the device. False if it cannot be probed. */
async function repliesOn(env: Env, device: Device, rids: readonly bigint[]): Promise<boolean> {
  const probe = new MountProbe(env, device, rids);
  const hasErased = (): Promise<boolean> => Promise.resolve(probe.wasErased);
  return !await probe.staysSilent(REPLY_WAIT_MS, hasErased).catch(() => true);
}

/** Whether one of the mounts is running on our data device, but on another metadata device. */
async function runsOnOriginal(env: Env, vol: OpenVolume, rids: readonly bigint[]):
Promise<boolean> {
  const { metaDevice, dataDevice, metaSuper } = vol;
  if (!await repliesOn(env, dataDevice, rids)) return false;
  if (await repliesOn(env, metaDevice, rids)) return false;

  // The mount may have unmounted or crashed between the two probes.
  const { sb } = await readOfflineSuper(metaDevice);
  return sb.hdr.seq === metaSuper.hdr.seq && repliesOn(env, dataDevice, rids);
}

async function reasonToRefuse(env: Env, vol: OpenVolume): Promise<string | null> {
  const { metaDevice, dataDevice, metaSuper } = vol;
  const readSuper = async (): Promise<SuperBlock> => (await readOfflineSuper(metaDevice)).sb;
  const mismatch = (): Promise<string | null> =>
    dataMismatch(dataDevice, metaSuper.hdr.fsid, readSuper);

  // A running server can replace the tree during the walk. The stamp alone decides then.
  const rids = await mountsWithLoggedData(env, metaDevice).catch(() => null);
  if (rids?.length === 0) return null;

  const known = await mismatch();
  if (known !== null || rids === null) return known;

  // The original stamps the data device only at its next commit, which may come during the probe.
  return await runsOnOriginal(env, vol, rids)
    ? `${dataDevice.path} is mounted with another copy of this metadata` : mismatch();
}

/** @throws SYNC_LOG_OUTDATED (EINVAL) */
export async function refuseOutdatedSyncLog(env: Env, vol: OpenVolume): Promise<void> {
  const reason = vol.metaSuper.syncLog === true ? await reasonToRefuse(env, vol) : null;
  if (reason === null) return;

  const meta = vol.metaDevice.path;
  const data = vol.dataDevice.path;
  throw new ScoutfsError(SYNC_LOG_OUTDATED, 'EINVAL', {
    message: `${meta}: its sync log could overwrite newer file data, because ${reason}; use the ` +
      'current metadata device, read this one with -o norecovery, or to continue from it, run ' +
      `scoutfs repair --crashed ${shellWord(meta)} ${shellWord(data)}`,
  });
}
