/**
 * Option parsing for the benchmarks. `--help` prints the usage. An unknown option, or a non-numeric
 * value for a numeric option, is rejected with a one-line error.
 */
import { parseArgs } from 'node:util';
import type { ParseArgsConfig } from 'node:util';

type Options = NonNullable<ParseArgsConfig['options']>;
type Values<T extends Options> = ReturnType<typeof parseArgs<{ options: T }>>['values'];

/** Exits with a usage error. */
export function refuse(why: string): never {
  process.stderr.write(`bench: ${why} (--help lists the options)\n`);
  process.exit(2);
}

/** Number of integers in a comma-separated value; 0 if it contains anything else. */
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

/** Parses the options. Exits on `--help` and on usage errors. */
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
