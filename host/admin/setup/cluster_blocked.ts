/**
 * Detects a blocked cluster, in which `scoutfs setup` must repair fencing without using the volume.
 *
 * Invariant: only control files are read, with a time limit.
 */
import { readControl } from '../../env/os/control_access.js';
import { controlDirOf, mountAt } from '../../env/os/rundir.js';
import { unitProperty } from '../../env/os/systemd.js';
import { parsePending } from '../../observe/pending.js';
import { hasFailed, memberStates } from '../../super/member_states.js';
import { setupUnitOf } from '../units.js';
import type { Setup } from './plan.js';
import { refuse, waitUntil } from './plan.js';

/** Enough for an ordinary election. */
const SETTLE_MS = 10_000;
/** On a follower, a long wait for a lock is the only sign of a dead host without a slot. */
const LOCK_WAIT_SEC = 30;

/** @returns null if a mount's control files show nothing that blocks it */
export function blockingCause(files: ReadonlyMap<string, string>): string | null {
  const pending = parsePending(files.get('debug/pending') ?? '');
  if (pending.some(({ kind }) => kind === 'server')) return 'the cluster has no leader';

  // Only the leader has the fence requests.
  const hasUnfenced = memberStates(files.get('debug/members'))
    .some((m) => m.unfenced !== null || (m.standing === 'joined' && hasFailed(m)));
  if (hasUnfenced || pending.some(({ kind }) => kind === 'fence' || kind === 'recovery')) {
    return 'a failed host is not fenced yet';
  }

  return pending.some(({ kind, secs }) => kind === 'lock' && secs >= LOCK_WAIT_SEC)
    ? 'another host does not release a lock' : null;
}

async function causeAt(dir: string): Promise<string | null> {
  const m = mountAt(dir);
  const files = m === undefined ? null
    : await readControl(controlDirOf(m.ident), ['debug/pending', 'debug/members'], SETTLE_MS);
  return files === null ? 'its daemon does not respond' : blockingCause(files);
}

export async function isBackgroundSetup({ dir, hasSystemd }: Setup): Promise<boolean> {
  return hasSystemd && Number(await unitProperty(setupUnitOf(dir), 'MainPID')) === process.pid;
}

/** For a mounted volume. @returns null if it can be used */
export async function whyBlocked(s: Setup): Promise<string | null> {
  if (await waitUntil(s, SETTLE_MS, async () => await causeAt(s.dir) === null)) return null;
  const cause = await causeAt(s.dir);

  // systemd repeats the background setup only after a failure.
  if (cause !== null && await isBackgroundSetup(s)) {
    refuse(`${s.dir} is blocked, because ${cause}: see "scoutfs cluster"`);
  }
  return cause;
}
