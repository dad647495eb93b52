/**
 * The mount options that a recovery takes from its kit, and what its plan says about them.
 *
 * Invariant: an existing line in fstab decides first, then `-o`, then the kit.
 */
import { resolve } from 'node:path';
import type { FstabEntry } from '../../mount/fstab.js';
import { FSTAB } from '../../mount/fstab.js';
import { splitOptions } from '../../mount/options.js';
import { portableOptions, settingOf } from '../../mount/portable_options.js';
import type { Kit } from '../kit/kit_format.js';
import { readGivenKit } from './from_kit.js';
import type { Setup } from './plan.js';

/** @returns undefined unless the command is `recover` or `setup --from-kit` */
function givenKit(s: Setup & { kit?: Kit }): Kit | undefined {
  const path = s.args.value('from-kit');
  if (path === undefined) return s.kit;

  // The plan of the archive reads the kit too, and prints its warnings.
  return readGivenKit({ ...s, io: { ...s.io, err: () => undefined } }, resolve(path));
}

/** Those that `-o` does not override. @returns null without a kit that has recorded them */
export function kitOptions(s: Setup): string[] | null {
  const recorded = givenKit(s)?.mountOptions;
  if (recorded === undefined) return null;

  const given = s.args.values('options').flatMap(splitOptions).map(settingOf);
  return portableOptions(recorded).filter((option) => !given.includes(settingOf(option)));
}

/** Lines for the plan. @param entry this host's line for the mount point */
export function kitOptionLines(s: Setup, entry: FstabEntry | undefined): string[] {
  const kit = givenKit(s);
  if (kit === undefined) return [];
  if (kit.mountOptions === undefined) {
    return entry !== undefined ? [] : ['The kit does not record the mount options: if the '
      + 'original had any, such as nosuid, give them with -o'];
  }

  const usable = portableOptions(kit.mountOptions);
  const ignored = kit.mountOptions.filter((option) => !usable.includes(option));
  const unused = (kitOptions(s) ?? []).filter((option) => entry?.options.includes(option) !== true);
  const title = entry === undefined ? 'Mount options from the kit'
    : `The line in ${FSTAB} is kept without these mount options of the kit`;

  return [
    ...unused.length === 0 ? [] : [`${title}: ${unused.join()}`],
    ...ignored.length === 0 ? []
      : [`Ignored in the kit, as invalid, overridden or not portable: ${ignored.join()}`],
  ];
}
