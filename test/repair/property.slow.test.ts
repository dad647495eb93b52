/**
 * A few seeds of the property test of repair (property.ts); 500 in the nightly run.
 */
import t from 'tap';
import { BLOCK_LG_SIZE, BLOCK_SM_SIZE } from '../../host/core/format.js';
import { walkContext, walkVolume } from '../../host/tools/check/walk.js';
import { readOfflineSuper } from '../../host/disk/super.js';
import { nightly } from '../lib/mounted.js';
import { SEEDED, seedRange } from '../lib/seeds.js';
import { skipWithoutZstd, tempDir } from '../lib/shared.js';
import { compare, contentsOf } from './oracle.js';
import { runSeed, volumeOfSeed } from './property.js';
import { agedVolume, volumeMaker } from './volumes.js';

const SEEDS = seedRange(nightly() ? 500 : 11);

t.test('random corruption', { ...SEEDED, skip: nightly() && skipWithoutZstd() }, async (t) => {
  const { dir, remove } = tempDir('scoutfs-repair');
  t.teardown(remove);
  const make = volumeMaker(dir);
  const statuses = new Set<string>();
  for (const seed of SEEDS) {
    const smallVolume = seed % 2 === 0 ? 'aged-v1' : 'shared-3';
    const name = nightly() ? volumeOfSeed(seed) : smallVolume;
    const r = await runSeed(await make(name), seed, nightly() && seed % 50 === 3);
    statuses.add(r.report.status);
    t.strictSame(r.violations, [], `seed ${seed} on ${name}: ${r.what}`);
  }
  // A few chosen seeds need not have both.
  if (SEEDS.length < 10) return;
  t.ok(statuses.has('repaired') && statuses.has('repaired-with-loss'), 'both outcomes occurred');
});

void t.test('logs_root and a leaf of the last commit are lost after a crash', async (t) => {
  const base = await agedVolume({ seed: 2, files: 120, mounts: 1, crashes: true });
  const before = await contentsOf(base.meta);
  const { sb } = await readOfflineSuper(base.meta);
  const leaves: number[] = [];
  walkVolume(walkContext(base.meta, sb, { items: { wanted: ({ ref, level }) => {
    if (level === 0 && ref.blkno !== sb.fsRoot.ref.blkno) leaves.push(ref.blkno);
    return level > 0;
  } } }));
  t.ok(leaves.length > 1, 'the log tree has a parent');
  for (const leaf of leaves) {
    const pair = base.fork();
    for (const blkno of [sb.logsRoot.ref.blkno, leaf]) {
      pair.meta.poke(blkno * BLOCK_LG_SIZE, new Uint8Array(BLOCK_SM_SIZE));
    }
    const report = await pair.repair();
    t.strictSame(compare(before, await contentsOf(pair.meta), report,
      { leaves: [], hasHiddenFlip: false }).violations, [], `leaf ${leaf}`);
  }
});
