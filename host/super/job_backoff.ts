/**
 * Backoff for log merges and srch compactions that keep failing in the same way.
 *
 * One failure on a block proves nothing, because the job's roots may have been stale. Each attempt
 * gets new roots, so repeated failures on one block mean that it is corrupt. The job is then
 * stalled: that is logged once, and the delay doubles with every attempt.
 */
import type { Corruption } from '../observe/corruption_log.js';
import { CORRUPTION_ERRNOS, corruptionOf } from '../observe/corruption_log.js';
import type { ErrnoName } from '../observe/errors.js';
import { asScoutfsError } from '../observe/errors.js';
import type { Log } from '../observe/log.js';
import { backoffMs } from '../util/async.js';

const STALLED_FAILURES = 3;
const DELAY_FIRST_MS = 10_000;
const DELAY_MAX_MS = 600_000;
/** Limit on distinct failures that are counted. */
const CAUSES_MAX = 256;

/** An error in a form that can cross threads. */
export interface JobFailure {
  errno: ErrnoName;
  message: string;
  corruption: Corruption | null;
}

export function jobFailure(e: unknown): JobFailure {
  const { errno, message } = asScoutfsError(e);
  return { errno, message, corruption: corruptionOf(e) };
}

export class JobBackoff {
  /** Failures since the last success, by cause. */
  private readonly counts = new Map<string, number>();
  private most = 0;

  constructor(private readonly what: string, private readonly log: Log,
    private readonly corrupt: (corruption: Corruption | null) => void) {}

  get isStalled(): boolean {
    return this.most >= STALLED_FAILURES;
  }

  /** The delay before the next attempt, in addition to the usual one. */
  get delayMs(): number {
    return this.isStalled
      ? backoffMs(DELAY_FIRST_MS, this.most - STALLED_FAILURES, DELAY_MAX_MS) : 0;
  }

  failed({ errno, message, corruption }: JobFailure): void {
    const { counts, log, what } = this;
    if (!CORRUPTION_ERRNOS.includes(errno)) {
      log.warn(`${what}: ${message}`);
      return;
    }
    if (counts.size >= CAUSES_MAX) counts.clear();
    const cause = corruption === null ? message : String(corruption.blkno);
    const count = (counts.get(cause) ?? 0) + 1;
    counts.set(cause, count);
    this.most = Math.max(this.most, count);
    if (count === 1) log[corruption === null ? 'warn' : 'debug'](`${what}: ${message}`);
    if (count === STALLED_FAILURES) log.error(`${what} is stalled, backing off: ${message}`);
    if (count >= STALLED_FAILURES) this.corrupt(corruption);
  }

  /** A job has succeeded, or there is none. */
  reset(): void {
    this.counts.clear();
    this.most = 0;
  }
}
