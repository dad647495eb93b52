/**
 * The command line that the test runner and the nightly run have in common.
 */
import { parseArgs } from 'node:util';
import { exitWithUsageError } from './checkout.js';

/** @returns the options by name, `shard` as `{ index, count }` from 0, and the other `words` */
export function parseArguments(usage, moreOptions) {
  const options = {
    'strict-skips': { type: 'boolean' },
    resume: { type: 'boolean' },
    list: { type: 'boolean' },
    shard: { type: 'string', default: '1/1' },
    ...moreOptions,
  };
  let parsed;
  try {
    parsed = parseArgs({ options, allowPositionals: true });
  } catch (error) {
    exitWithUsageError(`${error.message.split(/\.\s/)[0]}; ${usage}`);
  }

  const { values, positionals } = parsed;
  const [, number, count] = (/^(\d+)\/(\d+)$/.exec(values.shard) ?? []).map(Number);
  if (!(number >= 1 && number <= count)) {
    exitWithUsageError(`--shard ${values.shard}: expected I/N, with I from 1 to N`);
  }
  return { ...values, shard: { index: number - 1, count }, words: positionals };
}
