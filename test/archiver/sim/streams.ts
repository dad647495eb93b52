/**
 * The random numbers of one run, in a separate stream for each purpose.
 *
 * Invariant: a draw from one stream moves no other. A system call or a random key that is added to
 * the manager then changes the timing of a seed, but not the numbers that choose its workload and
 * faults. A failing seed is therefore more likely to survive an unrelated edit.
 */
import { seeded } from '../../lib/core.js';

export interface Stream {
  below: (n: number) => number;
  pick: <T>(items: readonly T[]) => T;
}

export interface Streams {
  /** The policy, the size of the device, and the classes of faults. */
  setup: Stream;
  /** The settings of targets. */
  forms: Stream;
  workload: Stream;
  /** Faults and the administrator's actions. */
  faults: Stream;
  /** Kills and stalls. It advances with each step of the manager that changes something. */
  kills: Stream;
  /** Delays, and everything else that is drawn for each call of the manager. */
  delays: Stream;
  /** The manager's own keys and ids. */
  product: Stream;
  /** When and where the oracles rebuild and read. */
  checks: Stream;
}

export function streamsOf(seed: number): Streams {
  const stream = (multiplier: number): Stream => {
    const below = seeded(Math.imul(seed + 1, multiplier));
    return { below, pick: <T>(items: readonly T[]) => items[below(items.length)] as T };
  };
  return {
    setup: stream(0x9e3779b1),
    forms: stream(0x85ebca6b),
    workload: stream(0xc2b2ae35),
    faults: stream(0x27d4eb2f),
    kills: stream(0x165667b1),
    delays: stream(0xcc9e2d51),
    product: stream(0x1b873593),
    checks: stream(0x7feb352d),
  };
}
