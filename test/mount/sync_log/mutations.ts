/** Breaks each rule of the sync log, and names the case that has to detect it. */
import { Entries } from '../../../host/disk/sync_log/entries.js';
import { FileSystem } from '../../../host/fs/fs.js';
import { Capture } from '../../../host/mount/sync_log/capture.js';
import { RecordGroup } from '../../../host/mount/sync_log/group.js';
import { Lease } from '../../../host/mount/sync_log/lease.js';
import { SyncLogWriter } from '../../../host/mount/sync_log/writer.js';
import { Trans } from '../../../host/mount/trans.js';
import type { FenceRequests } from '../../../host/server/fence.js';
import { LogTreesService } from '../../../host/server/log_trees.js';
import { Server } from '../../../host/server/server.js';
import { SyncLogRecovery } from '../../../host/server/sync_log_recovery.js';
import { nothing, patch } from '../../cluster/mutation_kit.js';
import type { CASES } from './cases.js';

type Mutation = readonly [
  name: string, detectedBy: keyof typeof CASES, symptom: RegExp, apply: () => () => void,
];

const LOST = /the fsync of \S+ is lost/;

const dropFrees = (): (() => void) => patch(Capture, 'addExtent', (real) =>
  function f(...args: unknown[]) { if (args[0] !== 'free') real.apply(this, args); });

const skipGaps = (): (() => void) => patch(SyncLogWriter, 'checkOpen', (real) => function f() {
  const { capture } = this as SyncLogWriter;
  if (capture.gap !== null) capture.begin(true);
  return real.call(this);
});

export const MUTATIONS: readonly Mutation[] = [
  ['frees are not logged', 'whole transaction', /CHK_DATA/, dropFrees],
  ['frees are not logged', 'replay equals commit, with early writes', /replay differs/, dropFrees],
  ['file data is not logged', 'whole transaction', LOST,
    () => patch(Capture, 'addData', () => nothing)],
  ['omitted data is not flushed', 'large write', LOST,
    () => patch(Capture, 'cut', (real) =>
      function f() { return { ...real.call(this) as object, needsDataFlush: false }; })],
  ['older data is not cancelled', 'large overwrite in a log of 0.4.0', LOST,
    () => patch(Entries, 'putDataFlushed', () => (at: number) => at)],
  ['direct writes ignore the log', 'direct overwrite of logged data', LOST,
    () => patch(Capture, 'hasLogged', () => () => false)],
  ['two records are in flight', 'fsyncs behind a stalled record', /cannot be replayed/,
    () => patch(SyncLogWriter, 'gather', () => nothing)],
  ['records do not wait for other callers', 'threads in an fsync loop', /take turns/,
    () => patch(RecordGroup, 'others', () => nothing)],
  ['pages are rewritten', 'one write and one flush', LOST,
    () => patch(SyncLogWriter, 'writeRecord', (real) => function f(...args) {
      this['nextPage'] = 0;
      return real.apply(this, args);
    })],
  ['a commit does not wait', 'commit behind a stalled record', /in flight were freed/,
    () => patch(SyncLogWriter, 'seal', (real) => function f() {
      real.call(this);
      return null;
    })],
  ['delta items leave the log open', 'tagged xattrs and quota rules', /totl index/, skipGaps],
  ['a full buffer leaves the log open', 'limits', /no commit after buffer_full/, skipGaps],
  ['errors are ignored', 'failed write, flush and list read', /no commit after error/,
    () => patch(SyncLogWriter, 'failed', () => () => true)],
  ['queries do not commit', 'queries of committed state', /meta_seq index/,
    () => patch(Trans, 'commitLogged', () => () => null)],
  ['the root uses the log', 'replay equals commit, with early writes', /no commit for the root/,
    () => patch(FileSystem, 'fsync', (real) =>
      function f(op, call) { return real.call(this, op, call, 0); })],
  ['a handover uses the log', 'lock handover', LOST,
    () => patch(Trans, 'commitForHandover', () =>
      function f() { return (this as Trans).fsync(); })],
  ['locks are released before replay', 'survivor waits for the lock', LOST,
    () => patch(Server, 'reclaimFenced', (real) => function f() {
      const rid = (this['deps'] as { fences: FenceRequests }).fences.nextFenced();
      if (rid !== null) (this as Server).parts?.services.locks.reclaim(rid);
      return real.call(this);
    })],
  ['fsync needs no lease', 'replayed while it can still write', LOST,
    () => patch(Lease, 'confirm', () => () => true)],
  ['a replay counts as the commit', 'commit after an earlier leader has replayed', LOST,
    () => patch(LogTreesService, 'commit', (real) => function f(rid, payload) {
      (this as LogTreesService).evicted.clear();
      return real.call(this, rid, payload);
    })],
  ['replay ignores the lease', 'replayed while it can still write', LOST,
    () => patch(SyncLogRecovery, 'leaseExpired', () => nothing)],
];
