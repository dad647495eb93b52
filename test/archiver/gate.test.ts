/** `Gate`, the archive manager's mutex: its limit, its order, and tasks that fail. */
import t from 'tap';
import { Gate } from '../../host/util/async.js';
import { SimClock } from '../lib/simclock.js';

const CASES = [
  { max: 1, starts: ['a 0', 'b 10', 'c 20', 'd 30', 'e 40'] },
  { max: 2, starts: ['a 0', 'b 0', 'c 10', 'd 10', 'e 20'] },
];

for (const { max, starts } of CASES) {
  void t.test(`a gate of ${max} admits tasks in FIFO order, also after a failure`, async (t) => {
    const gate = new Gate(max);
    for (const round of ['a new queue', 'a queue that has been emptied']) {
      const clock = new SimClock();
      const started: string[] = [];
      const tasks = ['a', 'b', 'c', 'd', 'e'].map((name) => gate.run(async () => {
        started.push(`${name} ${clock.monotonicMs()}`);
        await clock.sleep(10);
        if (name === 'b') throw new Error('failed');
        return name;
      }).catch(() => 'failed'));
      t.ok(gate.hasQueue);

      t.strictSame(await clock.until(Promise.all(tasks)), ['a', 'failed', 'c', 'd', 'e']);
      t.strictSame(started, starts, round);
      t.notOk(gate.hasQueue);
    }
  });
}
