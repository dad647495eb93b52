/**
 * A map with a limited number of entries, for values that can be computed again.
 *
 * A new key empties a full cache. Its users scan in order, so tracking the least recently used
 * entry would slow every hit and save few misses.
 *
 * Use `getOrCompute`: the inherited `getOrInsert` and `getOrInsertComputed` bypass the limit.
 */
export class BoundedCache<K, V> extends Map<K, V> {
  constructor(private readonly entriesMax: number) {
    super();
  }

  override set(key: K, value: V): this {
    if (this.size >= this.entriesMax && !this.has(key)) this.clear();
    return super.set(key, value);
  }

  /** A promise is cached like any other value, so concurrent callers share it and its rejection. */
  getOrCompute(key: K, compute: () => V): V {
    const cached = this.get(key);
    if (cached !== undefined) return cached;

    const value = compute();
    this.set(key, value);
    return value;
  }
}
