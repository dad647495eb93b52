/**
 * The memory that a request reader shares with the main thread (`request_readers.ts`).
 *
 *   STARTING --> IDLE --main--> ASSIGNED --reader--> READING --reader--> DONE --main--> IDLE
 *                                  '--------- main, to revoke it ---------^
 *
 * Invariant: a reader uses the descriptor and the slot only in READING.
 */

export const READER = { STARTING: 0, IDLE: 1, ASSIGNED: 2, READING: 3, DONE: 4 } as const;

export interface ReaderState {
  readonly fd: number;
  readonly phase: Int32Array;
  /** Where the request goes. */
  readonly address: BigUint64Array;
  /** The request's length, or a negative errno. */
  readonly result: Int32Array;
}

export function newReaderState(fd: number): ReaderState {
  const memory = new SharedArrayBuffer(16);
  return {
    fd,
    address: new BigUint64Array(memory, 0, 1),
    phase: new Int32Array(memory, 8, 1),
    result: new Int32Array(memory, 12, 1),
  };
}

export function setPhase({ phase }: ReaderState, to: number): void {
  Atomics.store(phase, 0, to);
  Atomics.notify(phase, 0);
}
