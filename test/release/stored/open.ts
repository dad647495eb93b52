/**
 * Runs the tests of stored sites with this build. A missing fixture is a failure.
 */
import t from 'tap';
import { passes, skipWithoutRecoverHost } from '../../lib/recover_host.js';
import { skipWithoutZstd } from '../../lib/shared.js';
import type { Site } from './site.js';
import { RELEASES, fixtureOf, isAtLeast, isWrittenBy, shellOf } from './site.js';

/** @param nightlySkip the result of `skipUnlessNightly`, which the runner looks for in each file */
export function testSites(sites: readonly Site[], nightlySkip: false | string): void {
  const hostSkip = skipWithoutRecoverHost() || skipWithoutZstd();

  for (const site of sites) {
    for (const release of RELEASES.filter((each) => isWrittenBy(site, each))) {
      const unpack = `tar -C / --zstd -xSf ${JSON.stringify(fixtureOf(site, release))}`;

      for (const { title, script, since = site.since, inCi = RELEASES } of site.tests) {
        if (!isAtLeast(release, since)) continue;

        const skip = (inCi.includes(release) ? false : nightlySkip) || hostSkip;
        t.test(`${site.name} of ${release}: ${title}`, { skip }, async (t) => {
          passes(t, `${shellOf(release)}${unpack}\n${script}`);
        });
      }
    }
  }
}
