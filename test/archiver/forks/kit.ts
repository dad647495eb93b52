/** A recovery kit, reduced to the settings of its policy and what the volume has added. */
import type { Kit as RealKit } from '../../../host/admin/kit/kit_format.js';
import type { PolicyOrKit } from '../../../host/admin/operations/host.js';
import { policyOfKit } from '../../../host/admin/operations/host.js';
import { readPolicy } from '../../../host/archiver.js';
import { DAY_MS } from '../../../host/archiver/tuning.js';

export const KEEP_MS = 2 * DAY_MS;

export interface Kit {
  readonly targets: readonly string[];
  /** The targets that get a copy of each file; by default all. */
  readonly copies?: readonly string[];
  /** The encryption settings of each target, with a leading comma. */
  readonly keys: string;
  /** Files named `*.pack` get their copies only after a day. */
  readonly delaysPacks?: boolean;
  /** A policy file has neither of these. */
  readonly archiveId?: string;
  readonly revision?: number;
}

function policyText({ targets, copies = targets, keys, delaysPacks = false }: Kit): string {
  const rule = `copies: [${copies.join()}]`;
  const packRule = delaysPacks ? `{match: "**/*.pack", after: 1d, ${rule}}, ` : '';

  return [
    'targets:',
    ...targets.map((name) => `  ${name}: {folder: /${name}${keys}}`),
    `rules: [${packRule}{${rule}}]`,
    'after: 0s',
    `keep: ${KEEP_MS}ms`,
  ].join('\n');
}

export function realKit(kit: Kit): RealKit {
  const { archiveId = null, revision } = kit;
  const file = readPolicy(Buffer.from(policyText(kit)), 'policy');
  return { ...file, archiveId, revision, createdMs: 0, files: [], spare: [] };
}

export function fileOf(kit: Kit): PolicyOrKit {
  const real = realKit(kit);
  return kit.archiveId === undefined ? { ...real, kit: null } : policyOfKit(real);
}
