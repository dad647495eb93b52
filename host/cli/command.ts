/**
 * A subcommand is one object that registers its name, group, usage, options and function. Help,
 * usage, the man page and argument errors come from it (frame.ts, man.ts); commands.ts lists them
 * all.
 *
 *   export const mkfsCommand: CommandSpec = {
 *     name: 'mkfs', group: 'Core admin', ... , run: async (args, io) => { ...; return 0; },
 *   };
 */
import type { Args } from '../admin/args.js';
import type { OutputIo } from '../admin/io.js';
import type { ErrnoName } from '../observe/errors.js';

export type { Args } from '../admin/args.js';
export { UsageError } from '../admin/args.js';

/** The groups of upstream's commands, which keep upstream's titles and error format. */
export const UPSTREAM_GROUPS = [
  'Core admin', 'Additional Information', 'Search Acceleration', 'Archival Agent Support',
  'Debugging commands',
] as const;
/** Titles of the usage text in their order. Our own commands are grouped by task. */
export const GROUPS = [
  'Setup', 'Monitoring', 'Archive and quotas', 'Mounting', 'Backup and repair',
  'Cluster key and fencing', ...UPSTREAM_GROUPS,
] as const;
export type Group = (typeof GROUPS)[number];

export function isOwnGroup(group: Group): boolean {
  return !UPSTREAM_GROUPS.some((upstream) => upstream === group);
}

export interface OptionSpec {
  /** One letter without its dash. */
  short?: string;
  /** Without its dashes. */
  long: string;
  /** Name of the argument in help texts; absent for flags. */
  value?: string;
  description: string;
}

/** What an example does, and its whole command line, starting with `scoutfs`. */
export type Example = readonly [purpose: string, command: string];

/** A command's output functions and effects. */
export interface CommandIo extends OutputIo {
  /** `--json` was given: standard output is one JSON object, or one on each line. */
  json: boolean;
  /** Width of the terminal; 0 when standard output is not a terminal. */
  columns: number;
  /** The result as an object: printed with `--json`, else dropped. */
  result(value: object): void;
  /** Several results, one per line. */
  results(values: readonly object[]): void;
}

export interface CommandSpec {
  name: string;
  group: Group;
  /** Positional arguments; optional ones in brackets, `NAME...` for any number. */
  args: readonly string[];
  /** One line. */
  description: string;
  options: readonly OptionSpec[];
  /** Prefixes that were unique in a release, and the long options that they still mean. */
  abbreviations?: Readonly<Record<string, string>>;
  /** Shown by `--help` and the man page. The first one is the most common use. */
  examples?: readonly Example[];
  /** Suggested commands are completed on standard output too. Not for output that is data. */
  printsAdvice?: boolean;
  /** Adds `--json`; `lines` where the result is any number of objects. */
  json?: boolean | 'lines';
  /** Commands named `NAME WORD`, chosen by the first argument; `run` is used if none is given. */
  subcommands?: readonly CommandSpec[];
  /** Exit status for wrong arguments: upstream's commands 64, ours 2. */
  usageStatus?: number;
  /** Exit status when `run` throws; default 1. If set, also for uncaught errors (crash.ts). */
  failureStatus?: number;
  /** The same, depending on the errno. */
  failureStatusOf?(errno: ErrnoName): number;
  /** The streams that are a service's log: if they fail or stall, the command continues. */
  logsTo?(args: Args): readonly ('out' | 'err')[];
  /** @returns the exit status; a thrown error becomes the failure line */
  run(args: Args, io: CommandIo): Promise<number>;
}

/** The word that chooses a subcommand. */
export function lastWord(spec: CommandSpec): string {
  return spec.name.slice(spec.name.lastIndexOf(' ') + 1);
}

/** Commands, each followed by its subcommands. */
export function withSubcommands(commands: readonly CommandSpec[]): CommandSpec[] {
  return commands.flatMap((c) => [c, ...c.subcommands ?? []]);
}
