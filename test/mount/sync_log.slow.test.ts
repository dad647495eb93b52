/** fsync through the sync log: scripted cases, and a mutation of each rule. Spec: sync-log.md 6. */
import t from 'tap';
import {
  BLOCK_SM_SIZE, QUORUM_BLKNO, QUORUM_EVENT_ELECT, QUORUM_EVENT_FENCE, ROOT_INO,
} from '../../host/core/constants.js';
import {
  encodeQuorumBlock, quorumEvent, readQuorumBlock,
} from '../../host/server/quorum/quorum_block.js';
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

t.test('a replaced leader grants no lease, and stops once its successor has fenced', async (t) => {
  for (const event of [QUORUM_EVENT_ELECT, QUORUM_EVENT_FENCE]) {
    const w = new SimWorld(1, { latencyMaxMs: 1 });
    const v = await simVolume(w, { syncLog: true, slots: 3 });
    const start = (nr: number) => SimMount.start(w.host(nr), v, { background: false });
    const [{ kernel, client }] = await w.run(Promise.all([start(1), start(2)]));
    const { ino } = await w.run(kernel.create(ROOT_INO, 'file'));
    const block = await w.run(readQuorumBlock(v.meta, 2, client.vol.metaSuper.hdr.fsid));
    await w.run(kernel.write(ino, 0, new Uint8Array(4096)));
    for (const kind of [QUORUM_EVENT_ELECT, event]) quorumEvent(block, kind).term = 100;
    v.meta.writeSync((QUORUM_BLKNO + 2) * BLOCK_SM_SIZE, encodeQuorumBlock(block));
    kernel.fsync(ino).catch(() => null);
    await w.run(w.clock.sleep(50));
    t.equal(client.counters.get('sync_log_fsyncs'), 0);
    t.equal(client.client.isConnected, event === QUORUM_EVENT_ELECT);
    t.equal(client.counters.get('sync_log_records'), 1);
  }
});

for (const [name, detectedBy, symptom, apply] of MUTATIONS) {
  t.test(`mutation: ${name}`, async (t) => {
    t.teardown(apply());
    t.match(await outcome(CASES[detectedBy]), symptom);
  });
}
