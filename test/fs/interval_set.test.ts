/**
 * `IntervalSet` against a set of single numbers.
 */
import t from 'tap';
import { IntervalSet } from '../../host/util/interval_set.js';
import { seeded } from '../lib/core.js';

const END = 24;

t.test('random additions and deletions', (t) => {
  const below = seeded(1);
  const set = new IntervalSet();
  const model = Array.from({ length: END + 1 }, () => false);
  const wrong = [];

  for (let step = 0; step < 5000; step++) {
    const [start, end, isAdded] = [below(END), below(END), below(2) === 0];
    if (isAdded) set.add(start, end);
    else set.delete(start, end);
    model.fill(isAdded, start, end);

    const intervals = model.filter((has, n) => has && model[n - 1] !== true).length;
    const agrees = model.every((_, n) => set.firstAbsent(n) === model.indexOf(false, n));
    if (!agrees || set.intervals !== intervals) wrong.push(step);
  }
  t.strictSame(wrong, []);
  t.end();
});
