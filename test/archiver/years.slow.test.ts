/**
 * Years of administration in simulation (`years/years.ts`): every version that was reported as
 * copied can be restored for `keep`. The nightly run has 500 seeds, with more events each.
 */
import t from 'tap';
import { nightly } from '../lib/mounted.js';
import { SEEDED, seedRange } from '../lib/seeds.js';
import type { Options } from './years/years.js';
import { EVENT_NAMES, simulateYears } from './years/years.js';

const SEEDS = seedRange(nightly() ? 500 : 4);
/** The default run divides all classes of events among its seeds. */
const OPTIONS: Options = nightly() ? { length: 8 }
  : { sequence: (seed) => EVENT_NAMES.filter((_, i) => (i + seed) % SEEDS.length === 0) };

void t.test('routine administration loses no version', SEEDED, async (t) => {
  const counts: Record<string, number> = {};
  for (const seed of SEEDS) {
    const summary = await simulateYears([seed], OPTIONS);
    t.strictSame(summary.failures, [], `seed ${seed}`);
    for (const [what, count] of Object.entries(summary.counts)) {
      counts[what] = (counts[what] ?? 0) + count;
    }
  }
  // A few random sequences need not have every event.
  if (nightly() && SEEDS.length < 50) return;

  for (const what of [...EVENT_NAMES.map((name) => `event ${name}`), 'versions restored',
    'released files read', 'expiries checked', 'deletedObjects', 'healedCopies', 'repackedCopies',
    'merges', 'targets lost', 'targets rolled back', 'objects unreadable',
    'dumps rolled forward', 'files restored as released', 'purges completed']) {
    t.ok((counts[what] ?? 0) > 0, `the runs had ${what}`);
  }
});

void t.test('a seed repeats exactly, also with additional audits', async (t) => {
  const traceOf = async (auditAll: boolean): Promise<string[]> => {
    const lines: string[] = [];
    await simulateYears([1],
      { events: ['agent'], length: 1, auditAll, trace: (line) => lines.push(line) });
    return lines;
  };
  t.strictSame(await traceOf(true), await traceOf(false));
});
