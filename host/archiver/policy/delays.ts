/**
 * How long a changed file waits for its copy: `after` and `max_delay`, as its rule sets them.
 *
 * Invariant: a rule without its own `after` has the delays of the policy.
 */
import type { Placement, Policy, Rule } from './policy.js';
import { maxDelayMsOf } from './policy.js';

export interface Delays {
  afterMs: number;
  /** Infinity for `max_delay: never`. */
  maxDelayMs: number;
}

/** A rule's own `after` also extends `max_delay`, which would otherwise cut it short. */
function delaysOfRule(policy: Policy, rule?: Rule): Delays {
  const afterMs = rule?.afterMs ?? policy.afterMs;
  const maxDelayMs = maxDelayMsOf({ ...policy, afterMs }) ?? Infinity;
  return { afterMs, maxDelayMs: Math.max(maxDelayMs, rule?.afterMs ?? 0) };
}

/** Of those rules that make copies; the policy's own if none does. */
function delaysOfRules(policy: Policy, rules: readonly Rule[]): Delays[] {
  const copying = rules.filter(({ copies }) => copies.length > 0);
  return copying.length === 0 ? [delaysOfRule(policy)]
    : copying.map((rule) => delaysOfRule(policy, rule));
}

function extremeOf(all: readonly Delays[], pick: (...values: number[]) => number): Delays {
  return { afterMs: pick(...all.map(({ afterMs }) => afterMs)),
    maxDelayMs: pick(...all.map(({ maxDelayMs }) => maxDelayMs)) };
}

/** A file with several names has the shortest delays of their rules. */
export function delaysOf(policy: Policy, placement: Placement): Delays {
  const rules = placement.rules.flatMap((index) => policy.rules[index] ?? []);
  return extremeOf(delaysOfRules(policy, rules), Math.min);
}

export function shortestDelays(policy: Policy): Delays {
  return extremeOf(delaysOfRules(policy, policy.rules), Math.min);
}

export function longestDelays(policy: Policy): Delays {
  return extremeOf(delaysOfRules(policy, policy.rules), Math.max);
}

/** The distinct values of `after` that files can have, ascending. */
export function afterValuesMs(policy: Policy): number[] {
  const values = delaysOfRules(policy, policy.rules).map(({ afterMs }) => afterMs);
  return [...new Set(values)].sort((a, b) => a - b);
}

/** The age by which a change should be recoverable. */
export function recoveryDelayMs({ afterMs, maxDelayMs }: Delays): number {
  return maxDelayMs === Infinity ? afterMs : Math.max(afterMs, maxDelayMs);
}
