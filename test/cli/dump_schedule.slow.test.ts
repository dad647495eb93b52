/** Scheduled metadata dumps take at most a tenth of the time, and small ones stay hourly. */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { DumpSchedule, WorkTimer } from '../../host/admin/dump_schedule.js';
import { tempDir } from '../lib/shared.js';

const HOUR_SEC = 3600;
const { dir, remove } = tempDir('scoutfs-dump-schedule');
t.teardown(remove);

const io = { err: (line: string): void => { t.fail(line); } };
const path = join(dir, 'last.dump');
fs.writeFileSync(path, '');

/** The hours between the starts of the first dumps, with a timer that fires hourly. */
function periodsOf(busySec: number, stallSec = 0): number[] {
  const schedule = new DumpSchedule(`${busySec}-${stallSec}`, dir);
  const starts: number[] = [];

  for (let startSec = 0, endSec = 0; starts.length < 3; startSec += HOUR_SEC) {
    if (startSec < endSec || schedule.postponingRun(startSec, dir) !== null) continue;
    starts.push(startSec);

    let nowSec = startSec;
    const timer = new WorkTimer({ monotonicMs: () => nowSec * 1000 });
    for (const stepSec of [stallSec, ...new Array<number>(busySec).fill(1)]) {
      nowSec += stepSec;
      timer.noteProgress();
    }

    endSec = nowSec;
    schedule.record(io, { startSec, endSec, workSec: timer.workMs / 1000, status: 0, path });
  }
  return starts.slice(1).map((sec, i) => (sec - (starts[i] as number)) / HOUR_SEC);
}

void t.test('the period in hours', async (t) => {
  t.strictSame(periodsOf(25), [1, 1]);
  t.strictSame(periodsOf(360), [1, 1]);
  t.strictSame(periodsOf(361), [2, 2]);
  t.strictSame(periodsOf(8 * HOUR_SEC), [80, 80]);
  t.strictSame(periodsOf(25, 10 * HOUR_SEC), [11, 11], 'the first run after a stall dumps');
});

void t.test('when in doubt, a dump is due', async (t) => {
  const schedule = new DumpSchedule('1', dir);
  const run = { startSec: 400, endSec: 1000, workSec: 600, status: 3, path };
  schedule.record(io, run);
  t.strictSame(schedule.postponingRun(1001, dir), run);
  t.strictSame(schedule.postponingRun(1001, path), run);
  t.equal(schedule.postponingRun(999, dir), null, 'the clock has gone back');
  t.equal(schedule.postponingRun(1001, join(dir, 'other')), null, 'another destination');
  t.equal(new DumpSchedule('2', dir).postponingRun(1001, dir), null, 'another volume');

  const changes = {
    'a short dump': { workSec: 300 },
    'a deleted dump': { path: join(dir, 'deleted.dump') },
    'more work than time': { workSec: 1e9 },
    'a start after the end': { startSec: 1e9 },
    'a negative start': { startSec: -1e9, workSec: 1e9 },
  };
  for (const [title, change] of Object.entries(changes)) {
    schedule.record(io, { ...run, ...change });
    t.equal(schedule.postponingRun(1001, dir), null, title);
  }

  schedule.record(io, run);
  schedule.makeDue();
  t.equal(schedule.postponingRun(1001, dir), null);
  fs.writeFileSync(join(dir, '1'), '{"endSec":1000');
  t.equal(schedule.postponingRun(1001, dir), null, 'a truncated record');
});
