/**
 * The changes of a recovery that an ordinary mount refuses for retention or a quota. The private
 * mount of `recover` refuses none.
 *
 * Invariant: `adopt` stops after a refusal as after an interruption. A published tree would make
 * the next roll-forward a late one, which repeats no deletion or rename.
 */
import { ScoutfsError, asScoutfsError } from '../../observe/errors.js';
import { counted } from '../../util/text.js';
import { reasonOf } from './report.js';

const REASONS: Partial<Record<string, string>> = {
  EPERM: "it is immutable; clear the flag with 'chattr -i'",
  EDQUOT: 'its project, group or user is at a quota; raise that limit',
};

export class RefusedError extends ScoutfsError {}

export class Refusals {
  private count = 0;

  /** The text of any error of a change. It counts the refusals. */
  reasonOf(e: unknown): string {
    const reason = REASONS[asScoutfsError(e).errno];
    if (reason !== undefined) this.count++;
    return reason ?? reasonOf(e);
  }

  throwIfAny(): void {
    if (this.count === 0) return;

    const message = `the mount has refused ${counted(this.count, 'change')}, so the roll-forward `
      + 'is unfinished: do what the lines above say, and run the command again';
    throw new RefusedError('EPERM', 'EPERM', { message });
  }
}
