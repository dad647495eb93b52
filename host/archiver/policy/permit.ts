/**
 * Judges what a change of the targets would lose (`commands/losses/survey.ts`), and issues the
 * permit that `State` requires for storing a policy. It has no effects.
 *
 * Invariants
 *   - only `VERDICTS` says which command and option accepts which loss
 *   - a permit is for one policy text, in the place of the one that was surveyed
 */
import { errnoError } from '../../observe/errors.js';

export interface ChangeRequest {
  command: 'policy' | 'forget' | 'adopt';
  /** The administrator gave the command's option: `--confirm`, or `--allow-gaps` for `adopt`. */
  acceptsLoss: boolean;
}

/** The name of an option refuses the change unless that option is given. */
type Verdict = 'refuse' | '--confirm' | '--allow-gaps' | 'warn' | 'ignore';

/**
 * `forget` moves no target, and its target keeps the catalogue. `adopt` must succeed with whatever
 * a disaster has left, so its option accepts every loss, with a warning. For `adopt`, an old
 * location is a leaving target, and loading the catalogue shows whether a needed part is missing.
 */
const VERDICTS = {
  /** A released file, or an online one that differs from its copy. */
  file: { policy: 'refuse', forget: 'refuse', adopt: '--allow-gaps' },
  /** Such a file, of which only a forgotten and unreachable target may have a copy. */
  forgottenCopy: { policy: '--confirm', forget: 'ignore', adopt: 'ignore' },
  /** A catalogue part that a rebuild needs, and that the agent can still copy. */
  neededPart: { policy: 'refuse', forget: 'ignore', adopt: 'ignore' },
  /** A version within `keep`. */
  version: { policy: '--confirm', forget: '--confirm', adopt: '--allow-gaps' },
  /** A released file or a version, whose remaining copies may have decayed unnoticed. */
  unreadCopy: { policy: '--confirm', forget: '--confirm', adopt: 'ignore' },
  /** Any catalogue part within `keep`. */
  retainedPart: { policy: '--confirm', forget: 'ignore', adopt: '--allow-gaps' },
  /** An object that a target's new location lacks, and all other targets too. */
  movedObject: { policy: '--confirm', forget: 'ignore', adopt: 'ignore' },
  /** Any object that a target's new location lacks, or that has not been read there. */
  movedReplica: { policy: 'warn', forget: 'ignore', adopt: 'ignore' },
} as const satisfies Record<string, Record<ChangeRequest['command'], Verdict>>;

export type LossKind = keyof typeof VERDICTS;

/** A certain loss, or one that the survey cannot rule out. Both get the same verdict. */
export interface Loss {
  kind: LossKind;
  what: string;
  /** Why the survey cannot rule it out. */
  cause?: string;
  /** The way out on a volume that owns its archive. */
  advice?: string;
}

class Permit {
  /** Keeps an object literal from passing as a permit. */
  declare private readonly brand: never;

  /** @param replaces null if the volume must have no other policy */
  constructor(readonly text: string, readonly replaces: string | null,
    readonly warnings: readonly string[]) {}
}

export type { Permit };

export function verdictOn(kind: LossKind, { command, acceptsLoss }: ChangeRequest):
'refuse' | 'warn' | 'ignore' {
  const verdict = VERDICTS[kind][command];
  if (verdict === '--confirm') return acceptsLoss ? 'ignore' : 'refuse';
  if (verdict === '--allow-gaps') return acceptsLoss ? 'warn' : 'refuse';
  return verdict;
}

/** A loaded dump has no agent that could copy anything. */
const ADOPT_ADVICE = 'give adopt a policy file that also has that target under the same name; if '
  + 'it has moved, copy the missing objects to its new location instead; or continue without them '
  + 'with --allow-gaps';

function messageOf(loss: Loss, { command, acceptsLoss }: ChangeRequest): string {
  let { advice } = loss;
  if (command === 'adopt') advice = acceptsLoss ? undefined : ADOPT_ADVICE;

  const details = [loss.cause, advice].filter((text) => text !== undefined);
  return details.length === 0 ? loss.what : `${loss.what}: ${details.join('; ')}`;
}

/**
 * @param policies the texts before and after the change
 * @throws EBUSY for the first loss that the request does not accept
 */
export function judgeChange(policies: { from: string; to: string }, losses: readonly Loss[],
  request: ChangeRequest): Permit {
  const warnings: string[] = [];
  for (const loss of losses) {
    const verdict = verdictOn(loss.kind, request);
    const message = messageOf(loss, request);
    if (verdict === 'refuse') throw errnoError('EBUSY', message);
    if (verdict === 'warn') warnings.push(message);
  }
  return new Permit(policies.to, policies.from, warnings);
}

/** For a volume that has no policy or the same one, so that no target can leave. */
export function permitWithoutChange(text: string): Permit {
  return new Permit(text, null, []);
}
