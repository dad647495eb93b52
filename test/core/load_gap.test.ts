/** Counters after `load-metadata`, with right and wrong clocks, and the jump of data versions. */
import t from 'tap';
import { LOAD_GAP, counterAfterLoad } from '../../host/core/load_gap.js';
import { InodeRec } from '../../host/fs/inode_item.js';

const NOW_SEC = 1_800_000_000;
const at = (sec: number): { sec: number; nsec: number } => ({ sec, nsec: 123_456_789 });

void t.test('a later load of the same dump is ahead of an earlier one', async (t) => {
  for (const [what, dumped, sec] of [
    ['a new volume', 1024, NOW_SEC],
    ['a volume that was loaded a minute ago', (NOW_SEC - 60) * 1e6, NOW_SEC],
    ['a clock at 1970', NOW_SEC * 1e6, 100],
    ['a clock at 1970 and a new volume', 1024, 100],
    ['a clock in the year 3000', 1024, 32_503_680_000],
  ] as const) {
    const first = counterAfterLoad(dumped, at(sec));
    const second = counterAfterLoad(dumped, at(sec + 10));
    t.ok(first >= dumped + LOAD_GAP, `${what}: far ahead of the dump`);
    t.ok(second - first > 9e6, `${what}: ten seconds leave room for millions`);
    t.ok(second < 2 ** 52, `${what}: room remains`);
    t.equal(first % 1024, 0, `${what}: starts a lock group`);
  }
  t.equal(counterAfterLoad(Number.MAX_SAFE_INTEGER, at(NOW_SEC)), Number.MAX_SAFE_INTEGER,
    'a corrupt counter does not overflow');
});

void t.test('data versions jump only across a load', async (t) => {
  const next = (dataVersion: number | bigint, transSeq: number): number | bigint => {
    const inode = Object.assign(new InodeRec(), { dataVersion, dataSeq: 7 });
    inode.newDataVersion(transSeq);
    return inode.dataVersion;
  };
  t.equal(next(5, 7 + LOAD_GAP - 1), 6);
  t.equal(next(5, 7 + LOAD_GAP), 5 + LOAD_GAP);
  t.equal(next(1n << 63n, 7 + LOAD_GAP), (1n << 63n) + BigInt(LOAD_GAP), 'chosen by an archive');
  t.equal(next((1n << 64n) - BigInt(LOAD_GAP), 7 + LOAD_GAP), 1, 'never 0');
});
