/**
 * Repeats the reads of a target that fail as `down`, which includes a program's "try later".
 *
 * Invariants
 *   - no attempt starts after the budget has passed. The time of failed attempts counts, so a
 *     timeout is not repeated.
 *   - once a read has used up its budget, nothing is repeated until a read succeeds: a dead target
 *     costs one budget, not one for each object
 *   - a repeated `get` or `list` delivers nothing twice
 */
import { hash } from 'node:crypto';
import type { Clock } from '../../env/clock.js';
import { backoffMs } from '../../util/async.js';
import { U64Set } from '../../util/u64_set.js';
import { MARKER_KEY } from './marker.js';
import type { Range, Target } from './target.js';
import { failureOf } from './target.js';

const DELAY_FIRST_MS = 200;
const DELAY_MAX_MS = 2000;

/** How long a read is repeated after its first failure; 0 for a single attempt. */
export interface RetryBudget {
  /** The `get` of a container or a catalogue part. */
  transferMs: number;
  /** Listings, `stat` and the marker, which decide whether the target counts as reachable. */
  probeMs: number;
}

export function withRetries(target: Target, clock: Clock, budget: RetryBudget): Target {
  if (budget.transferMs === 0 && budget.probeMs === 0) return target;
  let [isClosed, isExhausted] = [false, false];

  async function* repeat<T>(budgetMs: number, attempt: () => AsyncIterable<T>):
  AsyncGenerator<T, void> {
    if (budgetMs === 0) {
      yield* attempt();
      return;
    }
    let [spentMs, delayMs] = [0, DELAY_FIRST_MS];
    for (;; delayMs = backoffMs(delayMs, 1, DELAY_MAX_MS)) {
      let progressMs = clock.monotonicMs();
      try {
        for await (const item of attempt()) {
          yield item;
          progressMs = clock.monotonicMs();
        }
        isExhausted = false;
        return;
      } catch (e) {
        if (failureOf(e) !== 'down' || isClosed) throw e;
        spentMs += clock.monotonicMs() - progressMs + delayMs;
        isExhausted ||= spentMs > budgetMs;
        if (isExhausted) throw e;
      }
      await clock.sleep(delayMs);
    }
  }

  async function call<T>(action: () => Promise<T>): Promise<T> {
    const results: T[] = [];
    const once = async function* (): AsyncGenerator<T> { yield await action(); };
    for await (const result of repeat(budget.probeMs, once)) results.push(result);
    return results[0] as T;
  }

  function get(key: string, range?: Range, onProgress?: () => void, signal?: AbortSignal):
  AsyncIterable<Uint8Array> {
    let delivered = 0;
    return repeat(key === MARKER_KEY ? budget.probeMs : budget.transferMs, async function* () {
      // Without a range the size is unknown, so the object is read from its start again.
      let skip = range === undefined ? delivered : 0;
      const rest = range && { offset: range.offset + delivered, length: range.length - delivered };
      for await (const chunk of target.get(key, rest, onProgress, signal)) {
        const fresh = chunk.subarray(Math.min(skip, chunk.length));
        skip -= chunk.length - fresh.length;
        delivered += fresh.length;
        if (fresh.length > 0) yield fresh;
      }
    });
  }

  return {
    name: target.name,
    cold: target.cold,
    get,
    list(prefix, after) {
      if (budget.probeMs === 0) return target.list(prefix, after);
      // Hashes of the keys, by attempt: a target can have more objects than a Set holds.
      const delivered: U64Set[] = [];
      return repeat(budget.probeMs, async function* () {
        const [earlier, own] = [[...delivered], new U64Set()];
        delivered.push(own);
        for await (const entry of target.list(prefix, after)) {
          const id = hash('sha256', entry.key, 'buffer').readBigUInt64LE();
          if (earlier.some((ids) => ids.has(id))) continue;
          own.add(id);
          yield entry;
        }
      });
    },
    stat: (key) => call(() => target.stat(key)),
    thaw: (key, purpose) => call(() => target.thaw(key, purpose)),
    put: (key, data, options) => target.put(key, data, options),
    delete: (key) => target.delete(key),
    unfinished: (prefix) => target.unfinished(prefix),
    abort: (upload) => target.abort(upload),
    locate: (key) => target.locate(key),
    close() {
      isClosed = true;
      target.close();
    },
  };
}
