/**
 * `scoutfs install-helpers`: the options and the output of `helper_files.ts`.
 */
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { installHelpers, removeHelpers } from '../helper_files.js';

function run(args: Args, io: CommandIo, commands: readonly CommandSpec[]): number {
  const removes = args.flag('remove');
  const paths = (removes ? removeHelpers : installHelpers)(commands, args.value('prefix'));

  if (paths === null) {
    io.out('nothing to do: the helpers are part of the installed scoutfs package');
  } else if (removes) {
    for (const path of paths) io.out(`removed ${path}`);
    if (paths.length === 0) io.out('nothing to remove');
  } else {
    for (const path of paths) io.out(`installed ${path}`);
    io.out('\nmount -t scoutfs, /etc/fstab and umount now work. For the systemd units, run ' +
      'systemctl daemon-reload');
  }

  io.result({ [removes ? 'removed' : 'made']: paths ?? [] });
  return 0;
}

/** @param commands returns all commands, including this one */
export function installHelpersCommand(commands: () => readonly CommandSpec[]): CommandSpec {
  return {
    name: 'install-helpers',
    group: 'Setup',
    args: [],
    description: 'Install mount helpers, systemd units, udev rules, log rotation, man pages and ' +
      'shell completion',
    options: [
      { long: 'prefix', value: 'DIR',
        description: 'Install into sbin, lib/systemd/system, share and etc under DIR; mount(8) ' +
          'searches only /sbin (the default)' },
      { long: 'remove', description: 'Remove the installed files' },
    ],
    json: true,
    usageStatus: 2,
    run: (args, io) => Promise.resolve(run(args, io, commands())),
  };
}
