/**
 * `scoutfs recover --discard`.
 */
import type { Args, CommandIo } from '../command.js';

export function discard(_args: Args, _io: CommandIo): Promise<number> {
  return Promise.resolve(1);
}
