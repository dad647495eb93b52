/**
 * Runs a subcommand: finds it, parses its arguments, reports errors.
 *
 * The rules are those of upstream's program, whose exit codes and failure lines scripts rely on,
 * and the usual command-line conventions:
 *
 *   no command, unknown command        usage text on stderr, 1
 *   --help, -h, help [<command>]       the same, or the command's help, on stdout, 0
 *   --version                          name and version on stdout, 0
 *   wrong options or arguments         `<command>: <text>` and a hint, 64
 *   the command fails                  its message, then
 *                                      `scoutfs: <command> failed: <text> (<nr>)`, 1
 *   --help, --usage                    help on stdout, 0
 *
 * The commands that upstream does not have report an error in exactly one line, `scoutfs:
 * <command>: <message>`; their status for wrong arguments is 2.
 *
 * Options are GNU style: any order, `--` ends them, unique prefixes of long names. commander does
 * the parsing; its errors are reworded.
 *
 * Spec: cli.md 1.1.
 */
import { styleText } from 'node:util';
import { Command, CommanderError, Option } from 'commander';
import type { Env } from '../env/env.js';
import { RELEASE } from '../env/release.js';
import { asScoutfsError } from '../observe/errors.js';
import { strerrorNr } from '../observe/strerror.js';
import { completeQuotedSuggestions, completeSuggestions } from '../util/suggestions.js';
import { toJson, wrapped } from '../util/text.js';
import type { Args, CommandIo, CommandSpec, OptionSpec } from './command.js';
import { UsageError, isOwnGroup, lastWord } from './command.js';
import { setCrashExit } from './crash.js';
import { helpText, shortUsage, usageText } from './help.js';
import { suggestionContext } from './suggestion_context.js';

/** Where output goes. */
export interface Streams {
  out(text: string | Uint8Array): void;
  err(text: string): void;
  /** Replaces `out` and `err` for `CommandSpec.logsTo`. */
  log?: (fd: 1 | 2, text: string | Uint8Array) => void;
  /** Width of the terminal that `out` goes to, if it does. */
  columns?: number;
  /** Whether that terminal supports colour and the user has not disabled it. */
  colors?: boolean;
}

const USAGE_STATUS = 64;
/** Text of hints is wrapped before this column, as argp does. */
const WRAP_COLUMN = 79;

/** Thrown inside parsing to end it with a text on stdout and status 0. */
class Shown extends Error {
  constructor(readonly text: string) {
    super('shown');
  }
}

const COMMON: readonly OptionSpec[] = [
  { short: '?', long: 'help', description: 'Give this help list' },
  { long: 'usage', description: 'Give a short usage message' },
];
const JSON_OPTION: OptionSpec = { long: 'json', description: 'Print the result as a JSON object' };
const JSON_LINES_OPTION: OptionSpec = {
  long: 'json', description: 'Print each result as a JSON object on a line',
};

/** The options that only some commands have. */
export function ownOptions(spec: CommandSpec): OptionSpec[] {
  if (spec.json === undefined || spec.json === false) return [...spec.options];
  return [...spec.options, spec.json === 'lines' ? JSON_LINES_OPTION : JSON_OPTION];
}

/** The options of a command with those that all have. */
export function allOptions(spec: CommandSpec): OptionSpec[] {
  return [...ownOptions(spec), ...COMMON];
}

/** The long options that a name or an abbreviation can mean. */
export function optionsMatching(spec: CommandSpec, name: string): string[] {
  const found = allOptions(spec).map((o) => o.long).filter((long) => long.startsWith(name));
  const meant = found.find((long) => long === name || long === spec.abbreviations?.[name]);
  return meant === undefined ? found : [meant];
}

/** Completes unique prefixes of long options. @throws UsageError for ambiguous ones */
function expandPrefixes(argv: readonly string[], spec: CommandSpec): string[] {
  const end = argv.indexOf('--');
  return argv.map((arg, i) => {
    const m = /^--([^=]+)(=.*)?$/s.exec(arg);
    const name = m?.[1];
    if (name === undefined || (end >= 0 && i >= end)) return arg;
    const found = optionsMatching(spec, name);
    if (found.length === 0) return arg;
    if (found.length > 1) {
      const names = found.map((long) => `'--${long}'`).join(' ');
      throw new UsageError(`option '--${name}' is ambiguous; possibilities: ${names}`);
    }
    return `--${found[0] ?? ''}${m?.[2] ?? ''}`;
  });
}

/** A commander command that prints nothing itself. */
function quiet(name: string): Command {
  return new Command(name).helpOption(false).exitOverride()
    .configureOutput({ writeOut: () => undefined, writeErr: () => undefined });
}

/** commander's suggestion for a mistyped word: ` (did you mean --verbose?)`, or ''. */
function suggestion(message: string): string {
  const meant = /\(Did you mean (.*)\?\)/.exec(message)?.[1];
  return meant === undefined ? '' : ` (did you mean ${meant}?)`;
}

/** A suggestion for a mistyped command name, or ''. */
function suggestCommand(word: string, commands: readonly CommandSpec[]): string {
  const c = quiet('scoutfs').helpCommand(false);
  for (const spec of commands) c.addCommand(quiet(lastWord(spec)));
  try {
    c.parse([word], { from: 'user' });
  } catch (e) {
    if (e instanceof CommanderError) return suggestion(e.message);
    throw e;
  }
  return '';
}

/** commander's error in getopt's wording. */
function complaint(e: CommanderError, spec: CommandSpec): string {
  const quoted = /'(.*)'/s.exec(e.message)?.[1] ?? '';
  const long = /(--[\w-]+)/.exec(quoted)?.[1];
  switch (e.code) {
    case 'commander.unknownOption':
      return quoted.startsWith('--')
        ? `unrecognized option '${quoted}'${suggestion(e.message)}`
        : `invalid option -- '${quoted.slice(1, 2)}'`;
    case 'commander.optionMissingArgument':
      return `option '${long ?? quoted.slice(0, 2)}' requires an argument`;
    case 'commander.missingArgument':
      return `must provide the ${quoted} argument`;
    case 'commander.excessArguments':
      return spec.options.some((o) => o.short === 'p' && o.long === 'path')
        ? 'too many arguments: give the mount point with -p PATH' : 'too many arguments';
    default:
      return e.message.replace(/^error: /, '');
  }
}

/** Parses the words after the command's name. @throws UsageError, Shown */
function parse(spec: CommandSpec, argv: readonly string[]): Args {
  const options = allOptions(spec);
  const values = new Map<string, string[]>();
  let positional: readonly string[] = [];
  const c = quiet(spec.name).action(() => { positional = c.args; });
  // The parser only counts the arguments, and needs the required ones first.
  for (const arg of spec.args) if (!arg.startsWith('[')) c.argument(`<${arg}>`);
  for (const arg of spec.args) if (arg.startsWith('[')) c.argument(arg);
  for (const o of options) {
    const flags = `${o.short === undefined ? '' : `-${o.short}, `}--${o.long}`;
    c.addOption(new Option(o.value === undefined ? flags : `${flags} <${o.value}>`));
    c.on(`option:${o.long}`, (value: unknown) => {
      if (o.long === 'help') throw new Shown(helpText(spec, options));
      if (o.long === 'usage') throw new Shown(shortUsage(spec, options));
      values.set(o.long, [...values.get(o.long) ?? [], typeof value === 'string' ? value : '']);
    });
  }
  try {
    c.parse(expandPrefixes(argv, spec), { from: 'user' });
  } catch (e) {
    if (e instanceof CommanderError) throw new UsageError(complaint(e, spec));
    throw e;
  }
  return {
    positional: (i) => positional[i] ?? '',
    optional: (i) => positional[i],
    rest: () => positional,
    flag: (long) => values.has(long),
    value: (long) => values.get(long)?.at(-1),
    values: (long) => values.get(long) ?? [],
  };
}

/** Takes the first argument out of `words` as the subcommand. @throws UsageError */
function chooseSubcommand(spec: CommandSpec, words: string[]): [CommandSpec, string[]] {
  const { subcommands } = spec;
  const withValue = spec.options.filter((o) => o.value !== undefined)
    .flatMap((o) => [`--${o.long}`, `-${o.short ?? ''}`]);
  const at = words.findIndex((w, i) =>
    !w.startsWith('-') && !withValue.includes(words[i - 1] ?? ''));
  const word = words[at];
  if (subcommands === undefined || word === undefined) return [spec, words];
  const chosen = subcommands.find((c) => lastWord(c) === word);
  if (chosen === undefined) {
    throw new UsageError(`unrecognized command '${word}'${suggestCommand(word, subcommands)}`);
  }
  return [chosen, words.toSpliced(at, 1)];
}

function wrap(text: string): string {
  return wrapped(text, WRAP_COLUMN - 1).join('\n');
}

function withLog(streams: Streams, names: readonly ('out' | 'err')[] = []): Streams {
  const { log } = streams;
  if (log === undefined) return streams;
  const result = { ...streams };
  for (const name of names) {
    result[name] = (text: string | Uint8Array) => { log(name === 'out' ? 1 : 2, text); };
  }
  return result;
}

function makeIo(env: Env, streams: Streams, json: boolean): CommandIo {
  return {
    env,
    json,
    columns: streams.columns ?? 0,
    style: (color, text) => streams.colors === true
      ? styleText(color, text, { validateStream: false }) : text,
    out: (line) => { if (!json) streams.out(`${line}\n`); },
    write: (text) => { if (!json) streams.out(text); },
    err: (line) => { streams.err(`${line}\n`); },
    result: (value) => { if (json) streams.out(`${toJson(value)}\n`); },
    results: (values) => {
      if (json) streams.out(values.map((value) => `${toJson(value)}\n`).join(''));
    },
  };
}

function completingSuggestions(io: CommandIo, spec: CommandSpec, args: Args): CommandIo {
  const completeLine =
    spec.name.startsWith('archive ') ? completeQuotedSuggestions : completeSuggestions;
  const complete = (line: string): string =>
    line.includes('scoutfs ') ? completeLine(line, suggestionContext(spec, args)) : line;
  return {
    ...io,
    out: (line) => { io.out(spec.printsAdvice === true ? complete(line) : line); },
    err: (line) => { io.err(complete(line)); },
  };
}

/** Formats a failure of one of our own commands as exactly one line. */
function ownLine(spec: CommandSpec, message: string): string {
  return `scoutfs: ${spec.name}: ${message.trim().replace(/\s*\n\s*/g, '; ')}`;
}

function reportUsage(spec: CommandSpec, e: UsageError, streams: Streams): number {
  if (isOwnGroup(spec.group)) {
    streams.err(`${ownLine(spec, e.message)} (try scoutfs ${spec.name} --help)\n`);
    return spec.usageStatus ?? USAGE_STATUS;
  }
  const hint = wrap(`Try \`${spec.name} --help' or \`${spec.name} --usage' for more information.`);
  streams.err(`${spec.name}: ${e.message}\n${hint}\n`);
  return spec.usageStatus ?? USAGE_STATUS;
}

function reportFailure(spec: CommandSpec, e: unknown, io: CommandIo): number {
  const err = asScoutfsError(e);
  const hasMessage = err.message !== err.code;
  if (isOwnGroup(spec.group)) {
    io.err(ownLine(spec, hasMessage ? err.message : strerrorNr(err.errno)));
  } else {
    if (hasMessage) io.err(err.message);
    io.err(`scoutfs: ${spec.name} failed: ${strerrorNr(err.errno)}`);
  }
  io.result({ error: { code: err.code, errno: err.errno, message: err.message } });
  return spec.failureStatusOf?.(err.errno) ?? spec.failureStatus ?? 1;
}

/** The output for --version and help, or null if the arguments name a command. */
function aboutProgram(argv: readonly string[], commands: readonly CommandSpec[]): string | null {
  const [word, of] = argv;
  if (word === '--version') return `scoutfs ${RELEASE}\n`;
  if (word !== '--help' && word !== '-h' && word !== 'help') return null;
  const spec = commands.find((c) => c.name === of);
  const shown = spec?.subcommands?.find((c) => lastWord(c) === argv[2]) ?? spec;
  if (shown !== undefined) return helpText(shown, allOptions(shown));
  return of === undefined || of === 'help' ? usageText(commands) : null;
}

/**
 * Runs `scoutfs argv...`.
 * @returns the exit status; never throws for what a user or a device can cause
 */
export async function main(argv: readonly string[], commands: readonly CommandSpec[], env: Env,
  streams: Streams): Promise<number> {
  const about = aboutProgram(argv, commands);
  if (about !== null) {
    streams.out(about);
    return 0;
  }
  const name = argv[argv[0] === 'help' ? 1 : 0];
  let words = argv.slice(1);
  let spec = argv[0] === 'help' ? undefined : commands.find((c) => c.name === name);
  if (spec === undefined) {
    if (name !== undefined) streams.err(`scoutfs: unrecognized command: '${name}'\n`);
    streams.err(usageText(commands));
    const meant = name === undefined ? '' : suggestCommand(name, commands);
    // Last, because the usage text fills a screen.
    if (meant !== '') streams.err(`\nscoutfs: unrecognized command: '${name}'${meant}\n`);
    return 1;
  }
  let io = makeIo(env, streams, false);
  try {
    [spec, words] = chooseSubcommand(spec, words);
    const args = parse(spec, words);
    io = makeIo(env, withLog(streams, spec.logsTo?.(args)), args.flag('json'));
    io = completingSuggestions(io, spec, args);
    const { failureStatus: status } = spec;
    if (status !== undefined) setCrashExit({ name: spec.name, status });
    return await spec.run(args, io);
  } catch (e) {
    if (e instanceof Shown) {
      streams.out(e.text);
      return 0;
    }
    return e instanceof UsageError ? reportUsage(spec, e, streams) : reportFailure(spec, e, io);
  }
}
