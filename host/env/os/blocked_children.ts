/**
 * Finds an I/O process (`directory_child.ts`) that was killed, but cannot exit because a FUSE
 * daemon does not reply. Its main thread is a zombie, and only the others show its arguments.
 *
 * Invariant: only a process of root or of this user counts, so no other user can stop a command.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { namesSafe, pidPath, processes, readSafe, statFields, uidsOf } from './proc.js';

/** A process that is killed during a call to a working mount exits within this time. */
const EXIT_WAIT_MS = 5000;
const POLL_MS = 50;

function isBlocked(pid: number, args: readonly string[]): boolean {
  if (statFields(pid)[0] !== 'Z') return false;
  if (uidsOf(pid)?.every((uid) => uid === 0 || uid === process.geteuid?.()) !== true) return false;

  const ending = `\0${args.join('\0')}\0`;
  return namesSafe(pidPath(pid, 'task'))
    .some((tid) => readSafe(pidPath(pid, `task/${tid}/cmdline`)).endsWith(ending));
}

/**
 * @param args the last arguments of the process
 * @param known an earlier result, which is not waited for again
 * @returns the id of one that stays blocked, or null
 */
export async function blockedChild(args: readonly string[], known: number | null):
Promise<number | null> {
  if (known !== null && isBlocked(known, args)) return known;

  let blocked = processes().filter((pid) => isBlocked(pid, args));
  for (let waitedMs = 0; blocked.length > 0 && waitedMs < EXIT_WAIT_MS; waitedMs += POLL_MS) {
    await sleep(POLL_MS);
    blocked = blocked.filter((pid) => isBlocked(pid, args));
  }
  return blocked[0] ?? null;
}
