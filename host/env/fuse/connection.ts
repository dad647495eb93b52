/**
 * A FUSE connection as the protocol layer sees it. `device.ts` implements it for the kernel; tests
 * substitute simulated and older kernels.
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
   * The start and end of the previous request, on the clock of `Clock.monotonicMs`. The device
   * reads the clock anyway to keep timers on time, so measuring latency needs no extra reading.
   */
  served(fromMs: number, toMs: number): void;
  /** True unless a request is waiting for something that the event loop will deliver soon. */
  idle(): boolean;
  /** Called when no request is pending. @returns whether it did any work */
  doIdleWork(): boolean;
  /** No more requests will come. Called once. */
  end(why: FuseEnd): void;
}

/** Passes a connection on to the next program of this process. */
export interface DeviceHandover {
  /** Whether no other thread uses the descriptor. Call `catchUp` first. */
  isIdle(): boolean;
  /** Reads and answers nothing more, and leaves the descriptor open. */
  stop(): void;
}

/** See the head of this file. */
export interface FuseDevice {
  readonly slots: SlotPool;
  /** The kernel's release; absent for a simulated kernel. */
  readonly release?: string | undefined;
  /** Where replies are composed, from their header on; contents live for one tick. */
  readonly replyBytes: Uint8Array;
  readonly replyView: DataView;
  /** Undefined if threads block on the descriptor, and once the connection has ended. */
  readonly handover?: DeviceHandover | undefined;
  start(handlers: FuseHandlers): void;
  /** Sends the first `lenBytes` of `replyBytes`. @returns 0 or a negative errno */
  reply(lenBytes: number): number;
  /** Sends the header in `replyBytes` followed by `data`, without copying it. @returns as reply */
  replyData(data: Uint8Array): number;
  /** Like `replyData`, from a pool thread. `data` must stay unchanged until it has returned. */
  replyFromPool(data: Uint8Array): Promise<number>;
  /** Writes a notification from a thread that may sleep. @returns 0 or a negative errno */
  notify(message: Uint8Array): Promise<number>;
  /** Like `notify`, but the kernel cannot read the last byte. Absent in a simulated kernel. */
  notifyUnreadable?(message: Uint8Array): Promise<number>;
  /** Writes a notification that never sleeps. @returns as notify */
  notifySync(message: Uint8Array): number;
  /**
   * Synchronously serves the requests that the kernel has queued so far. Must not be called from a
   * handler. Absent if requests are read by threads.
   */
  catchUp?(): void;
  /** Stops reading and closes the descriptor. */
  close(): void;
}
