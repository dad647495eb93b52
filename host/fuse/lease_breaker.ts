/**
 * Breaks the leases and NFS delegations of files that another mount may be using.
 *
 * The kernel grants a lease on any open file without a request. It can do so after this mount has
 * lost the file's lock, and other mounts then use the file without a further drain. So a drain
 * starts a watch of its open files, and /proc/locks is polled while any file is watched.
 *
 * Invariants
 *   - a lease is broken if the lock has not covered it at some time since the previous poll. READ
 *     covers a read lease, and WRITE covers both kinds.
 *   - no drain waits for a break, because the holder needs the lock to write its cache back
 *
 * Spec: fuse.md 5.16.
 */
import type { Clock } from '../env/clock.js';
import type { KernelRefs } from '../env/fuse/kernel_refs.js';
import type { OpenFiles } from '../fs/open_files.js';
import type { LockMode } from '../mount/op.js';
import { MODE_NULL, MODE_READ, MODE_WRITE } from '../mount/op.js';
import { asScoutfsError } from '../observe/errors.js';
import { backoffMs } from '../util/async.js';
import type { Node } from './nodes.js';

/** A read of /proc/locks briefly blocks the lock calls of the whole host. */
const POLL_MS = 1000;
/** Each attempt to break a lease starts a process, and some leases can never be broken. */
const RETRY_MAX_MS = 60_000;

export interface LeaseParts {
  kernel: Pick<KernelRefs, 'leases' | 'breakLeases'>;
  files: Pick<OpenFiles, 'isOpenHere' | 'isWritableHere'>;
  /** The mode in which this mount holds I(ino). */
  lockModeOf(ino: number): LockMode;
}

export class LeaseBreaker {
  /** For each watched file, the weakest mode of its lock since the previous poll. */
  private watched = new Map<number, LockMode>();
  private isPolling = false;
  /** Consecutive failed polls. */
  private failures = 0;
  private hasFailed = false;

  constructor(private readonly parts: LeaseParts, private readonly clock: Clock,
    private readonly log: (message: string) => void) {}

  noteDrain(nodes: readonly Node[], toMode: LockMode): void {
    for (const { ino, handles } of nodes) if (handles > 0) this.watch(ino, toMode);
    this.schedule();
  }

  private watch(ino: number, mode: LockMode): void {
    if (!this.parts.files.isOpenHere(ino) || this.watched.get(ino) === MODE_NULL) return;
    this.watched.set(ino, mode);
  }

  private schedule(): void {
    if (this.isPolling || this.watched.size === 0) return;

    this.isPolling = true;
    this.clock.after(backoffMs(POLL_MS, this.failures, RETRY_MAX_MS), () => {
      this.poll().then(() => { this.failures = 0; }).catch((e: unknown) => { this.failed(e); })
        .finally(() => {
          this.isPolling = false;
          this.schedule();
        });
    });
  }

  private async poll(): Promise<void> {
    const { parts, watched: due } = this;
    this.watched = new Map();
    for (const ino of due.keys()) {
      const mode = parts.lockModeOf(ino);
      const isCovered =
        mode === MODE_WRITE || (mode === MODE_READ && !parts.files.isWritableHere(ino));
      if (!isCovered) this.watch(ino, mode);
    }

    // The value tells whether another mount may have written the file.
    const broken = new Map<number, boolean>();
    for (const { ino, isWrite } of await parts.kernel.leases()) {
      const mode = due.get(ino);
      if (mode === MODE_NULL) broken.set(ino, true);
      else if (mode === MODE_READ && isWrite) broken.set(ino, false);
    }
    if (broken.size === 0) return;

    await parts.kernel.breakLeases([...broken].map(([ino, isWrite]) => ({ ino, isWrite })));
  }

  private failed(e: unknown): void {
    this.failures++;
    if (this.hasFailed) return;

    this.hasFailed = true;
    this.log(`cannot break leases: ${asScoutfsError(e).message}. Their holders can miss changes `
      + 'by other mounts: set the sysctl fs.leases-enable=0');
  }
}
