/**
 * The election timeout: how long a member waits for an election before it starts the next.
 *
 * Candidate and voter each write the term to the device before they send anything. If that takes
 * longer than upstream's 250 to 350 ms, every vote arrives for an expired term and no leader is
 * ever elected. So the timeout adapts to the devices:
 *
 *   our device       the time of our write is not counted, and others get extra time for theirs
 *   their devices    the random part doubles with each contested term that elected no leader
 *
 * Terms without any message from others do not count, so dead members do not lengthen the wait.
 * Source: quorum.md 2, 5.2; decision 16.
 */
import { QUORUM_ELECT_MIN_MS, QUORUM_ELECT_VAR_MS } from '../../core/constants.js';
import type { Random } from '../../env/random.js';

/** Split votes occur occasionally even on the fastest devices. */
const FREE_TERMS = 2;
/** The random part grows to 12.8 s. */
const DOUBLINGS_MAX = 7;
/** Others get this multiple of our write time, capped in case our device hung. */
const OTHERS_WRITES = 3;
const OTHERS_MAX_MS = 3000;

export class ElectionPace {
  private failedTerms = 0;
  private countedTerm = -1;

  constructor(private readonly random: Random) {}

  /** A new random value for each call. */
  timeoutMs(): number {
    const doublings = Math.min(DOUBLINGS_MAX, Math.max(0, this.failedTerms - FREE_TERMS));
    return QUORUM_ELECT_MIN_MS + this.random.below(QUORUM_ELECT_VAR_MS * 2 ** doublings);
  }

  /** How much to extend a timeout that began before our write of a term. */
  putOffMs(writeMs: number): number {
    return writeMs + Math.min(OTHERS_MAX_MS, OTHERS_WRITES * writeMs);
  }

  /** A vote or vote request arrived in this term. */
  contested(term: number): void {
    if (term !== this.countedTerm) this.failedTerms += 1;
    this.countedTerm = term;
  }

  /** A leader was elected. */
  decided(): void {
    this.failedTerms = 0;
  }
}
