/** Typed rows, in memory and in scratch space. */
import t from 'tap';
import { Rows } from '../../../host/archiver/spill/rows.js';
import { memoryScratch } from './oracle.js';

const VALUES = [
  0, -1.5, Infinity, NaN, null, undefined, true, -(2n ** 70n), '', 'a\tb\nc', '\ud800', '\x7fi1',
  Buffer.alloc(0), Buffer.from([0, 10, 0x7f, 0xff]), [1n, undefined, [Buffer.from('x')]],
  new Set(['a', 1n]),
  { size: 1n, names: [{ name: Buffer.from('\x7f'), path: null }], absent: undefined },
];

async function all<T>(values: AsyncIterable<T>): Promise<T[]> {
  const found: T[] = [];
  for await (const value of values) found.push(value);
  return found;
}

for (const chars of [Infinity, 50]) {
  const spill = { scratch: memoryScratch, chars };

  void t.test(`values return unchanged and in order (${chars} characters in memory)`, async (t) => {
    await using rows = new Rows<[], unknown>(spill);
    for (const value of VALUES) await rows.add([], value);
    t.strictSame(await all(rows.drain()), VALUES);
  });

  void t.test(`keys sort field by field (${chars} characters in memory)`, async (t) => {
    type Key = [name: string, id: bigint, part: number];
    const keys: Key[] = [['a', 9n, 9], ['a', 9n, 16], ['a', 2n ** 64n - 1n, 0], ['a/b', 0n, 0]];
    await using rows = new Rows<Key, Key>(spill);
    for (const key of keys.toReversed()) await rows.add(key, key);

    t.strictSame(await all(rows.under()), keys);
    t.strictSame(await all(rows.under('a')), keys.slice(0, 3));
    t.strictSame(await all(rows.under('a', 9n)), keys.slice(0, 2));
    t.strictSame(await all(rows.under('b')), []);
  });
}

void t.test('keys and values that would not return unchanged are refused', async (t) => {
  await using rows = new Rows<[string | number], unknown>({ scratch: undefined, chars: 0 });
  t.throws(() => rows.add(['a b'], 0), /no space/);
  t.throws(() => rows.add([-1], 0), /not negative/);
  t.throws(() => rows.add([0], { kinds: new Map() }), /plain objects/);
});
