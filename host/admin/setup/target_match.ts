/**
 * Finds the targets of `--target` in a policy.
 *
 * Invariants
 *   - a target is found by its location, so its name need not be repeated
 *   - an option that contradicts a present target is refused, never ignored
 */
import type { Policy, TargetSpec } from '../../archiver.js';
import { locationOf } from '../../archiver.js';
import { shellWord } from '../../util/text.js';
import type { Setup } from './plan.js';
import { conflict, futurePath } from './plan.js';
import type { GivenTarget } from './policy.js';
import { givenTargets } from './policy.js';

export interface TargetMatch {
  present: TargetSpec[];
  added: GivenTarget[];
}

/** The parser normalizes a URL. */
const isSameUrl = (a: string, b: string): boolean =>
  URL.canParse(b) && new URL(a).href === new URL(b).href;

function findTarget({ targets }: Policy, { isS3, location }: GivenTarget): TargetSpec | undefined {
  if (isS3) return targets.find((spec) => spec.kind === 's3' && isSameUrl(spec.url, location));

  // Resolving a path accesses its storage, which may hang.
  const directories = targets.filter((spec) => spec.kind === 'folder');
  return directories.find(({ folder }) => folder === location) ??
    directories.find(({ folder }) => futurePath(folder) === futurePath(location));
}

/** @param hasS3Options false if they are meant for a new bucket */
function contradictedOption({ args }: Setup, spec: TargetSpec, hasS3Options: boolean):
string | undefined {
  const s3 = spec.kind === 's3' && hasS3Options ? spec : null;
  const holds = {
    encrypt: spec.encrypt !== undefined,
    compress: spec.compress !== undefined,
    ...s3 !== null && {
      'region': s3.region === args.value('region'),
      'ca': s3.ca !== undefined,
      'billed-egress': s3.confirm === 'checksum',
    },
  };
  return Object.entries(holds).find(([option, isTrue]) => args.flag(option) && !isTrue)?.[0];
}

export function matchTargets(s: Setup, policy: Policy): TargetMatch {
  const edit = `"scoutfs archive policy -p ${shellWord(s.dir)} FILE"`;
  const match: TargetMatch = { present: [], added: [] };
  for (const given of givenTargets(s)) {
    const spec = findTarget(policy, given);
    const named = policy.targets.find(({ name }) => name === given.name);
    if (named !== undefined && named !== spec) {
      conflict(`target ${named.name} of ${s.dir} is ${locationOf(named)}, not ${given.location}: `
        + `give a new target another name, or if this one has moved, change it with ${edit}`);
    }
    if (spec !== undefined && (given.name ?? spec.name) !== spec.name) {
      conflict(`${given.location} is target ${spec.name} of ${s.dir} already: omit the name`);
    }

    if (spec === undefined) match.added.push(given);
    else match.present.push(spec);
  }

  for (const spec of match.present) {
    const option = contradictedOption(s, spec, !match.added.some(({ isS3 }) => isS3));
    if (option === undefined) continue;
    conflict(`the policy of ${s.dir} has target ${spec.name} without this --${option}: omit the `
      + `option, or ${option === 'encrypt' || option === 'compress'
        ? 'give it only with a new target' : `change the target with ${edit}`}`);
  }
  return match;
}
