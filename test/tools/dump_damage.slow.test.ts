/**
 * Dumps preserve corruption: `scoutfs check` reports the same findings for the loaded volume as for
 * the original. An anonymous dump of a corrupt volume can also be made and loaded.
 */
import { join } from 'node:path';
import t from 'tap';
import { checkVolume } from '../../host/tools/check.js';
import type { CheckReport } from '../../host/tools/check.js';
import { readOfflineSuper, writeSuper } from '../../host/disk/super.js';
import { dumpTo, loadFrom } from '../lib/dumps.js';
import { MemDevice } from '../lib/memdevice.js';
import { nightly } from '../lib/mounted.js';
import { skipWithoutZstd, tempDir } from '../lib/shared.js';
import { corruptionGroups } from '../lib/corruption_groups.js';

/** One of so many cases. */
const EVERY = nightly() ? 1 : 9;

function findingsOf({ findings, notes }: CheckReport): string[] {
  return [...findings, ...notes].map((f) => `${f.id} ${f.message} ${f.path ?? ''}`);
}

t.test('corrupt volumes', { skip: skipWithoutZstd() }, async (t) => {
  const { dir, remove } = tempDir('scoutfs-dump');
  t.teardown(remove);
  const path = join(dir, 'dump');
  let nr = 0;
  for (const [group, base, samples, cases] of await corruptionGroups(t)) {
    // A corrupt super block leaves no volume to dump, or is on the data device.
    if (group === 'super blocks') continue;
    for (const c of cases) {
      if (nr++ % EVERY !== 0) continue;
      const v = base.fork();
      c.corrupt(v, samples);
      const before = await checkVolume(v.meta, v.data);
      const what = `${c.id}: ${c.what}`;
      await dumpTo(path, v.meta);
      const [meta, data] = [new MemDevice('m', v.meta.sizeBytes), new MemDevice('d', v.data.sizeBytes)];
      await loadFrom(path, meta, data);
      // A load advances these counters, which would hide numbers that are too high for them.
      const { block, sb } = await readOfflineSuper(meta);
      const { seq, nextIno } = v.sb();
      await writeSuper(meta, block, { ...sb, seq, nextIno });
      t.strictSame(findingsOf(await checkVolume(meta, data)), findingsOf(before), what);
      await dumpTo(path, v.meta, { anonymous: true });
      await loadFrom(path, meta, data, { force: true });
      t.ok((await checkVolume(meta, data)).summary.items > 0, `${what}, anonymous`);
    }
  }
});
