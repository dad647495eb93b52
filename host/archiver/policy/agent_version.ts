/**
 * Which agents can follow a policy. The version of an agent counts the releases that have added to
 * what an agent must understand. It is in its heartbeat, and in the owner records.
 *
 * Invariant: a new policy key gets a row in `FEATURES`, because an older agent exits on it.
 */
import type { Policy } from './policy.js';

export const AGENT_VERSION = 7;
/** The first that knows owner records, and a shorter `keep` that does not apply yet. */
export const GUARDED_VERSION = 3;
/** The first that knows pins. */
export const USERS_VERSION = 6;
/** The first that knows timelines. An older one would continue a recovery in the original one. */
export const TIMELINE_VERSION = 7;

export interface Feature {
  name: string;
  version: number;
}

const FEATURES: readonly (Feature & { isIn(policy: Policy): boolean })[] = [
  { name: 'recall', version: 7, isIn: (policy) => 'recall' in policy },
  { name: 'rules.after', version: 7, isIn: ({ rules }) => rules.some((r) => 'afterMs' in r) },
  { name: 'users', version: USERS_VERSION, isIn: (policy) => 'users' in policy },
  { name: 'confirm: checksum', version: 5, isIn: ({ targets }) =>
    targets.some(({ kind, confirm }) => kind === 'command' && confirm === 'checksum') },
  ...['limit', 'thaw', 'profile', 'sse', 'lock'].map((name) =>
    ({ name, version: 4, isIn: ({ targets }: Policy) => targets.some((spec) => name in spec) })),
  ...['ca', 'dumps'].map((name) =>
    ({ name, version: 6, isIn: ({ targets }: Policy) => targets.some((spec) => name in spec) })),
  { name: 'rescan', version: 3, isIn: (policy) => 'rescanMs' in policy },
  { name: 'max_delay', version: 3, isIn: (policy) => 'maxDelayMs' in policy },
  ...Object.entries({ confirm: 'confirm', verify_sample: 'verifySample', proxy: 'proxy' })
    .map(([name, field]) =>
      ({ name, version: 4, isIn: ({ targets }: Policy) => targets.some((spec) => field in spec) })),
  { name: 'verify_online', version: 2, isIn: (policy) => 'verifyOnline' in policy },
  { name: 'release.wait', version: 2, isIn: ({ release }) => 'waitMs' in release },
  ...['compress', 'encrypt', 'sequential'].map((name) =>
    ({ name, version: 2, isIn: ({ targets }: Policy) => targets.some((spec) => name in spec) })),
];

/** The keys of a policy that the first agents did not know. */
export function featuresOf(policy: Policy): Feature[] {
  return FEATURES.filter((feature) => feature.isIn(policy));
}
