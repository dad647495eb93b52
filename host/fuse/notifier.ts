/**
 * Sends notifications from pool threads, and records what the mount is waiting for in the kernel.
 *
 * A notification occupies its thread until the kernel is done, so their number is limited to leave
 * threads for the device I/O that they wait for. There are two limits:
 *
 *   blocking  may wait for a buffered WRITE or a truncate
 *   prompt    waits at most for READs and writeback, which need no notification
 *
 * Invariant: a buffered WRITE or a truncate that holds up a blocking notification waits without a
 * time limit only for prompt ones. Otherwise it could wait for the thread that waits for it.
 */
import type { FuseDevice } from '../env/fuse/connection.js';
import { poolThreads } from '../env/fuse/device.js';
import type { KernelWait } from '../mount/drain_watch.js';
import { Gate } from '../util/async.js';
import { groupOf } from './nodes.js';

export type NotifyQueue = 'blocking' | 'prompt';

const THREADS_MAX = 16;

function gateFor(poolShare: number): Gate {
  return new Gate(Math.min(THREADS_MAX, Math.ceil(poolThreads() * poolShare)));
}

export class Notifier {
  /** Transfers of callers' memory can block another third of the pool. */
  private readonly gates = { blocking: gateFor(2 / 5), prompt: gateFor(1 / 8) };
  /** Oldest first. A notification that is still queued does not wait for the kernel. */
  private readonly waits = new Set<KernelWait>();
  private lastId = 0;

  constructor(private readonly device: FuseDevice) {}

  /** Whether notifications are waiting for a thread. */
  get isFull(): boolean {
    return this.gates.blocking.hasQueue || this.gates.prompt.hasQueue;
  }

  get oldestId(): number {
    const [wait] = this.waits;
    return wait?.id ?? 0;
  }

  /** @returns 0 or a negative errno */
  send(message: Uint8Array): Promise<number> {
    return this.gates.prompt.run(() => this.device.notify(message));
  }

  sendAttributes(ino: number, message: Uint8Array): Promise<number> {
    return this.gates.prompt.run(() => this.during('attributes', ino, this.device.notify(message)));
  }

  sendPages(ino: number, queue: NotifyQueue, message: Uint8Array): Promise<number> {
    return this.gates[queue].run(() => this.during('pages', ino, this.device.notify(message)));
  }

  /** Records a wait until `work` has settled. */
  async during<T>(step: KernelWait['step'], ino: number, work: Promise<T>): Promise<T> {
    const wait = { step, ino, id: ++this.lastId };
    this.waits.add(wait);
    try {
      return await work;
    } finally {
      this.waits.delete(wait);
    }
  }

  oldestWait(group: number): KernelWait | null {
    for (const wait of this.waits) if (groupOf(wait.ino) === group) return wait;
    return null;
  }
}
