/**
 * Options of the benchmark programs: `--help` prints how they are used, and what is not an option,
 * or no number where the default is one, is refused in one line.
 */
import { parseArgs } from 'node:util';
import type { ParseArgsConfig } from 'node:util';

type Options = NonNullable<ParseArgsConfig['options']>;
type Values<T extends Options> = ReturnType<typeof parseArgs<{ options: T }>>['values'];

/** Ends the program as one that was used wrongly. */
export function refuse(why: string): never {
  process.stderr.write(`bench: ${why} (--help lists the options)\n`);
  process.exit(2);
}

/** How many whole numbers stand in a value, with commas between them; 0 if anything else does. */
function numbersIn(value: unknown): number {
  const words = typeof value === 'string' ? value.split(',') : [];
  return words.every((w) => /^\d/.test(w) && Number.isInteger(Number(w))) ? words.length : 0;
}

function checkNumbers(options: Options, values: Record<string, unknown>): void {
  for (const [name, { default: usual }] of Object.entries(options)) {
    const [wanted, given] = [numbersIn(usual), numbersIn(values[name])];
    if (wanted === 0 || given === 1 || (wanted > 1 && given > 1)) continue;
    refuse(`--${name} takes ${wanted > 1 ? 'whole numbers' : 'a whole number'} like ${
      String(usual)}, not ${JSON.stringify(values[name])}`);
  }
}

/** Ends the program when it is asked for help, or cannot know what was meant. */
export function optionsOf<T extends Options>(usage: string, options: T): Values<T> {
  if (process.argv.includes('--help')) {
    process.stdout.write(`${usage}\n`);
    process.exit(0);
  }
  try {
    const { values } = parseArgs({ options });
    checkNumbers(options, values);
    return values;
  } catch (e) {
    return refuse((e instanceof Error ? e.message : String(e)).replace(/\.\s.*/s, ''));
  }
}
