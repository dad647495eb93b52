/**
 * Progress output: rate, time left, and what an unmount is waiting for.
 */
import t from 'tap';
import { paceText } from '../../host/cli/progress.js';
import { causeOf } from '../../host/cli/mounting/unmount_wait.js';

t.test('rate and remaining time', async (t) => {
  const cases: [done: number, total: number, elapsedMs: number, text: string][] = [
    [0, 100, 5000, ''], [50, 100, 900, ''], [50, 100, 1000, ', 50/s, 1 s left'],
    [100, 100, 2000, ', 50/s'], [3, 1000, 2000, ', 1.5/s, 11 min left'],
    [10, 1_000_000, 10_000, ', 1.0/s, 11.6 d left'], [2_000_000, 0, 10_000, ', 200000/s'],
  ];
  for (const [done, total, elapsedMs, text] of cases) {
    t.equal(paceText(done, total, elapsedMs), text, `${done} of ${total} in ${elapsedMs} ms`);
  }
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
