/**
 * The result of `scoutfs archive queue`, as agents send it, and its text.
 *
 * Invariant: only `detail` can name a target's location or an object, and only root gets it.
 */
import { ageText } from '../../util/text.js';

/** `%` is the target. */
const REASONS = {
  no_agent: 'no archive agent is running',
  pending: 'waiting for an agent to start it',
  queued: 'queued for target %',
  requested: 'waiting for target % to send data',
  tape: 'waiting for a tape drive or cartridge of target %',
  reading: 'reading from target %',
  elsewhere: 'another host is fetching it from target %',
  thawing: 'target % is restoring it from cold storage',
  target_down: 'target % is unavailable',
  target_stalled: 'target % does not respond',
  object_unavailable: 'target % needs a cartridge or key that is missing',
  data_full: 'waiting for room: the data device is full or nearly full',
  metadata_full: 'the metadata device is full',
  retrying: 'the last attempt did not succeed; retrying',
};
export const QUEUE_LIMIT_MAX = 10_000;

export interface QueueState {
  reason: keyof typeof REASONS;
  target?: string | undefined;
  /** 1 is next. It is approximate, because reads are also sorted by their place on the medium. */
  position?: number | undefined;
  remainingMs?: number | undefined;
  detail?: string | undefined;
}

export interface QueueEntry extends QueueState {
  /** `read` and `write` wait for offline data, and `space` for free blocks. */
  kind: 'read' | 'write' | 'space' | 'request';
  ino: string;
  /** From the volume's root, in latin1. Absent if the file has no name that the caller may see. */
  path?: string | undefined;
  /** Absent for a process on a mount that does not report it, like `pid` and `command`. */
  uid?: number;
  pid?: number;
  command?: string;
  host?: string;
  waitedMs?: number;
}

export interface QueueListing {
  /** Processes, longest wait first, and then requests. */
  entries: QueueEntry[];
  /** The entries beyond the limit, and the requests for files that have a lease. */
  omitted: number;
  /** Why the listing may be incomplete. */
  warnings: string[];
}

export interface QueueQuery {
  limit: number;
  /** Only this user's entries. Users other than root always get their own. */
  uid?: number | undefined;
  /** `local` has only this mount's processes. `busy` skips agents whose heartbeat shows no work. */
  scope?: 'local' | 'busy' | undefined;
}

export function reasonText({ reason, target = '', position, remainingMs }: QueueState): string {
  // An agent of a later release can have more reasons.
  return (Object.hasOwn(REASONS, reason) ? REASONS[reason] : reason).replace('%', target)
    + (position === undefined ? '' : `, position ${position}`)
    + (remainingMs === undefined ? '' : `, about ${ageText(Math.max(1000, remainingMs))} left`);
}

export function processText({ kind, pid, command = '' }: QueueEntry): string {
  return pid !== undefined ? `${command}[${pid}]` : kind === 'request' ? '-' : '?';
}

export function queuedPath({ path }: QueueEntry, mountPoint: Buffer): Buffer | null {
  return path === undefined ? null : Buffer.concat([mountPoint, Buffer.from(`/${path}`, 'latin1')]);
}
