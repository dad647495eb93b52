/**
 * Lists the catalogue on the targets again and again.
 *
 * A long history takes many requests to list, and it usually changes only at its end. So only the
 * newest parts are listed, unless the tables or the reachable targets have changed.
 *
 * Invariant: a change among the older parts, such as expiry, is missed for at most a minute.
 */
import { TABLE_PREFIX } from '../catalogue/index/table.js';
import type { PartStore } from '../catalogue/part_store.js';
import type { Recovery } from '../restore/recovery.js';

/** With the tables, this many parts fit into one reply of S3. */
const NEWEST_PARTS = 500;
const WHOLE_MS = 60_000;
const WATCH_MS = 10_000;

/** Ends the work on a listing, because this one is better. */
export class Superseded extends Error {
  constructor(readonly store: PartStore) {
    super('the listing is superseded');
  }
}

function outlineOf({ reachable, others }: PartStore): string {
  const tables = others.map(({ key }) => key).filter((key) => key.startsWith(TABLE_PREFIX));
  return [...reachable.map(({ name }) => name), ...tables].join('\n');
}

export class PartLister {
  /** The last listing that had all parts, and when it began. */
  private whole: { store: PartStore; startMs: number };
  private isFirst = true;

  constructor(private readonly recovery: Recovery) {
    this.whole = { store: recovery.store, startMs: this.nowMs() };
  }

  /** The first result is the listing that the recovery has just made. */
  async list(mustBeWhole: boolean): Promise<PartStore> {
    const { store: earlier, startMs: earlierMs } = this.whole;
    if (this.isFirst) {
      this.isFirst = false;
      return earlier;
    }

    const startMs = this.nowMs();
    const from = earlier.parts.at(-NEWEST_PARTS)?.number;
    if (from !== undefined && !mustBeWhole && startMs - earlierMs < WHOLE_MS) {
      const newest = await this.listFrom(from);
      if (outlineOf(newest) === outlineOf(earlier)) return newest.withPartsBefore(from, earlier);
    }

    this.whole = { store: await this.listFrom(0), startMs };
    return this.whole.store;
  }

  /**
   * For long work on a listing. It lists again in the background, while the result is being called.
   * @returns a function that throws Superseded once a listing is better
   */
  watch(isBetter: (store: PartStore) => Promise<boolean>): () => void {
    let nextMs = this.nowMs() + WATCH_MS;
    let better: PartStore | undefined;
    const probe = async (): Promise<void> => {
      const store = await this.listFrom(0);
      if (await isBetter(store)) better = store;
    };

    return () => {
      if (better !== undefined) throw new Superseded(better);
      if (this.nowMs() < nextMs) return;

      nextMs = Infinity;
      void probe().catch(() => undefined).then(() => { nextMs = this.nowMs() + WATCH_MS; });
    };
  }

  private listFrom(number: number): Promise<PartStore> {
    const { recovery } = this;
    // A routine call spares two reads of the marker, each of which starts a program for a tape.
    return recovery.targets.list(recovery.store.archive, number, { isRoutine: true });
  }

  private nowMs(): number {
    return this.recovery.effects.clock.monotonicMs();
  }
}
