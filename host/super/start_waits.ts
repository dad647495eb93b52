/**
 * Explains to the user of `mount` why a starting mount is waiting.
 *
 * A normal start, including an election, prints nothing. A reason is reported once, when it first
 * appears. Only the cause that is closest to the root is reported: a fence request or a recovery
 * before the missing leader, and that before the lock that needs the leader.
 */
import type { Clock } from '../env/clock.js';
import { namesKeyMismatch } from '../net/key/cluster_key.js';
import { parsePending } from '../observe/pending.js';
import { votesNeeded } from '../server/quorum/quorum_agent.js';
import { hasFailed, memberStates } from './member_states.js';
import type { ShownMount } from './mount_files.js';

const QUIET_MS = 5000;
const POLL_MS = 1000;

/** By precedence. */
const REASONS: Readonly<Record<string, string>> = {
  device: 'a device to respond',
  takeover: 'an earlier mount to stay silent',
  replay: 'the sync log of a failed mount to be replayed',
  fence: 'a failed mount to be fenced; scoutfs-fenced must run on this host',
  recovery: 'the mounts of the previous leader to reconnect, for up to 30 s',
  member: 'an election', server: 'a leader', lock: 'another mount to release a lock',
  commit: 'a commit to succeed', request: 'the leader to reply',
};

/** @returns null if nothing is pending */
export function startWait(pendingText: string, membersText: string): string | null {
  // Some device operation is often in flight.
  const waits = parsePending(pendingText).filter((w) => w.kind !== 'device' || w.secs >= 1);
  const [wait] = Object.keys(REASONS).flatMap((kind) => waits.filter((w) => w.kind === kind));
  if (wait === undefined) return null;
  const mismatches = waits.filter((w) => w.kind === 'member' && namesKeyMismatch(w.text));
  if (wait.kind === 'member' && mismatches.length > 0) {
    return `waiting for a quorum: ${mismatches.map((w) => w.text).join('; ')}`;
  }
  const members = memberStates(membersText);
  const missing = members.filter((m) => m.state === 'absent' || hasFailed(m));
  const [up, needed] = [members.length - missing.length, votesNeeded(members.length)];
  if (['member', 'server'].includes(wait.kind) && members.length > 0 && up < needed) {
    return `waiting for a quorum: ${up} of ${members.length} members are mounted, and an ` +
      `election needs ${needed}; mount ${
        missing.map((m) => `slot ${m.slot} (${m.address})`).join(' or ')}`;
  }
  const blocker = members.find((m) =>
    m.unfenced !== null || (m.link === 'down' && m.standing === 'joined'));
  if (['lock', 'request'].includes(wait.kind) && blocker !== undefined) {
    return `waiting for the failed mount ${blocker.unfenced ?? blocker.rid} of slot ${
      blocker.slot} to be fenced; scoutfs-fenced must run on the leader's host`;
  }
  return `waiting for ${REASONS[wait.kind] ?? ''} (${wait.text})`;
}

/** Neither countdowns nor the key ids of unauthenticated datagrams make a new reason. */
function reasonOf(line: string): string {
  return namesKeyMismatch(line) ? 'key'
    : line.replace(/\(.*\)$/, (details) => details.replace(/\d+/g, ''));
}

/** Runs `start`, and calls `report` with each new reason for which it waits. */
export async function reportingWaits(clock: Clock, m: Pick<ShownMount, 'serverView' | 'members'>,
  report: (line: string) => void, start: () => Promise<void>): Promise<void> {
  const reported = new Set<string>();
  let isStarting = true;
  const poll = async (): Promise<void> => {
    const line = startWait(await m.serverView('pending'), await m.members().catch(() => ''));
    if (!isStarting) return;
    timer = clock.after(POLL_MS, () => { void poll(); });
    if (line === null || reported.has(reasonOf(line))) return;
    reported.add(reasonOf(line));
    report(line);
  };
  let timer = clock.after(QUIET_MS, () => { void poll(); });
  try {
    await start();
  } finally {
    isStarting = false;
    timer.cancel();
  }
}
