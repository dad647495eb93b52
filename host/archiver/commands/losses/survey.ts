/**
 * The one answer to "what would this change of the targets lose?", for `policy`, `forget` and
 * `adopt`. The steps in this folder find losses, and `policy/permit.ts` judges them.
 *
 * Invariants
 *   - a step is skipped only if its result cannot matter, or the change is refused already
 *   - what a failed listing or a lost ledger hides counts as lost
 *   - an error of a step yields no permit
 *   - a survey deletes nothing. It can restore lost records and ledgers, mark bad copies and
 *     conflicts, write a catalogue part, and request missing copies.
 */
import { parsePolicy } from '../../policy/parser.js';
import type { ChangeRequest, Loss, LossKind, Permit } from '../../policy/permit.js';
import { judgeChange, verdictOn } from '../../policy/permit.js';
import type { Context } from '../../store/context.js';
import { Evidence } from './evidence.js';
import { lostFiles } from './files.js';
import { lostInMove, unknownInMove } from './moved.js';
import { lostNeededParts, lostRetainedParts } from './parts.js';
import { unrecordedFiles } from './unrecorded.js';
import { lostVersions } from './versions.js';

export interface Change extends ChangeRequest {
  /** The policy after the change. */
  text: string;
  /** For `forget`: the target whose copies leave, although the policy stays. */
  forgotten?: string;
}

interface Step {
  kinds: readonly [LossKind, ...LossKind[]];
  find: (evidence: Evidence) => AsyncIterable<Loss>;
}

const MOVE_STEPS: readonly Step[] = [
  { kinds: ['movedObject', 'movedReplica'], find: lostInMove },
  { kinds: ['movedObject'], find: unknownInMove },
];
/** Each step relies on the records and ledgers that those before it have restored. */
const LEAVE_STEPS: readonly Step[] = [
  { kinds: ['file'], find: unrecordedFiles },
  { kinds: ['file'], find: lostFiles },
  { kinds: ['neededPart'], find: lostNeededParts },
  { kinds: ['version'], find: lostVersions },
  { kinds: ['retainedPart'], find: lostRetainedParts },
];

async function lossesOf(evidence: Evidence, request: ChangeRequest): Promise<Loss[]> {
  const steps = evidence.leaving.length === 0 ? MOVE_STEPS : [...MOVE_STEPS, ...LEAVE_STEPS];
  const losses: Loss[] = [];
  for (const step of steps) {
    if (step.kinds.every((kind) => verdictOn(kind, request) === 'ignore')) continue;
    for await (const loss of step.find(evidence)) {
      const verdict = verdictOn(loss.kind, request);
      if (verdict !== 'ignore') losses.push(loss);
      if (verdict === 'refuse') return losses;
    }
  }
  return losses;
}

/** @throws EBUSY if the change would or might lose something that the command does not accept */
export async function permitChange(ctx: Context, change: Change): Promise<Permit> {
  const next = parsePolicy(Buffer.from(change.text), 'the policy');
  const losses = await lossesOf(new Evidence(ctx, next, change.forgotten), change);
  return judgeChange({ from: ctx.policyText, to: change.text }, losses, change);
}
