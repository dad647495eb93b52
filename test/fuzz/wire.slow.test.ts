/**
 * A short run of the protocol fuzzer. scripts/nightly sends about a million messages per side.
 */
import t from 'tap';
import { nightly } from '../lib/mounted.js';
import { fractionOf, isFirstRange, reportTo, seedRange } from '../lib/seeds.js';
import { SIDE_NAMES, fuzzWire, totalsText } from './wire.js';

const SEEDS = seedRange(nightly() ? 800 : 2);
/** Cases differ in length. These fractions of the seeds give each side as many messages. */
const FRACTIONS: Readonly<Record<string, number>> = { server: 1, client: 0.875, quorum: 0.325 };

t.setTimeout(nightly() ? 8 * 3600 * 1000 : 300_000);

for (const side of SIDE_NAMES) {
  t.test(`malformed messages to: ${side}`, async (t) => {
    const count = fractionOf(SEEDS, FRACTIONS[side] ?? 1).length;
    const totals = await fuzzWire(side, SEEDS[0] ?? 1, count, reportTo(t));
    t.strictSame(totals.failures, []);
    t.comment(totalsText(side, totals));
    t.equal(totals.cases, count, 'all of them');
    if (!isFirstRange()) return;

    t.ok(totals.messages > count * 200, `${totals.messages} messages`);
    t.ok(totals.refused + totals.closed > totals.messages / 50, 'many are refused');
  });
}
