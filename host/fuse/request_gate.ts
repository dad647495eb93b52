/**
 * Stops new requests for a restart of the daemon, and lets those that have begun finish.
 *
 * READ and WRITE stop at their first lock, and a request that a drain has admitted does not stop.
 * To the page cache code, the gate thus looks as if another mount had every lock.
 *
 * Invariant: a request crosses a restart only if it is parked and has no operation. It then has no
 * state but its bytes.
 */
import type { Wait } from '../mount/op.js';
import { OpGate } from '../mount/op_gate.js';
import { asScoutfsError } from '../observe/errors.js';
import { OP } from './protocol.js';
import type { Request } from './request.js';

export class RequestGate extends OpGate {
  /** Call when a request has got a new operation. @throws Wait */
  stop(r: Request): void {
    if (r.duringDrain || isBegunIoctl(r)) return;

    const movesData = r.opcode === OP.READ || r.opcode === OP.WRITE;
    if (movesData && r.op?.stopAt !== undefined) r.op.stopAt(this);
    else this.pass();
  }

  /** Ends a wait for a file lock, as a signal does. */
  withdraw(r: Request): void {
    if (r.opcode !== OP.SETLKW || r.state !== 'inFlight' || r.onSignal === null) return;

    const { onSignal } = r;
    r.onSignal = null;
    r.withdrawnTo = this.wait;
    onSignal();
  }
}

/** @returns where a request continues if `withdraw` has caused its error; otherwise null */
export function afterWithdrawal(r: Request, error: unknown): Wait | null {
  const wait = r.withdrawnTo;
  r.withdrawnTo = null;
  return wait !== null && !r.signalled && asScoutfsError(error).errno === 'EINTR' ? wait : null;
}

export function canCross(r: Request): boolean {
  return r.state === 'parked' && r.op === null && !r.duringDrain && !isBegunIoctl(r);
}

/** An ioctl keeps its progress outside its operation. */
function isBegunIoctl(r: Request): boolean {
  return r.opcode === OP.IOCTL && r.hasRun;
}
