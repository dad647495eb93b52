/**
 * Tracks the calls of this process that can wait for a kernel inode lock.
 *
 * A writer that waits for space holds the lock of its file. An unlink or rename of that file waits
 * for it while holding the lock of the directory, which blocks listings and lookups there. The
 * agent would then wait for a writer that waits for the agent, so it names the writer's file in its
 * promise (`space_protocol.ts`).
 */
import type { Clock } from '../../env/clock.js';

/** A call on a directory is normally answered much sooner, also under load. */
const BLOCKED_MS = 3000;
/** Without a writer in the call's directory, a cluster lock is the likelier cause. */
const BLOCKED_ELSEWHERE_MS = 20_000;

export class LockWaits {
  private readonly files = new Set<{ ino: bigint }>();
  private readonly directories = new Set<{ ino: bigint | null; sinceMs: number }>();

  constructor(private readonly clock: Pick<Clock, 'monotonicMs'>) {}

  onFile<T>(ino: bigint, result: Promise<T>): Promise<T> {
    const call = { ino };
    this.files.add(call);
    return result.finally(() => this.files.delete(call));
  }

  /** @param ino null if the directory is unknown */
  onDirectory<T>(ino: bigint | null, result: Promise<T>): Promise<T> {
    const call = { ino, sinceMs: this.clock.monotonicMs() };
    this.directories.add(call);
    return result.finally(() => this.directories.delete(call));
  }

  /** Those of the files whose writers block a call. */
  async among(inos: ReadonlySet<bigint>, dirsOf: (ino: bigint) => Promise<bigint[]>):
  Promise<bigint[]> {
    const direct = [...this.files].map(({ ino }) => ino).filter((ino) => inos.has(ino));
    const blockedFor = (ms: number): (bigint | null)[] => [...this.directories]
      .filter(({ sinceMs }) => this.clock.monotonicMs() - sinceMs >= ms).map(({ ino }) => ino);
    const dirs = blockedFor(BLOCKED_MS);
    const inside: bigint[] = [];
    for (const ino of dirs.some((dir) => dir !== null) ? inos : []) {
      if ((await dirsOf(ino)).some((dir) => dirs.includes(dir))) inside.push(ino);
    }
    // A rename also locks a directory that does not have the file yet.
    return inside.length === 0 && blockedFor(BLOCKED_ELSEWHERE_MS).length > 0 ? [...inos]
      : [...new Set([...direct, ...inside])];
  }
}
