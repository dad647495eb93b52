/**
 * Limits the threads that a directory target takes from Node's pool, because every call to a dead
 * NFS server keeps its thread.
 *
 * Invariant: the limit applies to a directory, however many contexts have opened it.
 */
import { Gate } from '../../util/async.js';

/** 6 of 16 threads: four uploads in fsync cannot take them all, and two hung targets leave 4. */
const POOL_FRACTION = 3 / 8;

export class DirectoryThreads {
  private readonly gates = new Map<string, Gate>();

  constructor(private readonly poolSize: number) {}

  gateOf(root: string): Gate {
    const gate = this.gates.get(root) ??
      new Gate(Math.max(1, Math.round(POOL_FRACTION * this.poolSize)));
    this.gates.set(root, gate);
    return gate;
  }
}
