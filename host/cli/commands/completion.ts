/**
 * `scoutfs completion`: prints the completion script of a shell.
 */
import type { CommandSpec } from '../command.js';
import { UsageError } from '../command.js';
import { SHELLS, completionScripts } from '../completion.js';

/** @param commands returns all commands, including this one */
export function completionCommand(commands: () => readonly CommandSpec[]): CommandSpec {
  return {
    name: 'completion',
    group: 'Setup',
    args: [SHELLS.join('|')],
    description: 'Print a shell completion script, for example: ' +
      'source <(scoutfs completion bash); install-helpers installs it for all users',
    options: [],
    usageStatus: 2,
    run: (args, io) => {
      const shell = SHELLS.find((name) => name === args.positional(0));
      if (shell === undefined) {
        throw new UsageError(`'${args.positional(0)}' is not one of ${SHELLS.join(', ')}`);
      }
      io.write(completionScripts(commands())[shell]);
      return Promise.resolve(0);
    },
  };
}
