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

/** An object has unreadable blocks. The spool holds its first `headBytes`, then its last bytes. */
export class BadBlocks extends Failure {
  constructor(message: string, readonly headBytes: number) {
    super('missing', message);
  }
}

export function isTapeError(e: unknown, kind: TapeError['kind']): e is TapeError {
  return e instanceof TapeError && e.kind === kind;
}

export function isFailure(e: unknown, kind: FailureKind): e is Failure {
  return e instanceof Failure && e.kind === kind;
}
