/**
 * Divides Node's thread pool among the directory targets of this process, because every call to a
 * dead NFS server keeps its thread.
 *
 * Invariants
 *   - a directory gets at most half of the pool, however many contexts have opened it
 *   - all together leave a quarter, unless each would then have fewer than `THREADS_MIN`
 */
import { Gate } from '../../util/async.js';

/** An upload writes during its fsync. */
const THREADS_MIN = 2;

export class DirectoryThreads {
  private readonly gates = new Map<string, Gate>();

  constructor(private readonly poolSize: number) {}

  gateOf(root: string): Gate {
    const gate = this.gates.get(root) ?? new Gate(Math.max(1, Math.floor(this.poolSize / 2)));
    this.gates.set(root, gate);

    const share = Math.max(THREADS_MIN, Math.floor(0.75 * this.poolSize / this.gates.size));
    for (const each of this.gates.values()) each.lowerTo(share);
    return gate;
  }
}
