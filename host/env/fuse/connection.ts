/**
 * A FUSE connection as the protocol row sees it: `device.ts` is the kernel's, and tests put
 * simulated ones and older kernels' in its place.
 */
import type { Slot, SlotPool } from './slots.js';

/** Why the device stopped. */
export type FuseEnd = 'unmounted' | 'aborted' | 'closed';

export interface FuseHandlers {
  /**
   * A request of `lenBytes` at REQUEST_OFF of `slot`. Runs to its end in this call. A handler
   * that needs the memory longer calls `slot.hold()`.
   */
  request(slot: Slot, lenBytes: number): void;
  /**
   * When the request before this call began and ended, on the clock of `Clock.monotonicMs`. The
   * device reads it anyhow, to have timers served in time: measuring requests costs no reading.
   */
  served(fromMs: number, toMs: number): void;
  /** Whether no request waits for something that the event loop brings soon. */
  idle(): boolean;
  /** Called while no request is there. @returns whether the time was used for something */
  spareMoment(): boolean;
  /** No more requests will come. Called once. */
  end(why: FuseEnd): void;
}

/** See the head of this file. */
export interface FuseDevice {
  readonly slots: SlotPool;
  /** The kernel's release; absent for a simulated kernel. */
  readonly release?: string | undefined;
  /** Where replies are composed, from their header on; contents live for one tick. */
  readonly replyBytes: Uint8Array;
  readonly replyView: DataView;
  start(handlers: FuseHandlers): void;
  /** Sends the first `lenBytes` of `replyBytes`. @returns 0 or a negative errno */
  reply(lenBytes: number): number;
  /** Sends the header in `replyBytes` followed by `data`, without copying it. @returns as reply */
  replyData(data: Uint8Array): number;
  /** Writes a notification from a thread that may sleep. @returns 0 or a negative errno */
  notify(message: Uint8Array): Promise<number>;
  /** Writes a notification that never sleeps. @returns as notify */
  notifySync(message: Uint8Array): number;
  /**
   * Serves, before it returns, what the kernel has put into the queue by now; not in a handler.
   * Missing where requests are read by threads.
   */
  catchUp?(): void;
  /** Stops reading and closes the descriptor. */
  close(): void;
}
