/**
 * Finds a corrupt sync log before a mount joins the cluster. The leader cannot report one to other
 * mounts, which would wait for the dead mount's locks indefinitely. Also counts the live records,
 * for commands that do not replay them.
 *
 * The logs may belong to running mounts. Corruption therefore counts only if a second read stops
 * at the same record, and the transaction is still open after that. Spec: sync-log.md 7.
 */
import { Core } from '../core/core.js';
import type { LogTrees, SuperBlock } from '../core/format.js';
import { TreeReader, withRoot } from '../core/trees.js';
import { readOfflineSuper } from '../disk/super.js';
import { syncLogBlocks } from '../disk/sync_log/location.js';
import { readSyncLog } from '../disk/sync_log/read.js';
import type { Device } from '../env/device.js';
import type { Random } from '../env/random.js';
import type { ScoutfsError } from '../observe/errors.js';
import { lastLogTreesOfAll } from '../server/log_trees_items.js';

const CORE_MEMORY_BYTES = 16 * 1024 * 1024;

/** The current super block, and its transactions that can have a log. @throws ESTALE, EIO */
export async function openTransactions(random: Random, meta: Device):
Promise<{ sb: SuperBlock; open: LogTrees[] }> {
  const { sb } = await readOfflineSuper(meta);
  const core = new Core(random, { memoryBytes: CORE_MEMORY_BYTES });
  core.setVolume(meta, sb.hdr.fsid, sb.totalMetaBlocks);
  const open: LogTrees[] = [];
  await withRoot(core, sb.logsRoot, async (root) => {
    for await (const { lt } of lastLogTreesOfAll(new TreeReader(core), root)) {
      if (syncLogBlocks(lt) > 0) open.push(lt);
    }
  });
  return { sb, open };
}

/** @returns the error of the first corrupt log, or null @throws ESTALE, EIO */
export async function probeSyncLogs(random: Random, meta: Device, isQuick = true):
Promise<ScoutfsError | null> {
  const { sb, open } = await openTransactions(random, meta);
  for (const lt of open) {
    const first = await readSyncLog(meta, sb, lt, isQuick);
    if (first.state !== 'corrupt') continue;
    // After a resize, valid entries can exceed the earlier totals.
    const second = await readSyncLog(meta, (await readOfflineSuper(meta)).sb, lt, isQuick);
    if (second.state !== 'corrupt' || second.records !== first.records) continue;
    const now = await openTransactions(random, meta);
    if (now.open.some((o) => o.getTransSeq === lt.getTransSeq)) return second.error;
  }
  return null;
}

/** Counts the valid and the torn records that no commit has; null if that cannot be determined. */
export async function liveRecords(random: Random, meta: Device):
Promise<{ records: number; torn: number } | null> {
  const found = await openTransactions(random, meta).catch(() => null);
  if (found === null) return null;
  const live = { records: 0, torn: 0 };
  for (const lt of found.open) {
    const log = await readSyncLog(meta, found.sb, lt);
    if (log.error !== null) return null;
    live.records += log.records;
    if (log.state === 'torn') live.torn += 1;
  }
  return live;
}

/** Whether the volume `sb` may have fsynced changes that its last commit lacks. */
export async function hasLoggedFsyncs(random: Random, meta: Device, sb: SuperBlock):
Promise<boolean> {
  if (sb.syncLog !== true || sb.mountedClients.ref.blkno === 0) return false;
  return (await liveRecords(random, meta))?.records !== 0;
}
