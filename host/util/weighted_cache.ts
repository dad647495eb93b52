/**
 * A cache of bounded weight for a process that stays, with an optional lifetime of its entries.
 *
 * Entries live in two generations. A hit moves an entry into the young one. When that has half the
 * weight, the old one is dropped. This approximates LRU without bookkeeping on each hit.
 *
 * Invariants
 *   - a generation has at most half of `weightMax`, or a single entry
 *   - concurrent callers share a promise, but a rejected one is not kept
 *   - a hit does not extend the lifetime, which starts before the value is computed
 */

export interface Lifetime {
  clock: { monotonicMs(): number };
  lifeMs: number;
}

/** A function gives the weight of a promise's result. Until then, the promise weighs 1. */
export type Weight<V> = number | ((value: Awaited<V>) => number);

interface Entry<V> {
  value: V;
  weight: number;
  untilMs: number;
}

export class WeightedCache<K, V> {
  private young = new Map<K, Entry<V>>();
  private old = new Map<K, Entry<V>>();
  private youngWeight = 0;

  constructor(private readonly weightMax: number, private readonly lifetime?: Lifetime) {}

  get(key: K): V | undefined {
    const young = this.young.get(key);
    const entry = young ?? this.old.get(key);
    if (entry === undefined) return undefined;

    if (this.lifetime !== undefined && this.lifetime.clock.monotonicMs() >= entry.untilMs) {
      this.delete(key);
      return undefined;
    }

    if (young === undefined) this.enter(key, entry);
    return entry.value;
  }

  /** @returns the value */
  set(key: K, value: V, weight: Weight<V> = 1): V {
    const { lifetime } = this;
    const untilMs = lifetime ? lifetime.clock.monotonicMs() + lifetime.lifeMs : Infinity;
    const weigh = typeof weight === 'number' ? () => weight : weight;
    if (!(value instanceof Promise)) {
      this.enter(key, { value, weight: weigh(value as Awaited<V>), untilMs });
      return value;
    }

    const entry = { value, weight: typeof weight === 'number' ? weight : 1, untilMs };
    const isCached = (): boolean => (this.young.get(key) ?? this.old.get(key)) === entry;
    this.enter(key, entry);
    value.then((result: Awaited<V>) => {
      if (typeof weight === 'number' || !isCached()) return;
      this.enter(key, { value, weight: weight(result), untilMs });
    }, () => {
      if (isCached()) this.delete(key);
    });
    return value;
  }

  getOrCompute(key: K, compute: () => V, weight?: Weight<V>): V {
    const cached = this.get(key);
    if (cached !== undefined) return cached;

    return this.set(key, compute(), weight);
  }

  delete(key: K): void {
    this.youngWeight -= this.young.get(key)?.weight ?? 0;
    this.young.delete(key);
    this.old.delete(key);
  }

  clear(): void {
    this.young.clear();
    this.old.clear();
    this.youngWeight = 0;
  }

  private enter(key: K, entry: Entry<V>): void {
    this.delete(key);
    if (this.young.size > 0 && this.youngWeight + entry.weight > this.weightMax / 2) {
      this.old = this.young;
      this.young = new Map();
      this.youngWeight = 0;
    }

    this.young.set(key, entry);
    this.youngWeight += entry.weight;
  }
}
