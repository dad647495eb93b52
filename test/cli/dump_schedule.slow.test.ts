/** Scheduled metadata dumps take at most a tenth of the time, and small ones stay hourly. */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { DumpSchedule } from '../../host/admin/dump_schedule.js';
import { tempDir } from '../lib/shared.js';

const HOUR_SEC = 3600;
const { dir, remove } = tempDir('scoutfs-dump-schedule');
t.teardown(remove);

const io = { err: (line: string): void => { t.fail(line); } };

/** The times between the starts of the first dumps, with a timer that fires hourly. */
function periodsOf(durationSec: number, status: number): number[] {
  const schedule = new DumpSchedule(`${durationSec}-${status}`, dir);
  const starts: number[] = [];

  for (let nowSec = 0, endSec = 0; starts.length < 3; nowSec += HOUR_SEC) {
    if (nowSec < endSec || schedule.postponingRun(nowSec) !== null) continue;
    starts.push(nowSec);
    endSec = nowSec + durationSec;
    schedule.record(io, { endSec, durationSec, status });
  }
  return starts.slice(1).map((sec, i) => (sec - (starts[i] as number)) / HOUR_SEC);
}

void t.test('the period in hours', async (t) => {
  t.strictSame(periodsOf(25, 0), [1, 1]);
  t.strictSame(periodsOf(360, 0), [1, 1]);
  t.strictSame(periodsOf(361, 0), [2, 2]);
  t.strictSame(periodsOf(8 * HOUR_SEC, 0), [80, 80]);
  t.strictSame(periodsOf(8 * HOUR_SEC, 2), [80, 80], 'a failure takes time too');
});

void t.test('when in doubt, a dump is due', async (t) => {
  const schedule = new DumpSchedule('1', dir);
  const run = { endSec: 1000, durationSec: 600, status: 3 };
  schedule.record(io, run);
  t.strictSame(schedule.postponingRun(1001), run);
  t.equal(schedule.postponingRun(999), null, 'the clock has gone back');
  t.equal(new DumpSchedule('2', dir).postponingRun(1001), null, 'another volume');

  schedule.record(io, { ...run, durationSec: 300 });
  t.equal(schedule.postponingRun(1001), null, 'a short dump');

  schedule.record(io, run);
  schedule.makeDue();
  t.equal(schedule.postponingRun(1001), null);
  fs.writeFileSync(join(dir, '1'), '{"endSec":1000');
  t.equal(schedule.postponingRun(1001), null, 'a truncated record');
});
