/**
 * What fsync promises: a sample of the power-cut sweep (sweep.ts), and visibility in the indexes.
 * Both oracles must detect a broken fsync. The nightly run has the full sweep.
 */
import t from 'tap';
import { ROOT_INO } from '../../host/core/constants.js';
import { FSYNC_MUTATIONS, skipFsyncs } from '../cluster/mutations_fsync.js';
import type { Index } from '../lib/fsync_indexes.js';
import { TAGS, probeIndex } from '../lib/fsync_indexes.js';
import { nightly } from '../lib/mounted.js';
import { seedRange } from '../lib/seeds.js';
import type { SimVolumeOptions } from '../lib/simmount.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';
import { countRecords } from '../lib/sync_log_oracle.js';
import { newFigures } from './power.js';
import { figuresText } from './suites.js';
import { sweep } from './sweep.js';

/** Options for mkfs. Every test runs on each kind of volume. */
const VOLUMES: Record<string, SimVolumeOptions> = {
  'default volume': {}, 'sync log': { syncLog: true },
  'sync log with data': { syncLog: true, logsData: true },
};
const LONG = nightly();
const WORKLOADS = seedRange(LONG ? 4 : 1);
const EXTRA_WORKLOADS_MAX = 5;
const SAMPLE = 8;
const INDEXES: readonly Index[] = ['meta_seq', 'data_seq', 'unstable', ...TAGS];

t.setTimeout(LONG ? 3_600_000 : 240_000);

/** The indexes that miss a change after its fsync. A second mount queries the tagged xattrs. */
async function staleIndexes(volume: SimVolumeOptions): Promise<Index[]> {
  const w = new SimWorld(1);
  const v = await simVolume(w, volume);
  const m = await w.run(SimMount.start(w.host(1), v));
  let reader = m;
  const stale: Index[] = [];
  for (const index of INDEXES) {
    // Its open transaction would have held back the walks.
    if (index === 'unstable') reader = await w.run(SimMount.start(w.host(2), v, { slotNr: null }));
    const { ino } = await w.run(m.kernel.create(ROOT_INO, index));
    if ((await w.run(probeIndex(index, m, ino, reader))).length > 0) stale.push(index);
  }
  w.powerCut();
  return stale;
}

for (const [kind, volume] of Object.entries(VOLUMES)) {
  t.test(`${kind}: the indexes show a change after its fsync`, async (t) => {
    t.strictSame(await staleIndexes(volume), []);
    t.teardown(skipFsyncs());
    t.strictSame(await staleIndexes(volume), INDEXES, 'each probe detects a broken fsync');
  });

  t.test(`${kind}: no power cut loses an acknowledged fsync`, async (t) => {
    const figures = newFigures();
    t.teardown(countRecords(figures));
    // Not every workload has a commit that follows a record.
    const lacksComparison = (): boolean => volume.syncLog === true && figures.replaysCompared === 0;
    const [first = 1] = WORKLOADS;
    const end = first + WORKLOADS.length;
    for (let seed = first; seed < end + (lacksComparison() ? EXTRA_WORKLOADS_MAX : 0); seed++) {
      await t.resolves(sweep({ seed, figures, volume, sample: LONG ? Infinity : SAMPLE }));
    }
    t.comment(figuresText(figures));
    t.ok(figures.nested > 0 && figures.unitsLost > 0 && figures.ops.has('fsync'));
    t.equal(figures.recordsReplayed > 0 && figures.replaysCompared > 0, volume.syncLog === true);
  });

  for (const m of FSYNC_MUTATIONS) {
    t.test(`${kind}: the sweep detects ${m.name}`, async (t) => {
      t.teardown(m.apply());
      await t.rejects(sweep({ seed: 1, figures: newFigures(), volume, sample: 4 * SAMPLE }),
        /is no prefix/);
    });
  }
}
