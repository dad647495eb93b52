/** Small workloads of the tape benchmark: the agent and the tape program keep the drives streaming. */
import t from 'tap';
import { restoreDirectory, write } from '../../bench/tape/workloads.js';

const SETUP = { pipeMbPerSec: 600 };

void t.test('40 containers on two drives share their flushes and one read-back', async (t) => {
  const { counters: { loads, flushes, reversals }, warnings } = await write({ ...SETUP, drives: 2 }, 40);
  t.strictSame({ loads, reversals, warnings }, { loads: 2, reversals: 2, warnings: [] });
  t.ok(flushes <= 6, `${flushes} flushes`);
});

void t.test('a restore loads each cartridge once, and never stops it', async (t) => {
  const { counters } = await restoreDirectory({ ...SETUP, isSampled: true });
  t.hasStrict(counters, { loads: 3, flushes: 0, reversals: 0, stops: 0 });
});
