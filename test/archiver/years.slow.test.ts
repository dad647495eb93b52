/**
 * Years of administration in simulation (`years/years.ts`): every version that was reported as
 * copied can be restored for `keep`. The nightly run has 500 seeds, with more events each.
 */
import t from 'tap';
import { nightly } from '../lib/mounted.js';
import { EVENT_NAMES, simulateYears } from './years/years.js';

/** The short list has every class of events. */
const SEEDS = nightly() ? Array.from({ length: 500 }, (_, i) => i + 1)
  : [15, 28, 40, 41, 162, 242];

void t.test('routine administration loses no version', async (t) => {
  const { failures, counts } = await simulateYears(SEEDS, nightly() ? { length: 8 } : {});
  t.strictSame(failures, []);
  for (const what of [...EVENT_NAMES.map((name) => `event ${name}`), 'versions restored',
    'released files read', 'expiries checked', 'deletedObjects', 'healedCopies', 'repackedCopies',
    'merges', 'targets lost', 'targets rolled back', 'objects unreadable']) {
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
