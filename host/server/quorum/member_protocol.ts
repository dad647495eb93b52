/**
 * The messages between a mount and the thread of its quorum member.
 *
 *   mount                                   thread
 *     | start data (MemberConfig) ------------> opens devices, binds, begins
 *     | <----------------- started | start-failed
 *     | option, keys, log-level, trigger, fenced, fence-*, unreachable, status, view --> ...
 *     | <-- log, role, server, fences, corrupt, failed, status, view
 *     | stop ---------------------------------> leaves cleanly
 *     | <------------------------------ stopped
 *
 * All values survive structured cloning.
 */
import type { Endpoint } from '../../env/net.js';
import type { VolumeKey } from '../../net/key/cluster_key.js';
import type { Network } from '../../net/peer_networks.js';
import type { Corruption } from '../../observe/corruption_log.js';
import type { LogLevel } from '../../observe/log.js';
import type { ErrnoName, ScoutfsError } from '../../observe/errors.js';
import type { TriggerName } from '../../observe/triggers.js';
import type { FenceView } from '../fence.js';
import type { SlotClaim } from './own_block.js';
import type { ServerStatus } from './quorum_agent.js';

/** Options that can change while the member runs. */
export interface MemberOptions {
  /** `quorum_heartbeat_timeout_ms` */
  heartbeatTimeoutMs: number;
  /** `log_merge_wait_timeout_ms` */
  logMergeWaitTimeoutMs: number;
  /** `server_data_fill_target` */
  dataFillTargetBlocks?: number;
}

/** Debug views of the server, by the names of upstream's files; the last two are ours. */
const SERVER_VIEWS = [
  'server_locks', 'server_lock_stats', 'connections', 'messages', 'mounts', 'server_file_locks',
] as const;
export type ServerView = (typeof SERVER_VIEWS)[number];

/** Debug views of the member; `pending` covers both the member and its server. */
export const MEMBER_VIEWS = [...SERVER_VIEWS, 'pending'] as const;
export type MemberView = (typeof MEMBER_VIEWS)[number];

export interface MemberConfig extends MemberOptions {
  metaPath: string;
  dataPath: string;
  fsid: bigint;
  rid: bigint;
  slotNr: number;
  claim?: SlotClaim;
  readOnly?: boolean;
  /** `tcp_keepalive_timeout_ms` */
  silenceTimeoutMs: number;
  /** `peer_networks` */
  peerNetworks: readonly Network[];
  /** `meta_reuse` */
  metaReuse?: number | null;
  /** the cluster keys */
  clusterKeys?: readonly VolumeKey[] | null;
  /** memory of the server's core */
  coreMemoryBytes: number;
  logLevel: LogLevel;
  /** where the mount shares blocks that it has written (shared_blocks.ts) */
  shown: SharedArrayBuffer;
}

/** An error without its stack and cause. */
export interface PlainError {
  code: string;
  errno: ErrnoName;
  message: string;
}

export type ToMember =
  | { type: 'stop' }
  | { type: 'status'; id: number }
  | { type: 'option'; name: keyof MemberOptions; value: number }
  | { type: 'keys'; keys: readonly VolumeKey[] }
  | { type: 'log-level'; level: LogLevel }
  | { type: 'trigger'; name: TriggerName; on: boolean }
  | { type: 'view'; id: number; name: MemberView }
  | { type: 'fenced'; rid: bigint }
  | { type: 'fence-error'; rid: bigint }
  | { type: 'fence-progress'; rid: bigint }
  | { type: 'unreachable'; at: Endpoint };

export type FromMember =
  | { type: 'started' }
  | { type: 'start-failed'; error: PlainError }
  | { type: 'log'; level: LogLevel; text: string }
  | { type: 'role'; isLeader: boolean }
  | { type: 'server'; status: ServerStatus }
  | { type: 'server-failed'; error: PlainError }
  | { type: 'corrupt'; corruption: Corruption }
  | { type: 'fences'; requests: FenceView[] }
  | { type: 'failed'; error: PlainError }
  | { type: 'status'; id: number; text: string; counters: Float64Array; clients: number;
    armed: TriggerName[]; unansweredMs: Map<number, number> }
  | { type: 'view'; id: number; text: string }
  | { type: 'stopped'; error: PlainError | null };

export function plainError(e: ScoutfsError): PlainError {
  return { code: e.code, errno: e.errno, message: e.message };
}
