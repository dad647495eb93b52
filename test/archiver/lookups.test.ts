/** Binary search and the bounded cache. */
import t from 'tap';
import { BoundedCache } from '../../host/util/bounded_cache.js';
import { lowerBound } from '../../host/util/lower_bound.js';

t.test('lowerBound counts the items before a key', async (t) => {
  const keys = [0, 1, 2, 3, 4, 5, 6];
  for (const items of [[], [3], [1, 5], [1, 3, 3, 3, 5]]) {
    t.strictSame(keys.map((key) => lowerBound(items, (item) => item < key)),
      keys.map((key) => items.filter((item) => item < key).length));
  }
});

t.test('only a new key empties a full cache', async (t) => {
  const cache = new BoundedCache<string, number | null>(2);
  cache.set('a', null).set('b', 1).set('b', 2);
  t.equal(cache.getOrCompute('a', () => 9), null);
  t.strictSame([...cache], [['a', null], ['b', 2]]);

  t.equal(cache.getOrCompute('c', () => 3), 3);
  t.strictSame([...cache], [['c', 3]]);
});
