/**
 * What a release promises to applications and scripts: programs, exports, declarations, commands,
 * their options and mount options. `describeRelease` reads these from a built checkout of any
 * release, and `releaseBreaks` lists what a later one has taken away.
 */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import type { CommandSpec } from '../../host/cli/command.js';
import { withSubcommands } from '../../host/cli/command.js';
import { repoDir } from '../lib/shared.js';
import type { TypeGraph } from './types.js';
import { describeTypes, typeBreaks } from './types.js';

export interface Surface extends TypeGraph {
  /** One line for each thing that must stay exactly as it is. */
  facts: string[];
  /** The least and the most positional arguments of each command; null: any number. */
  positionals: Record<string, [min: number, max: number | null]>;
}

interface Manifest {
  bin: Record<string, string>;
  exports: { '.': { types: string; default: string } };
}

export function describeCommands(topLevel: readonly CommandSpec[]):
Pick<Surface, 'facts' | 'positionals'> {
  const commands = withSubcommands(topLevel);
  const facts = commands.flatMap((c) => [
    ...c.options.flatMap((o) => {
      const option = `--${o.long}${o.value === undefined ? '' : ' VALUE'}`;
      return [`option ${option}`, ...o.short === undefined ? [] : [`-${o.short} is ${option}`]];
    }),
    ...(c.json ?? false) === false ? [] : [`option --json${c.json === 'lines' ? ' (lines)' : ''}`],
    `usage status ${c.usageStatus ?? 64}`, `failure status ${c.failureStatus ?? 1}`,
  ].map((fact) => `command ${c.name}: ${fact}`));
  const positionals: Surface['positionals'] = {};
  for (const { name, args } of commands) {
    const isOpen = (arg: string): boolean => arg.includes('...');
    positionals[name] = [args.filter((arg) => !arg.startsWith('[') && !isOpen(arg)).length,
      args.some(isOpen) ? null : args.length];
  }
  return { facts, positionals };
}

/** The values that a module really exports, and the members of those that are plain objects. */
function runtimeExports(module: object): string[] {
  return Object.entries(module).flatMap(([name, value]: [string, unknown]) => [
    `export ${name}: ${typeof value}`,
    ...typeof value !== 'object' || value === null ? []
      : Object.entries(value).map(([key, member]) => `export ${name}.${key}: ${typeof member}`),
  ]);
}

interface OptionParser {
  parseOptions(text: string): unknown;
}

/** No release exports a list of its mount options, so each word of the parser's source is tried. */
function mountOptionsOf(parser: OptionParser, source: string): string[] {
  const outcome = (name: string): string => {
    try {
      parser.parseOptions(name);
      return 'accepted';
    } catch (e) {
      return (e as Error).message;
    }
  };
  const unknown = outcome('no_such_option');
  return [...new Set(source.match(/\w+/g))]
    .filter((word) => outcome(word) !== unknown.replaceAll('no_such_option', word)).sort();
}

/** @param dir a built checkout */
export async function describeRelease(dir: string): Promise<Surface> {
  const load = (path: string): Promise<unknown> => import(pathToFileURL(join(dir, path)).href);
  const text = (path: string): string => readFileSync(join(dir, path), 'utf8');
  const { bin, exports: { '.': entry } } = JSON.parse(text('package.json')) as Manifest;
  const { COMMANDS } = await load('dist/host/cli/commands.js') as { COMMANDS: CommandSpec[] };
  const { facts, positionals } = describeCommands(COMMANDS);
  const parser = 'dist/host/mount/options.js';
  const mountOptions = mountOptionsOf(await load(parser) as OptionParser, text(parser));
  const [graph] = describeTypes([join(dir, entry.types)], [join(repoDir, 'node_modules/@types')]);
  if (graph === undefined) throw new Error(`${dir}: no declarations`);
  return {
    facts: [...Object.keys(bin).map((name) => `program ${name}`),
      ...runtimeExports(await load(entry.default) as object), ...facts,
      ...mountOptions.map((name) => `mount option ${name}`)],
    positionals, ...graph,
  };
}

export function commandBreaks(was: Pick<Surface, 'facts' | 'positionals'>, now: typeof was):
string[] {
  const kept = new Set(now.facts);
  const narrowed = Object.entries(was.positionals).filter(([name, [min, max]]) => {
    const [minNow, maxNow] = now.positionals[name] ?? [Infinity, 0];
    return minNow > min || (maxNow ?? Infinity) < (max ?? Infinity);
  });
  return [...was.facts.filter((fact) => !kept.has(fact)).map((fact) => `${fact}: no longer holds`),
    ...narrowed.map(([name]) => `command ${name}: no longer takes the same arguments`)];
}

/** The changes from `was` to `now` that can break an application or a script, one line each. */
export function releaseBreaks(was: Surface, now: Surface): string[] {
  return [...commandBreaks(was, now), ...typeBreaks(was, now)];
}
