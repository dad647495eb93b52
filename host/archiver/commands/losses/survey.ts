/**
 * The one answer to "what would this change of the targets lose?", for `policy`, `forget` and
 * `adopt`. The steps in this folder find losses, and `policy/permit.ts` judges them.
 *
 * Invariants
 *   - a step is skipped only if its result cannot matter, or the change is refused already
 *   - what a failed listing or a lost ledger hides counts as lost
 *   - an error of a step refuses the change. For `adopt` it is a loss, which can be accepted.
 *   - a survey deletes nothing. It can restore lost records and ledgers, mark bad copies and
 *     conflicts, write a catalogue part, and request missing copies.
 */
import { asScoutfsError } from '../../../observe/errors.js';
import type { Snapshot } from '../../catalogue/snapshot.js';
import { parsePolicy } from '../../policy/parser.js';
import type { ChangeRequest, Loss, LossKind, Permit } from '../../policy/permit.js';
import { judgeChange, verdictOn } from '../../policy/permit.js';
import { targetsLeaving } from '../../policy/policy.js';
import type { Recovery } from '../../restore/recovery.js';
import { isFatal } from '../../stop.js';
import type { Context } from '../../store/context.js';
import { DumpEvidence } from './dump_evidence.js';
import { Evidence } from './evidence.js';
import { lostFiles, lostIfForgotten } from './files.js';
import { lostInMove, unknownInMove } from './moved.js';
import { lostNeededParts, lostPartsOfDump, lostRetainedParts } from './parts.js';
import { lostOnUnnamedTargets } from './unnamed.js';
import { unreadCopies } from './unread.js';
import { unrecordedFiles } from './unrecorded.js';
import { lostVersions } from './versions.js';

export interface Change extends ChangeRequest {
  command: 'policy' | 'forget';
  /** The policy after the change. */
  text: string;
  /** For `forget`: the target whose copies leave, although the policy stays. */
  forgotten?: string;
}

interface Step<E = Evidence> {
  kinds: readonly [LossKind, ...LossKind[]];
  find: (evidence: E) => AsyncIterable<Loss>;
}

const MOVE_STEPS: readonly Step[] = [
  { kinds: ['movedObject', 'movedReplica'], find: lostInMove },
  { kinds: ['movedObject'], find: unknownInMove },
];
/** Each step relies on the records and ledgers that those before it have restored. */
const LEAVE_STEPS: readonly Step[] = [
  { kinds: ['file'], find: unrecordedFiles },
  { kinds: ['file'], find: lostFiles },
  { kinds: ['forgottenCopy'], find: lostIfForgotten },
  { kinds: ['neededPart'], find: lostNeededParts },
  { kinds: ['version'], find: lostVersions },
  { kinds: ['retainedPart'], find: lostRetainedParts },
  { kinds: ['unreadCopy'], find: unreadCopies },
];
const DUMP_STEPS: readonly Step<DumpEvidence>[] = [
  { kinds: ['file'], find: lostFiles },
  { kinds: ['version'], find: lostVersions },
  { kinds: ['retainedPart'], find: lostPartsOfDump },
];

async function* findings<E extends Evidence>(step: Step<E>, evidence: E): AsyncGenerator<Loss> {
  try {
    yield* step.find(evidence);
  } catch (e) {
    if (evidence.isLive || isFatal(e)) throw e;
    const what = `cannot tell what only ${evidence.subject} has (${asScoutfsError(e).message})`;
    yield { kind: step.kinds[0], what };
  }
}

async function lossesOf<E extends Evidence>(steps: readonly Step<E>[], evidence: E,
  request: ChangeRequest): Promise<Loss[]> {
  const losses: Loss[] = [];
  for (const step of steps) {
    if (step.kinds.every((kind) => verdictOn(kind, request) === 'ignore')) continue;
    for await (const loss of findings(step, evidence)) {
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
  const leaving = ctx.policy.targets.map(({ name }) => name)
    .filter((name) => !next.targets.some((spec) => spec.name === name));
  if (change.forgotten !== undefined) leaving.push(change.forgotten);

  const steps = leaving.length === 0 ? MOVE_STEPS : [...MOVE_STEPS, ...LEAVE_STEPS];
  const losses = await lossesOf(steps, new Evidence(ctx, next, leaving), change);
  return judgeChange({ from: ctx.policyText, to: change.text }, losses, change);
}

/**
 * `permitChange` for a loaded dump and the later policy that `adopt` was given.
 * @param given on the policy `text`
 * @param isReplacedBy whether a roll-forward will apply the deletions of that catalogue
 */
export async function permitAdoption(ctx: Context, text: string, given: Recovery,
  allowGaps: boolean, isReplacedBy: (newest: Snapshot) => Promise<boolean>): Promise<Permit> {
  const request: ChangeRequest = { command: 'adopt', acceptsLoss: allowGaps };
  let losses: Loss[] = [];
  if (targetsLeaving(ctx.policy, given.policy).length > 0) {
    await using newest = await given.load();
    const evidence = new DumpEvidence(ctx, given, newest, await isReplacedBy(newest));
    losses = await lossesOf(DUMP_STEPS, evidence, request);
  }
  return judgeChange({ from: ctx.policyText, to: text }, losses, request);
}

/** For a volume that had lost its policy. There is no other one to keep, so these are warnings. */
export async function lossesOfRestoredPolicy(ctx: Context): Promise<string[]> {
  try {
    return await lostOnUnnamedTargets(ctx);
  } catch (e) {
    if (isFatal(e)) throw e;
    return [`cannot tell whether the given policy lacks a target (${asScoutfsError(e).message})`];
  }
}
