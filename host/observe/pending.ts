/**
 * Pending waits that may take long, with their reason and age. These are the lines of the control
 * file `debug/pending`, which administrators read and `scoutfs cluster` collects.
 *
 *   <kind> secs_since <seconds>.<9 digits> <text>
 *
 *   mount                                       server (leader only)
 *   server    why there is no server            fence         rid, address, reason
 *   request   awaiting the server's response    recovery      rid, outstanding steps
 *   lock      key, mode, waiters                farewell      rid that wants to unmount
 *   commit    the error being retried           lock_request  key, mode, requester, holders
 *   device    read, write or flush in flight    replay        why a sync log cannot be replayed
 *   drain     revoked lock that is not yet returned: key, mode, step
 *   member    why the quorum member cannot take part in elections
 *   takeover  a starting mount makes sure that another is not running on another host
 *   offline   inode whose data has to be staged
 *   space     writers that wait for the archive agents to free data blocks
 *
 * Times are on the monotonic clock. The format is ours; `secs_since` is as in upstream's
 * quorum/status (quorum.md 8).
 */

/** Waits for the cluster or a device: all kinds except `offline` and `space`. */
export const PENDING_KINDS = [
  'server', 'request', 'lock', 'commit', 'device', 'member', 'fence', 'recovery', 'farewell',
  'lock_request', 'drain', 'replay', 'takeover',
] as const;
export type PendingKind = (typeof PENDING_KINDS)[number];

export interface Pending {
  kind: PendingKind | 'offline' | 'space';
  sinceMs: number;
  text: string;
}

/** A parsed line of the file. */
export interface PendingLine {
  kind: string;
  secs: number;
  text: string;
}

/** `<seconds>.<9 digits>`; 0 for negative durations. */
export function secondsText(ms: number): string {
  const ns = Math.max(0, Math.round(ms * 1e6));
  return `${Math.floor(ns / 1e9)}.${String(ns % 1e9).padStart(9, '0')}`;
}

/** The line of one wait. */
export function pendingLine(p: Pending, nowMs: number): string {
  return `${p.kind} secs_since ${secondsText(nowMs - p.sinceMs)} ${p.text}`;
}

/** Parses the file, skipping lines in any other format. */
export function parsePending(text: string): PendingLine[] {
  return text.split('\n').flatMap((line) => {
    const m = /^(\w+) secs_since (\d+\.\d+) (.*)$/.exec(line);
    return m === null ? [] : [{ kind: m[1] ?? '', secs: Number(m[2]), text: m[3] ?? '' }];
  });
}
