/**
 * The simulators' additions for volumes with the sync log: counts that show that it was used,
 * shrunken limits, and the oracle "replay gives what the commit gives".
 */
import type { BtreeRoot, LogTrees } from '../../host/core/format.js';
import { keyToString } from '../../host/core/keys.js';
import { readOfflineSuper } from '../../host/disk/super.js';
import { Entries } from '../../host/disk/sync_log/entries.js';
import { readSyncLog } from '../../host/disk/sync_log/read.js';
import { makeWalker } from '../../host/disk/tree.js';
import type { Device } from '../../host/env/device.js';
import { C, Counters } from '../../host/observe/counters.js';
import { asScoutfsError } from '../../host/observe/errors.js';
import { replaySyncLog } from '../../host/server/sync_log_replay.js';
import { patch } from '../cluster/mutation_kit.js';
import { SimDevice } from './sim_device.js';
import type { SimMount, SimVolume } from './simmount.js';
import { seededRandom } from './treespace.js';

export interface SyncLogChecks {
  recordsWritten: number;
  recordsReplayed: number;
  replaysCompared: number;
}

export function noSyncLogChecks(): SyncLogChecks {
  return { recordsWritten: 0, recordsReplayed: 0, replaysCompared: 0 };
}

/** Counts for all mounts and servers, including those that die. @returns the undo */
export function countRecords(checks: SyncLogChecks): () => void {
  return patch(Counters, 'add', (real) => function add(index: number, n: number) {
    if (index === C.sync_log_bytes && n > 0) checks.recordsWritten += 1;
    if (index === C.sync_log_replayed_records) checks.recordsReplayed += n;
    return real.call(this, index, n);
  });
}

/** Gives half of the mounts one limit that their workload reaches. */
export function shrinkSyncLog(m: SimMount, below: (n: number) => number): void {
  const { syncLog } = m.client.trans;
  if (syncLog === null) return;
  const { limits } = syncLog.capture;
  switch (below(8)) {
    case 0: syncLog.pagesMax = 2 + below(20); break;
    case 1: limits.itemBytes = 1000 + below(4000); break;
    case 2: limits.dataBytes = 4096 * below(4); break;
    case 3: limits.extents = 1 + below(3); break;
    default:
  }
}

export interface CompareOptions {
  checks: SyncLogChecks;
  violated(what: string): void;
  /** Whether to compare this commit; by default all. */
  isDue?(): boolean;
}

/**
 * At commits whose log is open and has records, replays those and the rest of the capture on a copy
 * of the device, and compares the result with the commit.
 */
export function compareReplays(m: SimMount, v: SimVolume, o: CompareOptions): void {
  const { trans, trans: { syncLog } } = m.client;
  if (syncLog === null) return;
  const inner = trans as unknown as {
    tree: { lt: LogTrees };
    syncLog: { fallback: string | null };
    failing: unknown;
    handOver: (lt: LogTrees, dataFlushed: Promise<void>) => Promise<unknown>;
  };
  const handOver = inner.handOver.bind(trans);
  inner.handOver = async (lt, dataFlushed) => {
    const isComplete = inner.syncLog.fallback === null && syncLog.capture.gap === null;
    if (syncLog.hasRecords && isComplete && inner.failing === null && o.isDue?.() !== false) {
      o.checks.replaysCompared += 1;
      const rest = syncLog.capture.cut().entries.bytes.slice();
      const wrong = await differences(v, inner.tree.lt, lt, rest)
        .catch((e: unknown) => [asScoutfsError(e).message]);
      if (wrong.length > 0) {
        o.violated(`replay differs from commit ${lt.getTransSeq}: ${wrong.slice(0, 3).join('; ')}`);
      }
    }
    return handOver(lt, dataFlushed);
  };
}

async function differences(v: SimVolume, opened: LogTrees, committed: LogTrees, rest: Uint8Array):
Promise<string[]> {
  const meta = v.meta.copy({});
  const want = contents(meta, committed);
  const { sb } = await readOfflineSuper(meta);
  const log = await readSyncLog(meta, sb, opened, true);
  if (log.state !== 'complete') return [`the log is ${log.state}`];
  const entries = new Entries(Buffer.concat([log.entries.bytes, rest]));
  const data = (): Promise<Device> => Promise.resolve(new SimDevice('data', v.data.sizeBytes));
  const got = contents(meta,
    await replaySyncLog({ random: seededRandom(1), meta, data }, sb, opened, { ...log, entries }));
  return [...[...want].filter((line) => !got.has(line)).map((line) => `no ${line}`),
    ...[...got].filter((line) => !want.has(line)).map((line) => `extra ${line}`)];
}

function contents(meta: Device, lt: LogTrees): Set<string> {
  const lines = new Set([`inode count ${lt.inodeCountDelta}`, `srch entries ${lt.srchFile.entries}`,
    `blocks ${lt.dataAvail.totalLen} available, ${lt.dataFreed.totalLen} freed`]);
  const add = (name: string, { ref, height }: BtreeRoot): void => {
    makeWalker(meta).btree(ref, height, {
      problem: (text) => { throw new Error(text); },
      block: ({ view }, items) => {
        for (const { key, seq, flags, val } of view.getUint8(40) === 0 ? items : []) {
          lines.add(`${name} ${keyToString(key)} seq ${seq} flags ${flags} ${
            Buffer.from(val.buffer, val.byteOffset, val.byteLength).toString('hex')}`);
        }
      },
    });
  };
  add('item', lt.itemRoot);
  add('available extent', lt.dataAvail.root);
  add('freed extent', lt.dataFreed.root);
  return lines;
}
