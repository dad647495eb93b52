/**
 * `check` identifies every kind of corruption.
 *
 * Each case puts an overlay on a consistent volume, breaks one rule, and recomputes all checksums.
 * It lists exactly the expected kinds of findings: the intended one and its consequences. The last
 * test fails if no case produces some kind.
 */
import t from 'tap';
import { KINDS, checkVolume } from '../../host/tools/check.js';
import type { CheckReport, FindingId } from '../../host/tools/check.js';
import type { VolumeEditor } from '../lib/damage.js';
import { skipWithoutZstd } from '../lib/shared.js';
import { corruptionGroups } from '../lib/corruption_groups.js';

/** Kinds that need conditions a case cannot make from a volume alone. */
const NOT_FROM_DAMAGE: FindingId[] = ['CHK_INTERNAL', 'CHK_BLOCK_READ',
  // test/repair/devices.slow.test.ts has these.
  'CHK_SUPER_LOCKED', 'CHK_SUPER_OUTDATED', 'CHK_DATA_MISSING',
  // test/repair/sync_log.slow.test.ts has this.
  'CHK_SYNC_LOG'];

t.test('corruption', { skip: skipWithoutZstd(), jobs: 1 }, async (t) => {
  const check = (v: VolumeEditor): Promise<CheckReport> => checkVolume(v.meta, v.data);
  const seen = new Set<FindingId>();

  for (const [name, base, r, cases] of await corruptionGroups(t)) {
    await t.test(name, async (t) => {
      const clean = await check(base);
      t.strictSame(clean.findings, [], 'consistent before');
      for (const c of cases) {
        const v = base.fork();
        c.corrupt(v, r);
        const report = await check(v);
        const list = c.note === true ? report.notes : report.findings;
        const ids = [...new Set(list.map((f) => f.id))].sort();
        ids.forEach((id) => seen.add(id));
        const want = [c.id, ...c.also ?? []].sort();
        if (!t.strictSame(ids, want, `${c.id}: ${c.what}`)) {
          for (const f of list.slice(0, 5)) t.comment(JSON.stringify(f));
        }
      }
    });
  }
  await t.test('every kind of finding has a case', async (t) => {
    const missing = (Object.keys(KINDS) as FindingId[])
      .filter((id) => !seen.has(id) && !KINDS[id].startsWith('note:')
        && !NOT_FROM_DAMAGE.includes(id));
    t.strictSame(missing, []);
  });
});
