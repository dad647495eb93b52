/**
 * Which release this program is, and which earlier programs it works with. Stored data is not
 * subject to that limit: that of every release stays readable.
 *
 * Invariant: code for programs before `OLDEST_RELEASE` only detects, names or refuses them.
 */
import { readFileSync } from 'node:fs';
import { packageUrl } from './paths.js';

/** Read at the start, because npm replaces the file under a running program. */
export const RELEASE =
  (JSON.parse(readFileSync(packageUrl('package.json'), 'utf8')) as { version: string }).version;

/** Its daemons restart into this release, and its mounts and agents share a cluster with ours. */
export const OLDEST_RELEASE = '0.7.0';

/** The last release whose heartbeats and restart states do not name it. */
const LAST_UNNAMED = '0.7.0';

const numbersOf = (release: string): number[] => (release.match(/\d+/g) ?? []).map(Number);

/** @param release as a heartbeat or a restart state names it */
export function isSupportedRelease(release = LAST_UNNAMED): boolean {
  const numbers = numbersOf(release);
  const differences = numbersOf(OLDEST_RELEASE).map((oldest, i) => (numbers[i] ?? 0) - oldest);
  return (differences.find((difference) => difference !== 0) ?? 0) >= 0;
}
