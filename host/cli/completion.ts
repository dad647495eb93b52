/**
 * Completion scripts for bash, zsh and fish.
 *
 * The scripts are generated from the command registrations and contain all words, so completing
 * starts no process; `install-helpers` installs them. An argument's name determines its
 * completions: `a|b` is a choice; FILE, DEVICE, DIR and similar names are paths; OPTIONS are mount
 * options. For a first argument DIR, the scoutfs mount points are offered if there are any.
 */
import { FLAG_OPTIONS, NUMBER_OPTIONS, TEXT_OPTIONS } from '../mount/options.js';
import type { CommandSpec, OptionSpec } from './command.js';
import { lastWord, withSubcommands } from './command.js';
import { allOptions } from './frame.js';

export const SHELLS = ['bash', 'zsh', 'fish'] as const;
export type Shell = (typeof SHELLS)[number];

/** The marker at the start of each script, after any line that the shell requires first. */
export const COMPLETION_MARK = '# Made by `scoutfs completion\'';

const MOUNT_OPTIONS: readonly { name: string; help: string; hasValue: boolean }[] = [
  ...TEXT_OPTIONS.map((o) => ({ ...o, hasValue: true })),
  ...NUMBER_OPTIONS.map((o) => ({ ...o, hasValue: true })),
  ...FLAG_OPTIONS.map((o) => ({ ...o, hasValue: false })),
];

type Value = { kind: 'path' | 'options' | 'other' } | { kind: 'choice'; words: readonly string[] };

function valueOf(name: string): Value {
  const plain = name.replace(/[[\].]/g, '');
  if (/^[a-z0-9_]+(\|[a-z0-9_]+)+$/.test(plain)) return { kind: 'choice', words: plain.split('|') };
  if (plain === 'OPTIONS') return { kind: 'options' };
  return { kind: /FILE|DEVICE|DIR|PATH/.test(plain) ? 'path' : 'other' };
}

function takesMount(c: CommandSpec): boolean {
  return /^\[?DIR\]?$/.test(c.args[0] ?? '');
}

/** The option words of a command. */
function wordsOf(options: readonly OptionSpec[]): string {
  return options.map((o) => `--${o.long}${o.value === undefined ? '' : '='}`).join(' ');
}

function bash(commands: readonly CommandSpec[]): string {
  const names = commands.map((c) => c.name).join(' ');
  const optionsOf = withSubcommands(commands).map((c) =>
    `    '${c.name}') options='${wordsOf(allOptions(c))}' ;;`);
  const parents = commands.filter((c) => c.subcommands !== undefined).map((c) => `
  if [ "$command" = ${c.name} ] && [ "$COMP_CWORD" -gt 2 ]; then
    command="${c.name} \${COMP_WORDS[2]}"
  fi`);
  // The choices that may follow an option or the command itself.
  const after = (c: CommandSpec, words: readonly string[], name: string): string[] => {
    const value = valueOf(name);
    return value.kind !== 'choice' ? []
      : [`    ${words.map((word) => `${c.name}:${word}`).join('|')}) words='${
        value.words.join(' ')}' ;;`];
  };
  const choices = commands.flatMap((c) => [
    ...allOptions(c).flatMap((o) =>
      after(c, [`--${o.long}`, ...o.short === undefined ? [] : [`-${o.short}`]], o.value ?? '')),
    ...after(c, [c.name], c.subcommands?.map(lastWord).join('|') ?? c.args[0] ?? ''),
  ]);
  const mountOptions = MOUNT_OPTIONS.map((o) => o.name + (o.hasValue ? '=' : '')).join(' ');
  return `${COMPLETION_MARK}

_scoutfs() {
  local cur=\${COMP_WORDS[COMP_CWORD]} prev=\${COMP_WORDS[COMP_CWORD-1]} command=\${COMP_WORDS[1]}
  local options='' words='' line=\${COMP_LINE:0:COMP_POINT}
  COMPREPLY=()
  if [ "$COMP_CWORD" -eq 1 ] || { [ "$COMP_CWORD" -eq 2 ] && [ "$command" = help ]; }; then
    COMPREPLY=($(compgen -W 'help ${names}' -- "$cur"))
    return
  fi${parents.join('')}
  # "=" is a word of its own for bash
  if [ "$cur" = = ]; then cur=''; fi
  if [ "$prev" = = ]; then prev=\${COMP_WORDS[COMP_CWORD-2]}; fi
  if [[ $command = mount && $line =~ \\ -o\\ [^\\ ]*$ && \${line##*[ ,]} != *=* ]]; then
    COMPREPLY=($(compgen -P "\${cur%"\${cur##*,}"}" -W '${mountOptions}' -- "\${cur##*,}"))
    compopt -o nospace
    return
  fi
  case $command:$prev in
${choices.join('\n')}
  esac
  if [ -n "$words" ]; then
    COMPREPLY=($(compgen -W "$words" -- "$cur"))
    return
  fi
  if [[ $cur != -* ]]; then
    case $command in
    ${commands.filter(takesMount).map((c) => c.name).join('|')}) ;;
    *) return ;;
    esac
    local dir type
    while read -r _ dir type _; do
      printf -v dir %b "$dir"
      if [[ $type = fuse*.scoutfs ]] && [[ $dir = "$cur"* ]]; then
        printf -v dir %q "$dir"
        COMPREPLY+=("$dir")
      fi
    done </proc/mounts
    return
  fi
  case $command in
${optionsOf.join('\n')}
  esac
  COMPREPLY=($(compgen -W "$options" -- "$cur"))
  if [[ \${COMPREPLY[0]-} = *= ]]; then compopt -o nospace; fi
}
complete -o bashdefault -o default -F _scoutfs scoutfs
`;
}

/** Within single quotes. */
function quoted(text: string): string {
  return text.replaceAll('\'', '\'\\\'\'');
}

function zshText(text: string): string {
  return quoted(text.replace(/[[\]:\\]/g, '\\$&'));
}

function zshAction(name: string): string {
  const value = valueOf(name);
  switch (value.kind) {
    case 'choice': return `(${value.words.join(' ')})`;
    case 'path': return '_files';
    case 'options': return '_scoutfs_mount_options';
    case 'other': return ' ';
  }
}

function zshOption(o: OptionSpec): string {
  const help = `[${zshText(o.description)}]`;
  const value = o.value === undefined ? '' : `:${zshText(o.value)}:${zshAction(o.value)}`;
  const long = `--${o.long}${o.value === undefined ? '' : '='}`;
  if (o.short === undefined) return `'*${long}${help}${value}'`;
  return `'*'{-${o.short === '?' ? '\\?' : o.short}${o.value === undefined ? '' : '+'},${long}}'${
    help}${value}'`;
}

function zshCases(commands: readonly CommandSpec[]): string[] {
  return commands.map((c) => {
    if (c.subcommands !== undefined) {
      const described = c.subcommands.map((s) => `'${lastWord(s)}:${zshText(s.description)}'`);
      return `    ${c.name})
      commands=(${described.join(' \\\n        ')})
      if (( CURRENT == 2 )); then _describe command commands; return; fi
      shift words
      (( CURRENT-- ))
      case $words[1] in
${zshCases(c.subcommands).join('\n')}
      esac ;;`;
    }
    const args = c.args.map((arg) => `'${arg.includes('...') ? '*' : arg.startsWith('[') ? ':' : ''
    }:${zshText(arg.replace(/[[\].]/g, ''))}:${
      takesMount(c) ? '_scoutfs_mounts' : zshAction(arg)}'`);
    return `    ${lastWord(c)})\n      _arguments -S ${
      [...allOptions(c).map(zshOption), ...args].join(' \\\n        ')} ;;`;
  });
}

function zsh(commands: readonly CommandSpec[]): string {
  const cases = zshCases(commands);
  const mountOptions = MOUNT_OPTIONS.map((o) =>
    `'${o.name}[${zshText(o.help)}]${o.hasValue ? `:${o.name}:${
      o.name.endsWith('_path') ? '_files' : ' '}` : ''}'`);
  return `#compdef scoutfs
${COMPLETION_MARK}

_scoutfs_mount_options() {
  _values -s , option ${mountOptions.join(' \\\n    ')}
}

_scoutfs_mounts() {
  local dir type
  local -a dirs
  while read -r _ dir type _; do
    [[ $type = fuse*.scoutfs ]] && dirs+=("\${(g:o:)dir}")
  done </proc/mounts
  compadd -f -a dirs || _files -/
}

_scoutfs() {
  local -a commands
  commands=(
${commands.map((c) => `    '${zshText(c.name)}:${zshText(c.description)}'`).join('\n')}
    'help:Explain a command'
  )
  if (( CURRENT == 2 )) || [[ $words[2] = help && CURRENT -eq 3 ]]; then
    _describe command commands
    return
  fi
  shift words
  (( CURRENT-- ))
  case $words[1] in
${cases.join('\n')}
  esac
}

if [ "$funcstack[1]" = _scoutfs ]; then _scoutfs "$@"; else compdef _scoutfs scoutfs; fi
`;
}

function fishText(text: string): string {
  return `'${text.replaceAll('\\', '\\\\').replaceAll('\'', '\\\'')}'`;
}

/** fish's completion flags for a value. */
function fishValues(name: string): string {
  const value = valueOf(name);
  switch (value.kind) {
    case 'choice': return `-x -a ${fishText(value.words.join(' '))}`;
    case 'path': return '-r -F';
    case 'options': return `-x -a '(__fish_append , ${
      MOUNT_OPTIONS.map((o) => o.name + (o.hasValue ? '=' : '')).join(' ')})'`;
    case 'other': return '-x';
  }
}

function fish(commands: readonly CommandSpec[]): string {
  // `stage` and `release` are commands, and also subcommands of `archive`.
  const seen = (word: string): string => `__fish_seen_subcommand_from ${word}`;
  const lines = withSubcommands(commands).flatMap((c) => {
    const parent = commands.find((p) => p.subcommands?.includes(c) === true);
    const others = commands.filter((p) => (p.subcommands ?? []).map(lastWord).includes(c.name));
    const tests = [...c.name.split(' ').map(seen), ...others.map((p) => `not ${seen(p.name)}`)];
    const inCommand = `complete -c scoutfs -n '${tests.join('; and ')}'`;
    const offered = parent?.subcommands === undefined ? '__fish_use_subcommand'
      : `'${seen(parent.name)}; and not ${seen(parent.subcommands.map(lastWord).join(' '))}'`;
    const first = valueOf(c.args[0] ?? '');
    return [
      `complete -c scoutfs -n ${offered} -a ${lastWord(c)} -d ${fishText(c.description)}`,
      ...first.kind === 'choice' ? [`${inCommand} -a ${fishText(first.words.join(' '))}`] : [],
      ...c.args.some((arg) => valueOf(arg).kind === 'path') ? [`${inCommand} -F`] : [],
      ...takesMount(c) ? [`${inCommand} -k -a '(__scoutfs_mounts)'`] : [],
      ...allOptions(c).map((o) => [inCommand,
        ...o.short === undefined ? [] : [`-s ${fishText(o.short)}`], `-l ${o.long}`,
        ...o.value === undefined ? [] : [fishValues(o.value)], `-d ${fishText(o.description)}`,
      ].join(' ')),
    ];
  });
  return `${COMPLETION_MARK}

function __scoutfs_mounts
  printf '%b\\n' (string replace -rf '^\\S+ (\\S+) fuse(?:blk)?\\.scoutfs .*' '$1' </proc/mounts)
end

complete -c scoutfs -f
complete -c scoutfs -n __fish_use_subcommand -a help -d 'Explain a command'
complete -c scoutfs -n '__fish_seen_subcommand_from help' -a '${
  commands.map((c) => c.name).join(' ')}'
${lines.join('\n')}
`;
}

/** The scripts by shell. */
export function completionScripts(commands: readonly CommandSpec[]): Record<Shell, string> {
  return { bash: bash(commands), zsh: zsh(commands), fish: fish(commands) };
}
