/** A recovery kit, reduced to the settings of its policy. */
import { DAY_MS } from '../../../host/archiver/tuning.js';

export const KEEP_MS = 2 * DAY_MS;

export interface Kit {
  readonly targets: readonly string[];
  /** The targets that get a copy of each file; by default all. */
  readonly copies?: readonly string[];
  /** The encryption settings of each target, with a leading comma. */
  readonly keys: string;
}

export function policyText({ targets, copies = targets, keys }: Kit): string {
  return [
    'targets:',
    ...targets.map((name) => `  ${name}: {folder: /${name}${keys}}`),
    `rules: [{copies: [${copies.join()}]}]`,
    'after: 0s',
    `keep: ${KEEP_MS}ms`,
  ].join('\n');
}
