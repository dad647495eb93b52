/**
 * Every metric of a mount: its name, description and source. The exporter, `debug/metrics`,
 * `scoutfs dashboard` and docs/reference/metrics.md are all derived from this table.
 *
 * Names and units follow Prometheus conventions: seconds, bytes, and `_total` for counters. A
 * metric has at most one label, whose values are listed here. Names of users, peers or files never
 * become label values, so a mount has a fixed set of a few hundred series.
 */
import { COMMIT_STAGES } from '../../mount/commit_stages.js';
import { FALLBACKS } from '../../mount/sync_log/writer.js';
import type { CounterName } from '../../observe/counters.js';
import type { Histogram } from '../../observe/op_times.js';
import { OP_KINDS } from '../../observe/op_times.js';
import { PENDING_KINDS } from '../../observe/pending.js';
import { votesNeeded } from '../../server/quorum/quorum_agent.js';
import { MEMBER_CONDITIONS } from '../member_states.js';
import { ARCHIVE } from './archive_table.js';
import type { Sample } from './sample.js';
import { MOUNT_STATES, QUORUM_ROLES } from './sample.js';

/** In the order of docs/reference/metrics.md. */
export const METRIC_GROUPS = [
  'Operations', 'Commits', 'Locks', 'Caches', 'Volume', 'Offline data', 'Archive manager',
  'Cluster', 'Faults', 'Process',
] as const;

export interface MetricLabel {
  name: string;
  values: readonly string[];
}

type Group = (typeof METRIC_GROUPS)[number];

interface Registered {
  name: string;
  group: Group;
  help: string;
}

/** A single value; null while it is unavailable. */
interface Single extends Registered {
  type: 'counter' | 'gauge';
  read(s: Sample): number | null;
}

/** One number for each value of the label; null for one that is unavailable. */
interface Labelled extends Registered {
  type: 'counter' | 'gauge';
  label: MetricLabel;
  readAll(s: Sample): readonly (number | null)[] | null;
}

interface Timed extends Registered {
  type: 'histogram';
  label: MetricLabel;
  /** default: TIME_BOUNDS_SEC */
  boundsSec?: readonly number[];
  histograms(s: Sample): readonly Histogram[] | null;
}

export type Metric = Single | Labelled | Timed;

const BLOCK_BYTES = 4096;
const KINDS = ['metadata', 'data'] as const;

/** A metric backed by one of the mount's counters. */
function counted(group: Group, name: string, counter: CounterName, help: string):
Metric {
  return { name, group, help, type: 'counter', read: (s) => s.counter(counter) };
}

/** One counter for each value of a label. */
function countedBy(group: Group, name: string, label: string,
  counters: Readonly<Record<string, CounterName>>, help: string): Metric {
  return {
    name, group, help, type: 'counter', label: { name: label, values: Object.keys(counters) },
    readAll: (s) => Object.values(counters).map((c) => s.counter(c)),
  };
}

const OPERATIONS: readonly Metric[] = [
  { name: 'scoutfs_operation_duration_seconds', group: 'Operations', type: 'histogram',
    help: 'Latency from reading a FUSE request to its reply, including waits for locks and '
      + 'offline data',
    label: { name: 'operation', values: OP_KINDS },
    histograms: (s) => OP_KINDS.map((_, kind) => s.times.histogram(kind)) },
  { name: 'scoutfs_operation_errors_total', group: 'Operations', type: 'counter',
    help: 'Operations that returned an error, including expected errors such as ENOENT',
    read: (s) => s.channel.errors },
  { name: 'scoutfs_operations_waiting', group: 'Operations', type: 'gauge',
    help: 'Operations waiting for a lock, a block, a commit, the server or offline data',
    read: (s) => s.parked },
  { name: 'scoutfs_data_read_bytes_total', group: 'Operations', type: 'counter',
    help: 'File data returned to the kernel; excludes page cache hits',
    read: (s) => s.channel.readBytes },
  { name: 'scoutfs_data_written_bytes_total', group: 'Operations', type: 'counter',
    help: 'File data received from the kernel', read: (s) => s.channel.writtenBytes },
];

const COMMITS: readonly Metric[] = [
  counted('Commits', 'scoutfs_commits_total', 'trans_commit_written', 'Transactions committed'),
  countedBy('Commits', 'scoutfs_commit_causes_total', 'cause', {
    timer: 'trans_commit_timer', fsync: 'trans_commit_fsync', unmount: 'trans_commit_sync_fs',
    cache_full: 'trans_commit_dirty_meta_full', metadata_low: 'trans_commit_meta_alloc_low',
    data_low: 'trans_commit_data_alloc_low', query: 'sync_log_query_commits',
  }, 'Commit requests by cause; one commit can have several causes'),
  { name: 'scoutfs_commit_stage_seconds_total', group: 'Commits', type: 'counter',
    help: 'Commit time by stage: writing items to the log tree, writing its blocks, flushing both '
      + 'devices, the server commit, and opening the next transaction',
    label: { name: 'stage', values: COMMIT_STAGES },
    readAll: (s) => COMMIT_STAGES.map((stage) => s.commitStages[stage]) },
  { name: 'scoutfs_commit_retries_total', group: 'Commits', type: 'counter',
    help: 'Commits that failed and were retried', read: (s) => s.commits.retries },
  { name: 'scoutfs_commit_items_total', group: 'Commits', type: 'counter',
    help: 'Dirty items written to the log tree', read: (s) => s.commits.itemsWritten },
  counted('Commits', 'scoutfs_server_commits_total', 'server_commit_worker',
    'Server commits while this mount is the leader'),
  { name: 'scoutfs_sync_log_enabled', group: 'Commits', type: 'gauge',
    help: '1 if the volume has the sync log', read: (s) => Number(s.hasSyncLog) },
  counted('Commits', 'scoutfs_sync_log_fsyncs_total', 'sync_log_fsyncs',
    'Calls of fsync that the sync log served without a commit'),
  counted('Commits', 'scoutfs_sync_log_records_total', 'sync_log_records',
    'Records written to the sync log; concurrent fsyncs share one'),
  counted('Commits', 'scoutfs_sync_log_written_bytes_total', 'sync_log_bytes',
    'Pages written to the sync log, including file data'),
  counted('Commits', 'scoutfs_sync_log_data_flushes_total', 'sync_log_data_flushes',
    'Records that flushed the data device first, instead of logging file data'),
  countedBy('Commits', 'scoutfs_sync_log_fallbacks_total', 'reason',
    Object.fromEntries(FALLBACKS.map((why) => [why, `sync_log_fallback_${why}` as const])),
    'Calls of fsync that committed because the sync log was closed'),
  counted('Commits', 'scoutfs_sync_log_replays_total', 'sync_log_replays',
    'Sync logs of failed mounts that this mount replayed as leader'),
  counted('Commits', 'scoutfs_sync_log_replayed_records_total', 'sync_log_replayed_records',
    'Records in the sync logs that this mount replayed as leader'),
];

const LOCKS: readonly Metric[] = [
  counted('Locks', 'scoutfs_lock_uses_total', 'lock_lock', 'Uses of an already held lock'),
  counted('Locks', 'scoutfs_lock_waits_total', 'lock_wait',
    'Times that an operation had to wait for a lock'),
  counted('Locks', 'scoutfs_lock_requests_total', 'lock_grant_request',
    'Lock requests sent to the server'),
  counted('Locks', 'scoutfs_lock_handovers_total', 'lock_invalidate_request',
    'Locks revoked by the server for another mount'),
  { name: 'scoutfs_locks', group: 'Locks', type: 'gauge', help: 'Locks cached by this mount',
    read: (s) => s.locks },
];

const CACHES: readonly Metric[] = [
  countedBy('Caches', 'scoutfs_item_cache_lookups_total', 'result',
    { hit: 'item_pcpu_page_hit', miss: 'item_pcpu_page_miss' },
    'Item cache page lookups; a hit is a match on the most recently used page'),
  counted('Caches', 'scoutfs_item_reads_total', 'forest_read_items',
    'Item reads from the log trees and the merged tree'),
  { name: 'scoutfs_metadata_read_bytes_total', group: 'Caches', type: 'counter',
    help: 'Metadata blocks read from the device because they were not cached',
    read: (s) => s.core.blocksRead * 16 * BLOCK_BYTES },
  { name: 'scoutfs_metadata_written_bytes_total', group: 'Caches', type: 'counter',
    help: 'Metadata blocks written', read: (s) => s.core.blocksWritten * 16 * BLOCK_BYTES },
  { name: 'scoutfs_kernel_inodes', group: 'Caches', type: 'gauge',
    help: 'Inodes of this mount in the kernel\'s cache', read: (s) => s.kernelInodes },
];

const VOLUME: readonly Metric[] = [
  { name: 'scoutfs_volume_size_bytes', group: 'Volume', type: 'gauge',
    help: 'Volume size by device; the same on every mount',
    label: { name: 'kind', values: KINDS },
    readAll: ({ space }) => space === null ? null : KINDS.map((k) => space[k].total) },
  { name: 'scoutfs_volume_free_bytes', group: 'Volume', type: 'gauge',
    help: 'Free space by device; the same on every mount',
    label: { name: 'kind', values: KINDS },
    readAll: ({ space }) => space === null ? null : KINDS.map((k) => space[k].free) },
  { name: 'scoutfs_volume_reserved_bytes', group: 'Volume', type: 'gauge',
    help: 'The part of the free space that users cannot use; scoutfs df counts it as used',
    label: { name: 'kind', values: KINDS },
    readAll: ({ space, reservedBytes }) => space === null ? null
      : [Math.min(reservedBytes, space.metadata.free), 0] },
  { name: 'scoutfs_volume_inodes', group: 'Volume', type: 'gauge',
    help: 'Inodes in the volume; the same on every mount',
    read: (s) => s.space?.inodes ?? null },
  { name: 'scoutfs_log_trees', group: 'Volume', type: 'gauge',
    help: 'Log trees that are open or awaiting a merge; leader only',
    label: { name: 'state', values: ['open', 'finalized'] },
    readAll: ({ work }) => work === null ? null : [work.openLogTrees, work.finalizedLogTrees] },
  { name: 'scoutfs_log_merge_running_seconds', group: 'Volume', type: 'gauge',
    help: 'Duration of the running log merge, or 0 if there is none; leader only',
    read: ({ work }) => work?.mergeSecs ?? null },
  countedBy('Volume', 'scoutfs_log_merges_total', 'event',
    { started: 'log_merge_start', completed: 'log_merge_complete' },
    'Log merges that this mount coordinated as leader'),
  counted('Volume', 'scoutfs_log_merge_timeouts_total', 'log_merge_wait_timeout',
    'Merges that started before every mount had finalized its log tree'),
  { name: 'scoutfs_orphans', group: 'Volume', type: 'gauge',
    help: 'Unlinked inodes awaiting deletion (capped at 256); leader only',
    read: ({ work }) => work?.orphans ?? null },
  { name: 'scoutfs_search_files', group: 'Volume', type: 'gauge',
    help: 'Xattr search (srch) files; leader only',
    label: { name: 'state', values: ['log', 'sorted', 'compacting'] },
    readAll: ({ work }) => work === null ? null
      : [work.srchLogs, work.srchSorted, work.srchCompacting] },
  countedBy('Volume', 'scoutfs_search_compactions_total', 'event',
    { flushed: 'srch_compact_flush', failed: 'srch_compact_error' },
    'Srch compactions by this mount: output flushes and failures'),
];

const OFFLINE: readonly Metric[] = [
  { name: 'scoutfs_offline_waiters', group: 'Offline data', type: 'gauge',
    help: 'Operations waiting for offline data',
    read: (s) => s.offlineWaiters },
  { name: 'scoutfs_space_waiters', group: 'Offline data', type: 'gauge',
    help: 'Writes waiting for the archive agents to free space on the data device',
    read: (s) => s.spaceWaiters },
  { name: 'scoutfs_dropped_pages_total', group: 'Offline data', type: 'counter',
    help: 'Pages written through mmap that could not be stored; `scoutfs doctor` names the files',
    read: (s) => s.counter('data_dropped_pages') },
  { name: 'scoutfs_data_checked_bytes_total', group: 'Offline data', type: 'counter',
    help: 'Online data that this mount has compared with the checksums of its copy',
    read: (s) => s.counter('data_checked_blocks') * BLOCK_BYTES },
  { name: 'scoutfs_data_unchecked_reads_total', group: 'Offline data', type: 'counter',
    help: 'Reads of archived data that could not be compared with its checksums',
    read: (s) => s.counter('data_unchecked_reads') },
  { name: 'scoutfs_data_mismatches_total', group: 'Offline data', type: 'counter',
    help: 'Checks in which online data differed from its copy; `scoutfs doctor` names the files',
    read: (s) => s.counter('data_mismatches') },
  { name: 'scoutfs_released_bytes_total', group: 'Offline data', type: 'counter',
    help: 'File data released (made offline) through this mount',
    read: (s) => s.counter('data_released_blocks') * BLOCK_BYTES },
  { name: 'scoutfs_staged_bytes_total', group: 'Offline data', type: 'counter',
    help: 'Offline data staged through this mount',
    read: (s) => s.counter('data_staged_blocks') * BLOCK_BYTES },
];

const CLUSTER: readonly Metric[] = [
  { name: 'scoutfs_server_connected', group: 'Cluster', type: 'gauge',
    help: '1 while this mount is connected to the leader', read: (s) => s.isConnected ? 1 : 0 },
  { name: 'scoutfs_quorum_role', group: 'Cluster', type: 'gauge',
    help: '1 for this mount\'s current role; none if it has no quorum slot',
    label: { name: 'role', values: QUORUM_ROLES },
    readAll: (s) => QUORUM_ROLES.map((role) => role === s.quorum.role ? 1 : 0) },
  { name: 'scoutfs_quorum_term', group: 'Cluster', type: 'gauge',
    help: 'This member\'s current term, which increases with every election',
    read: (s) => s.quorum.role === 'none' ? null : s.quorum.term },
  { name: 'scoutfs_quorum_members', group: 'Cluster', type: 'gauge',
    help: 'Quorum slots by state, on every mount. A member is down if it has been unreachable '
      + 'for 5 s, or was fenced or replaced as leader',
    label: { name: 'state', values: MEMBER_CONDITIONS },
    readAll: ({ members }) => members === null ? null : MEMBER_CONDITIONS.map((c) => members[c]) },
  { name: 'scoutfs_quorum_spare_members', group: 'Cluster', type: 'gauge',
    help: 'Members that can still fail without blocking the cluster; negative without a quorum. '
      + 'Only on volumes with three or more slots',
    read: ({ members: m }) => {
      const slots = m === null ? 0 : m.up + m.down + m.unmounted;
      return m === null || slots < 3 ? null : m.up - votesNeeded(slots);
    } },
  counted('Cluster', 'scoutfs_elections_won_total', 'quorum_elected',
    'Elections won by this member'),
  { name: 'scoutfs_server_mounts', group: 'Cluster', type: 'gauge',
    help: 'Mounts known to the server, by state; leader only',
    label: { name: 'state', values: MOUNT_STATES },
    readAll: ({ mounts }) => mounts === null ? null : MOUNT_STATES.map((state) => mounts[state]) },
  { name: 'scoutfs_waits', group: 'Cluster', type: 'gauge',
    help: 'Pending waits in this mount or its server, by kind, as in debug/pending',
    label: { name: 'kind', values: PENDING_KINDS },
    readAll: (s) => PENDING_KINDS.map((kind) => s.waits[kind].nr) },
  { name: 'scoutfs_longest_wait_seconds', group: 'Cluster', type: 'gauge',
    help: 'Age of the oldest wait of each kind; fence means that a dead mount is blocking others',
    label: { name: 'kind', values: PENDING_KINDS },
    readAll: (s) => PENDING_KINDS.map((kind) => s.waits[kind].oldestSecs) },
  counted('Cluster', 'scoutfs_fences_total', 'quorum_fence_leader',
    'Previous leaders fenced by this member'),
  countedBy('Cluster', 'scoutfs_network_bytes_total', 'direction',
    { sent: 'net_send_bytes', received: 'net_recv_bytes' },
    'Bytes of messages between mounts and the server'),
];

const FAULTS: readonly Metric[] = [
  { name: 'scoutfs_io_errors_total', group: 'Faults', type: 'counter',
    help: 'Operations that returned EIO because of a device error or corrupt metadata; see the log',
    read: (s) => s.channel.ioErrors },
  { name: 'scoutfs_unexpected_errors_total', group: 'Faults', type: 'counter',
    help: 'Operations that failed with an unexpected internal error; see the log',
    read: (s) => s.channel.unexpected },
  { name: 'scoutfs_corruptions_present', group: 'Faults', type: 'gauge',
    help: 'Metadata blocks that this mount or a scrub on its host has found corrupt (capped at 64)',
    read: (s) => s.corruption.blocks.length },
  { name: 'scoutfs_corruptions_total', group: 'Faults', type: 'counter',
    help: 'Corrupt blocks found, including quorum blocks that were rewritten',
    read: (s) => s.corruption.total + s.counter('quorum_read_invalid_block') },
  { name: 'scoutfs_volume_unmountable', group: 'Faults', type: 'gauge',
    help: '1 if a block that mounting and failover need is known to be corrupt',
    read: (s) => s.corruption.blocks.some((b) => b.isVital) ? 1 : 0 },
  { name: 'scoutfs_log_merge_stalled', group: 'Faults', type: 'gauge',
    help: '1 while this mount\'s log merges keep failing on a bad block or device',
    read: (s) => s.corruption.mergeStalledMs === null ? 0 : 1 },
  { name: 'scoutfs_scrub_time_seconds', group: 'Faults', type: 'gauge',
    help: 'Unix time at which the last scrub on this host completed; absent before the first',
    read: (s) => s.corruption.scrubSec },
  { name: 'scoutfs_dump_time_seconds', group: 'Faults', type: 'gauge',
    help: 'Unix time of the last good online metadata dump on this host; absent before the first',
    read: (s) => s.dumpSec },
  { name: 'scoutfs_dump_period_seconds', group: 'Faults', type: 'gauge',
    help: 'Least time between scheduled metadata dumps on this host; absent until the timer runs',
    read: (s) => s.dumpPeriodSec },
  counted('Faults', 'scoutfs_fence_errors_total', 'quorum_fence_error',
    'Fence requests that failed or timed out'),
  countedBy('Faults', 'scoutfs_refusals_total', 'what', {
    peer: 'net_refused_peers', greeting: 'net_refused_greetings', request: 'net_refused_requests',
    message: 'net_recv_invalid_message', datagram: 'quorum_recv_invalid',
  }, 'Rejected peer traffic: peers outside peer_networks or without the cluster key, greetings, '
    + 'requests that got an error response, and invalid messages and datagrams'),
];

const PROCESS: readonly Metric[] = [
  { name: 'process_cpu_seconds_total', group: 'Process', type: 'counter',
    help: 'CPU time of the daemon, all threads', read: (s) => s.process.cpuSecs },
  { name: 'process_resident_memory_bytes', group: 'Process', type: 'gauge',
    help: 'Resident memory of the daemon', read: (s) => s.process.residentBytes },
  { name: 'process_start_time_seconds', group: 'Process', type: 'gauge',
    help: 'Daemon start time in Unix seconds', read: (s) => s.process.startSec },
];

export const METRICS: readonly Metric[] = [
  ...OPERATIONS, ...COMMITS, ...LOCKS, ...CACHES, ...VOLUME, ...OFFLINE, ...ARCHIVE, ...CLUSTER,
  ...FAULTS, ...PROCESS,
];

/** Numbers by metric, and where it has a label by that; metrics without one now are left out. */
export type MetricValues =
  Record<string, number | Record<string, number> | Record<string, Histogram>>;

function byLabel<T>({ values }: MetricLabel, read: readonly (T | null)[]): Record<string, T> {
  return Object.fromEntries(
    values.flatMap((value, i) => (read[i] === null ? [] : [[value, read[i] as T]])));
}

export function valuesOf(s: Sample): MetricValues {
  const all: MetricValues = {};
  for (const m of METRICS) {
    if ('read' in m) {
      const value = m.read(s);
      if (value !== null) all[m.name] = value;
    } else if (m.type === 'histogram') {
      const histograms = m.histograms(s);
      if (histograms !== null) all[m.name] = byLabel(m.label, histograms);
    } else {
      const values = m.readAll(s);
      if (values !== null) all[m.name] = byLabel(m.label, values);
    }
  }
  return all;
}
