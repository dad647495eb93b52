/**
 * The failures of the tape program, by their exit status in the command-target protocol.
 *
 * Invariant: `missing` makes the agent mark a copy as bad. It is used only for a deleted object and
 * on evidence from the cartridge, never for a problem of the index, the drive or the changer.
 */
import { TapeError } from '../env/tape.js';
import { ScoutfsError } from '../observe/errors.js';

/** From sysexits.h. */
export const STATUS = {
  usage: 64, missing: 66, absent: 69, full: 73, down: 75, refused: 77, config: 78,
} as const;
export type FailureKind = keyof typeof STATUS;

export class Failure extends ScoutfsError {
  constructor(readonly kind: FailureKind, message: string) {
    super(`TAPE_${kind.toUpperCase()}`, 'EIO', { message });
  }
}

/** The cartridge in the drive does not have the label that the index records for its name. */
export class WrongCartridge extends Failure {
  constructor(message: string) {
    super('refused', message);
  }
}

/** No cartridge that takes writes is at hand. The drive and the index are in order. */
export class NoCartridge extends Failure {}

/** A lock was not released in time. */
export class InUse extends Failure {
  constructor(resource: string, holder: string) {
    super('down', `${resource} is in use by ${holder}; try again later`);
  }
}

/** The library has refused a move for too long. It may accept moves for another drive. */
export class MoveTimedOut extends Failure {}

export class CartridgeBusy extends Failure {
  constructor(name: string) {
    super('absent', `cartridge ${name} is in use in another drive; try again later`);
  }
}

/** A cartridge is in an idle drive that only another host can make eject it. */
export class Stranded extends Failure {
  constructor(message: string) {
    super('absent', message);
  }
}

/** A cartridge did not reach a drive, or did not become ready there. It is in its slot. */
export class Rejected extends Failure {
  constructor(message: string) {
    super('absent', message);
  }
}

/** The robot has failed to move a cartridge. The cause can be the slot, the robot or the drive. */
export class MoveFailed extends Rejected {}

/** A record has failed two reads. Only the evidence `cartridge` rules out the drive. */
export class BadRecord extends Failure {
  constructor(message: string, readonly evidence: 'cartridge' | 'checksum' | 'io-error') {
    super('missing', message);
  }
}

/** An object has unreadable blocks. The spool holds its first `headBytes`, then its last bytes. */
export class BadBlocks extends BadRecord {
  constructor(message: string, evidence: BadRecord['evidence'], readonly headBytes: number) {
    super(message, evidence);
  }
}

/** Rethrows all other errors. */
export function unlessTapeError(e: unknown): TapeError {
  if (e instanceof TapeError) return e;
  throw e;
}

export function isTapeError(e: unknown, kind: TapeError['kind']): e is TapeError {
  return e instanceof TapeError && e.kind === kind;
}

export function isFailure(e: unknown, kind: FailureKind): e is Failure {
  return e instanceof Failure && e.kind === kind;
}
