/**
 * What the arguments of one invocation add to the commands that its messages suggest.
 *
 * It touches no path, because a message about a hung mount must still be printed.
 */
import { isAbsolute, normalize } from 'node:path';
import { isScoutfs, mountOf, mountTable } from '../env/os/mount_table.js';
import type { SuggestionContext } from '../util/suggestions.js';
import type { Args, CommandSpec } from './command.js';

/** The tape target that needs no `--target`. */
export const DEFAULT_TAPE_TARGET = 'tape';

function mountPointOf(path: string | undefined): string | undefined {
  if (path === undefined || !isAbsolute(path)) return undefined;
  const mount = mountOf(normalize(path), mountTable());
  return isScoutfs(mount) ? mount.dir : undefined;
}

export function suggestionContext(spec: CommandSpec, args: Args): SuggestionContext {
  if (spec.name.startsWith('tape ')) {
    // An agent sets the variable, and the administrator who reads its log does not have it.
    const target = args.value('target') ?? process.env['SCOUTFS_TARGET'] ?? '';
    return { tapeConfig: args.value('config'),
      tapeTarget: ['', DEFAULT_TAPE_TARGET].includes(target) ? undefined : target };
  }
  const argument = (name: RegExp): string | undefined =>
    args.optional(spec.args.findIndex((arg) => name.test(arg)));
  return { mount: args.value('path') ?? mountPointOf(argument(/PATH/)),
    metaDevice: argument(/^META-DEVICE$/), dataDevice: argument(/^DATA-DEVICE$/) };
}
