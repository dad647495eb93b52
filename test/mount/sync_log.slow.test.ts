/** fsync through the sync log: scripted cases, and a mutation of each rule. Spec: sync-log.md 6. */
import t from 'tap';
import { ROOT_INO } from '../../host/core/constants.js';
import { installMemoryPool, releaseMemories } from '../cluster/memory.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';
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

t.test('a full data device closes the log only below 1 GiB, and only for frees', async (t) => {
  const GIB = 2 ** 30;
  for (const [freeGib, fallbacks] of [[1.25, 0], [0.75, 1]] as const) {
    const w = new SimWorld(1);
    const v = await simVolume(w, { syncLog: true, dataBytes: 32 * GIB });
    const { kernel: k, client } = await w.run(SimMount.start(w.host(1), v, { background: false }));
    const { ino } = await w.run(k.create(ROOT_INO, 'filler'));
    await w.run(k.fallocate(ino, 0, 0, (32 - freeGib) * GIB).then(() => k.fsync(ROOT_INO)));
    await w.run(k.writeFile(ROOT_INO, 'small', new Uint8Array(4096)).then(() => k.fsync(ino)));
    await w.run(k.unlink(ROOT_INO, 'small').then(() => k.fsync(ino)));
    t.strictSame((['sync_log_fsyncs', 'sync_log_fallback_space_low'] as const)
      .map((name) => client.counters.get(name)), [2 - fallbacks, fallbacks], `${freeGib} GiB free`);
  }
});

for (const [name, detectedBy, symptom, apply] of MUTATIONS) {
  t.test(`mutation: ${name}`, async (t) => {
    t.teardown(apply());
    t.match(await outcome(CASES[detectedBy]), symptom);
  });
}
