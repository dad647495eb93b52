/**
 * How long a member waits for an election to succeed before it begins the next.
 *
 * Candidate and voter each put the term on the device before they send anything. Where that takes
 * longer than upstream's 250 to 350 ms, every vote comes for a term that is over, and nobody is
 * ever elected. So the wait follows the devices:
 *
 *   our own      the time of our write does not count, and the others get some more for theirs
 *   the others'  the random part doubles with each term in which they took part in vain
 *
 * Terms in which nobody else was heard change nothing: the dead are not waited for any longer.
 * Source: quorum.md 2, 5.2; decision 16.
 */
import { QUORUM_ELECT_MIN_MS, QUORUM_ELECT_VAR_MS } from '../../core/constants.js';
import type { Random } from '../../env/random.js';

/** Votes are split now and then on the quickest devices, too. */
const FREE_TERMS = 2;
/** The random part grows to 12.8 s. */
const DOUBLINGS_MAX = 7;
/** The others are given so many times what our write took, but a device that hung is no measure. */
const OTHERS_WRITES = 3;
const OTHERS_MAX_MS = 3000;

export class ElectionPace {
  private vainTerms = 0;
  private countedTerm = -1;

  constructor(private readonly random: Random) {}

  /** Drawn anew each time. */
  timeoutMs(): number {
    const doublings = Math.min(DOUBLINGS_MAX, Math.max(0, this.vainTerms - FREE_TERMS));
    return QUORUM_ELECT_MIN_MS + this.random.below(QUORUM_ELECT_VAR_MS * 2 ** doublings);
  }

  /** How much later a wait ends that began before our write of a term. */
  putOffMs(writeMs: number): number {
    return writeMs + Math.min(OTHERS_MAX_MS, OTHERS_WRITES * writeMs);
  }

  /** A vote, or a request for one, came while this was our term. */
  contested(term: number): void {
    if (term !== this.countedTerm) this.vainTerms += 1;
    this.countedTerm = term;
  }

  /** Somebody leads. */
  decided(): void {
    this.vainTerms = 0;
  }
}
