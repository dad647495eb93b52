/**
 * A merge join of sorted sequences, which holds only the items of one key in memory.
 */

/**
 * For each key in ascending order, the items that each source has with it.
 * @param sources each is sorted by `keyOf`
 */
export async function* joinSorted<T>(sources: readonly (AsyncIterable<T> | null)[],
  keyOf: (item: T) => string): AsyncGenerator<T[][], void, undefined> {
  const iterators = sources.map((source) => source?.[Symbol.asyncIterator]());
  const read = async (i: number): Promise<{ key: string; item: T } | undefined> => {
    const next = await iterators[i]?.next();
    if (next === undefined || next.done === true) return undefined;
    return { key: keyOf(next.value), item: next.value };
  };
  const heads = [];
  for (const i of sources.keys()) heads.push(await read(i));
  for (;;) {
    let key: string | undefined;
    for (const head of heads) if (head && (key === undefined || head.key < key)) key = head.key;
    if (key === undefined) return;
    const groups = sources.map((): T[] => []);
    for (const [i, group] of groups.entries()) {
      for (let head = heads[i]; head?.key === key; head = heads[i] = await read(i)) {
        group.push(head.item);
      }
    }
    yield groups;
  }
}
