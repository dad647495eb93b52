/**
 * Keeps the result that an interruptible request waited for until the request is retried.
 *
 * An operation that needs a reply from the server, a device or another thread throws `Wait`, so
 * that its caller can be interrupted. It runs again when the reply has arrived. The reply is kept
 * for that one run.
 */
import { Wait } from '../mount/op.js';
import type { Call } from './vfs.js';

export class Outcomes {
  private readonly outcomes = new WeakMap<Call, { value: unknown }>();

  /**
   * The result of `fn`, which is called once, however often the request is retried meanwhile. At
   * most one call per operation. @throws Wait if `fn` returns a promise
   */
  of<T>(call: Call, fn: () => T | Promise<T>): T {
    const outcome = this.outcomes.get(call);
    if (outcome !== undefined) {
      this.outcomes.delete(call);
      return outcome.value as T;
    }
    const got = fn();
    if (!(got instanceof Promise)) return got;
    let wanted = true;
    const ready = got.then((value) => { if (wanted) this.outcomes.set(call, { value }); });
    throw new Wait(ready, {
      abandon: () => {
        wanted = false;
        this.outcomes.delete(call);
      },
    });
  }
}
