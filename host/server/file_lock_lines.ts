/**
 * The lines of the control files `debug/file_locks` and `debug/server_file_locks`.
 *
 *   state held|waiting rid <hex> ino <nr> kind flock|fcntl mode shared|exclusive
 *     start <byte> end <byte>|eof pid <nr> uid <nr>                       (one line for each range)
 *   omitted <nr>                                                          (if there are too many)
 */
import { POS_MAX } from '../core/bytepos.js';
import { firstOf } from '../env/turns.js';
import type { FileLock, LockRange } from '../net/file_lock_messages.js';
import { FileLockMode } from '../net/file_lock_messages.js';
import { hex16 } from '../util/text.js';

/** Limit on the lines of waiters, and on those of holders. */
const LINES_MAX = 1000;

interface Holder {
  readonly rid: bigint;
  /** The latest lock of this owner; its range and mode do not apply. */
  readonly lock: FileLock;
  readonly ranges: Iterable<LockRange>;
}

interface Waiter {
  readonly rid: bigint;
  readonly lock: FileLock;
}

function lockLine(state: string, rid: bigint, lock: FileLock): string {
  return `state ${state} rid ${hex16(rid)} ino ${lock.ino} kind ${lock.isFlock ? 'flock' : 'fcntl'
  } mode ${lock.mode === FileLockMode.shared ? 'shared' : 'exclusive'} start ${lock.start} end ${
    lock.end === POS_MAX ? 'eof' : lock.end} pid ${lock.pid} uid ${lock.uid}`;
}

function* heldLines(holders: Iterable<Holder>): Generator<string, void> {
  for (const { rid, lock, ranges } of holders) {
    for (const range of ranges) yield lockLine('held', rid, { ...lock, ...range });
  }
}

/**
 * Holders of files that have waiters come first, so that they are the last to be omitted. The work
 * is bounded by the number of lines. `total` is the number of all ranges and waiters.
 */
export function fileLockLines(inos: Iterable<number>, holdersOf: (ino: number) => Iterable<Holder>,
  waiters: Iterable<Waiter>, total: number): string[] {
  const shown = firstOf(waiters, LINES_MAX);
  const wanted = new Set(shown.map((w) => w.lock.ino));
  function* holders(): Generator<Holder, void> {
    for (const ino of wanted) yield* holdersOf(ino);
    for (const ino of inos) if (!wanted.has(ino)) yield* holdersOf(ino);
  }
  const lines = [...firstOf(heldLines(holders()), LINES_MAX),
    ...shown.map((w) => lockLine('waiting', w.rid, w.lock))];
  return total > lines.length ? [...lines, `omitted ${total - lines.length}`] : lines;
}
