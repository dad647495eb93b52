/**
 * What the command line provides to `scoutfs setup` and `scoutfs recover`: other commands, the
 * targets of a kit, and questions on a terminal.
 */
import { createInterface } from 'node:readline';
import { isatty } from 'node:tty';
import type { CommandCall, CommandOutput, Setup } from '../admin/setup/plan.js';
import { configDirOf, refuse } from '../admin/setup/plan.js';
import { Recovery } from '../archiver.js';
import { recoveryEffects } from './archive/recovery.js';
import type { Args, CommandIo, CommandSpec, OptionSpec } from './command.js';
import { UsageError, withSubcommands } from './command.js';
import { isUnderSystemd } from './mounting/supervision.js';
import { parseSize } from './values.js';

/** @param names those of the positional arguments that were given */
export function checkPrintable(args: Args, names: readonly string[],
  options: readonly OptionSpec[]): void {
  const positional = names.map((name, i) => [name, args.positional(i)]);
  const values = options.filter(({ value }) => value !== undefined)
    .flatMap(({ long }) => args.values(long).map((text) => [`--${long}`, text]));

  for (const [name, text = ''] of [...positional, ...values]) {
    if (/^$|[\p{Cc}\p{Cs}]/u.test(text)) throw new UsageError(`${name} must be printable text`);
  }
}

export const isInteractive = (io: CommandIo): boolean => !io.json && isatty(0) && isatty(1);

/** @returns the answer in lower case; empty at the end of the input */
export async function prompt(io: CommandIo, question: string): Promise<string> {
  io.write(`${question} `);
  const input = createInterface({ input: process.stdin });
  const answer = await input[Symbol.asyncIterator]().next();
  input.close();
  return answer.done === true ? '' : answer.value.trim().toLowerCase();
}

export async function confirm(args: Args, io: CommandIo): Promise<void> {
  if (args.flag('yes') || !isInteractive(io)) return;
  if (/^y(es)?$/.test(await prompt(io, 'Continue? [y/N]'))) return;
  refuse('cancelled; nothing was changed');
}

/** Collects the command's standard output instead of printing it. */
async function runCommand(commands: readonly CommandSpec[],
  { name, positional, options }: CommandCall, io: CommandIo): Promise<CommandOutput> {
  const spec = withSubcommands(commands).find((c) => c.name === name) as CommandSpec;
  const values = (long: string): string[] => [options[long]].filter((v) => typeof v === 'string');
  const lines: string[] = [];
  let result: unknown;
  const status = await spec.run({
    positional: (i) => positional[i] ?? '', optional: (i) => positional[i], rest: () => positional,
    flag: (long) => (options[long] ?? false) !== false, value: (long) => values(long)[0], values,
  }, { ...io, json: false, write: () => undefined,
    out: (line) => { lines.push(line); }, result: (value) => { result = value; } });
  return { status, result, lines };
}

/** @param warnings receives each warning once */
export function newSetup(args: Args, io: CommandIo, commands: readonly CommandSpec[], dir: string,
  warnings: string[]): Setup {
  return {
    args, io, dir, configDir: configDirOf(dir), notes: [], hasSystemd: isUnderSystemd(), parseSize,
    runCommand: (command, stepIo) => runCommand(commands, command, { ...io, ...stepIo }),
    openTargets: (kit, stepIo, options) =>
      Recovery.open(recoveryEffects({ ...io, ...stepIo }, kit), kit.policy, kit.archiveId,
        { ...options, revision: kit.revision }),
    warn: (text) => { if (!warnings.includes(text)) warnings.push(text); },
  };
}
