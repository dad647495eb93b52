/**
 * Limits the rate at which a command reads a device.
 */
import type { Args, OptionSpec } from './command.js';
import { parseSize } from './values.js';

/** The checker and the compression need about half a core for this. */
const ONLINE_RATE = '32M';
export const ONLINE_BYTES_PER_SEC = parseSize(ONLINE_RATE);

export const RATE_OPTION: OptionSpec = {
  short: 'r', long: 'rate', value: 'SIZE',
  description: 'Read at most SIZE bytes of metadata per second; 0 for no limit (default 0, and ' +
    `${ONLINE_RATE} with --online)`,
};

export function rateOf(args: Args): number {
  return parseSize(args.value('rate') ?? (args.flag('online') ? ONLINE_RATE : '0'));
}
