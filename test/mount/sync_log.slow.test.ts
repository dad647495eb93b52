/** fsync through the sync log: scripted cases, and a mutation of each rule. Spec: sync-log.md 6. */
import t from 'tap';
import { installMemoryPool, releaseMemories } from '../cluster/memory.js';
import { CASES } from './sync_log/cases.js';
import { MUTATIONS } from './sync_log/mutations.js';

t.setTimeout(240_000);
installMemoryPool();
t.afterEach(releaseMemories);

/** @returns the error's message, or '' */
const outcome = (run: () => Promise<void>): Promise<string> => run().then(() => '', String);

for (const [name, run] of Object.entries(CASES)) {
  t.test(name, async (t) => { t.equal(await outcome(run), ''); });
}

for (const [name, detectedBy, symptom, apply] of MUTATIONS) {
  t.test(`mutation: ${name}`, async (t) => {
    t.teardown(apply());
    t.match(await outcome(CASES[detectedBy]), symptom);
  });
}
