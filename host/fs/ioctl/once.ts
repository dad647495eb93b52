/**
 * Asynchronous results that a step waits for: from the server, a device or a lockless reader.
 *
 * The step's first run starts the request and throws an interruptible `Wait`. Later runs get the
 * cached result.
 */
import type { Key } from '../../core/format.js';
import type { Batch } from '../../mount/committed.js';
import { Wait } from '../../mount/op.js';
import type { Step } from './frame.js';

/** @returns a function that returns the result, or throws `Wait` until it is available */
export function once<T>(fetch: () => Promise<T>): () => T {
  let result: { value: T } | null = null;
  return () => {
    if (result !== null) return result.value;
    throw new Wait(fetch().then((value) => { result = { value }; }));
  };
}

export interface LoggedDeps {
  /** See `Trans.commitLogged`. */
  commitLogged?(): Promise<void> | null;
}

/** Delays a step that reads committed state until that includes this mount's earlier fsyncs. */
export function afterFsyncs(d: LoggedDeps, step: Step): Step {
  let isCommitted = false;
  return (op) => {
    const commit = isCommitted ? null : d.commitLogged?.() ?? null;
    if (commit !== null) throw new Wait(commit.then(() => { isCommitted = true; }));
    isCommitted = true;
    return step(op);
  };
}

/**
 * A step that writes up to `max` committed records to `addr`, one batch at a time. `read` gets the
 * key to continue from and the remaining capacity.
 */
export function batches(addr: bigint, max: number, first: Key,
  read: (from: Key, room: number) => Promise<Batch>): Step {
  let from: Key | null = first;
  let at = addr;
  let result = 0;
  let batch: Batch | null = null;
  return () => {
    if (batch === null && from !== null && result < max) {
      throw new Wait(read(from, max - result).then((b) => { batch = b; }));
    }
    if (batch === null) return { result };
    const stores = [{ addr: at, bytes: batch.records }];
    result += batch.nr;
    at += BigInt(batch.records.length);
    from = batch.next;
    batch = null;
    return { result, stores, more: from !== null && result < max };
  };
}
