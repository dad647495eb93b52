/**
 * Each known bug (`sim/mutations.ts`) is detected, by a run that passes without it. The default run
 * has those of release and deletion, and a few for each other check; the nightly run has all.
 */
import t from 'tap';
import { nightly } from '../lib/mounted.js';
import { mutatedFiles } from './sim/manager.js';
import { MUTATIONS } from './sim/mutations.js';
import { detect } from './sim/runs.js';

const SEEDS_MAX = 100;

void t.test('every mutation still applies to the code', async (t) => {
  for (const { name, edits } of MUTATIONS) t.doesNotThrow(() => mutatedFiles(edits), name);
});

for (const mutation of MUTATIONS) {
  const isDestructive = 'test' in mutation || ['release', 'retention'].includes(mutation.check);
  if (!nightly() && !isDestructive && !('isQuick' in mutation)) continue;
  void t.test(`detected: ${mutation.name}`, async (t) => {
    t.not(await detect(mutation, SEEDS_MAX), null);
  });
}
