/**
 * Completes the commands that a message suggests, so that they work as printed.
 *
 * The code that finds a problem rarely knows the mount point or the device paths. It writes
 * `scoutfs archive verify` or `scoutfs repair META-DEVICE DATA-DEVICE`, and the code that prints
 * the message adds what it knows. test/cli/suggestions.test.ts parses every suggestion.
 *
 * Invariant: a command that already names its volume or tape target keeps it.
 */
import { shellWord } from './text.js';

export type SuggestionContext = Partial<Record<
  'mount' | 'metaDevice' | 'dataDevice' | 'tapeTarget' | 'tapeConfig', string | undefined>>;

/** A command's name, and the text up to the end of the clause or the next command. */
const COMMAND =
  /(?<![^\s'(])scoutfs ((?:archive |quota |tape )?[a-z-]+)((?:(?!scoutfs |, )[^;'\n])*)/g;
/** Other quoted text is a file name, which is matched in order to skip it. */
const NAME_OR_COMMAND = new RegExp(`(?<![^\\s(])'(?!scoutfs )[^'\\n]*'|${COMMAND.source}`, 'g');
const NEEDS_MOUNT = /^(archive |quota |(resize-devices|data-waiting|ino-path)$)/;
const NAMES_ITS_OBJECT = / (-p|--path|--policy|--target|--config|--help)\b/;
/** Options are added after these words. Any other word may be prose, or an option's value. */
const LEADING_ARGUMENTS = /^( (--force|--once|[A-Z][\w-]*)(?= |$))*/;

function option(name: string, value: string | undefined): string {
  return value === undefined ? '' : ` ${name} ${shellWord(value)}`;
}

export function completeSuggestions(message: string, context: SuggestionContext): string {
  const values: Record<string, string | undefined> = {
    'MOUNT': context.mount, 'META-DEVICE': context.metaDevice, 'DATA-DEVICE': context.dataDevice,
  };
  const filled = (text: string): string =>
    text.replace(/(?<= )[A-Z][A-Z-]+/g, (word) => shellWord(values[word] ?? word));
  return message.replace(NAME_OR_COMMAND, (all, name: string | undefined, rest: string) => {
    if (name === undefined) return all;
    const options = NAMES_ITS_OBJECT.test(rest) ? ''
      : NEEDS_MOUNT.test(name) ? option('-p', context.mount)
        : !name.startsWith('tape ') ? ''
          : option('--target', context.tapeTarget) + option('--config', context.tapeConfig);
    const leading = LEADING_ARGUMENTS.exec(rest)?.[0] ?? '';
    return `scoutfs ${name}${filled(leading)}${options}${filled(rest.slice(leading.length))}`;
  });
}

/**
 * For the messages of the archive manager, which have unquoted file names. It quotes each command,
 * and `escapePath` keeps a name from looking like one.
 */
export function completeQuotedSuggestions(message: string, context: SuggestionContext): string {
  return message.replace(/'scoutfs [^'\n]*/g, (command) => completeSuggestions(command, context));
}
