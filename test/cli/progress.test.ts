/**
 * Progress output: rate, time left, and what an unmount is waiting for.
 */
import t from 'tap';
import type { InodeLine } from '../../host/archiver/catalogue/line.js';
import { SyncProgress } from '../../host/archiver/restore/sync_progress.js';
import { startProgress } from '../../host/cli/progress.js';
import { clearStatusLine, writeAboveStatusLine } from '../../host/cli/status_line.js';
import { causeOf } from '../../host/cli/mounting/unmount_wait.js';

const MIB = 1 << 20;

/** A terminal that knows carriage return, newline, erasing and wrapping, and a clock. */
class Screen {
  readonly isTTY = true;
  readonly rows = [''];
  nowMs = 0;
  readonly progress = startProgress(true, { monotonicMs: () => this.nowMs }, this);

  constructor(readonly columns = 60) {}

  write(text: string): void {
    for (const c of text.replaceAll('\r\x1b[K', '\0')) {
      const row = this.rows.pop() ?? '';
      if (c === '\n') this.rows.push(row, '');
      else if (c === '\0') this.rows.push('');
      else this.rows.push(...row.length < this.columns ? [row + c] : [row, c]);
    }
  }
}

t.afterEach(clearStatusLine);

t.test('units, rate and remaining time', async (t) => {
  const cases: [done: number, total: number, unit: string, elapsedMs: number, text: string][] = [
    [0, 100, 'names', 5000, '0% of 100 names [----------------]'],
    [50, 100, 'names', 900, '50% of 100 names [########--------]'],
    [50, 100, 'names', 1000, '50% of 100 names, 50 names/s, 1 s left'],
    [100, 100, 'parts', 2000, '100% of 100 parts, 50 parts/s [################]'],
    [3, 1000, 'parts', 2000, '0% of 1000 parts, 1.5 parts/s, 11 min left'],
    [10, 1_000_000, 'names', 10_000, '0% of 1000000 names, 1.0 names/s, 11.6 d left'],
    [512 * MIB, 2048 * MIB, 'bytes', 4000, '25%, 512.0 MiB of 2.0 GiB, 128.0 MiB/s, 12 s left'],
  ];
  for (const [done, total, unit, elapsedMs, text] of cases) {
    const screen = new Screen();
    screen.progress.update('step', 0, total, unit);
    screen.nowMs = elapsedMs;
    screen.progress.update('step', done, total, unit);
    t.strictSame(screen.rows, [`step: ${text}`]);
    screen.progress.stop();
  }
  const screen = new Screen();
  screen.progress.count('names checked', 9000);
  screen.nowMs = 2000;
  screen.progress.count('names checked', 9100);
  t.strictSame(screen.rows, ['9100 names checked, 50 names/s'], 'earlier work is not in the rate');
});

t.test('warnings appear above the progress line', async (t) => {
  const screen = new Screen(20);
  screen.progress.print('a line\nthat is longer than the terminal');
  writeAboveStatusLine(screen, 'warning\n');
  t.strictSame(screen.rows, ['warning', 'a line?that is long']);
  writeAboveStatusLine(screen, 'two ');
  screen.progress.print('between');
  writeAboveStatusLine(screen, 'writes\n');
  screen.progress.print('after');
  t.strictSame(screen.rows, ['warning', 'two writes', 'after']);
  screen.progress.stop();
  t.strictSame(screen.rows, ['warning', 'two writes', '']);
});

t.test('a restore counts the bytes that it has to write', async (t) => {
  const screen = new Screen();
  const inode = (): InodeLine => ({ mode: 0o100644, size: BigInt(10 * MIB) }) as InodeLine;
  const [existing, sparse, onTape, file] = [inode(), inode(), inode(), {}];
  const restore = new SyncProgress(screen.progress, { done: 0 }, undefined, 30 * MIB);
  restore.finished(existing);
  restore.deferred(onTape);
  restore.finished(onTape);
  restore.wrote(file, 2 * MIB);
  t.match(screen.rows[0], 'restoring: 10%, 2.0 MiB of 20.0 MiB');
  restore.filled(file, sparse);
  restore.finished(sparse);
  screen.nowMs = 2000;
  restore.wrote({}, 4 * MIB);
  t.strictSame(screen.rows, ['restoring: 50%, 6.0 MiB of 12.0 MiB, 2.0 MiB/s, 3 s left']);
});

t.test('what an unmount waits for', async (t) => {
  const server = 'server secs_since 9.0 no server: connecting\n';
  const member = 'member secs_since 3.0 hears no leader\n';
  const device = 'device secs_since 1.5 write /dev/m offset 0\n';
  t.equal(causeOf(`request secs_since 9.0 GET_ROOTS\n${server}`), 'no server: connecting');
  t.equal(causeOf(server + member), 'hears no leader', 'the cause of the other');
  t.equal(causeOf(server + device), 'a device: write /dev/m offset 0');
  t.match(causeOf('request secs_since 9.0 FAREWELL\n'), /^the last quorum members leave together/);
  t.equal(causeOf('request secs_since 9.0 GET_ROOTS\n'), '');
});
