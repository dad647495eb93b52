/**
 * Questions to the administrator on a terminal.
 */
import { createInterface } from 'node:readline';
import { isatty } from 'node:tty';
import { refuse } from '../admin/setup/plan.js';
import type { Args, CommandIo } from './command.js';

export const isInteractive = (io: CommandIo): boolean => !io.json && isatty(0) && isatty(1);

/** @returns the answer in lower case; empty at the end of the input */
export async function prompt(io: CommandIo, question: string): Promise<string> {
  io.write(`${question} `);
  const input = createInterface({ input: process.stdin });
  const answer = await input[Symbol.asyncIterator]().next();
  input.close();
  return answer.done === true ? '' : answer.value.trim().toLowerCase();
}

/** @param state what a cancellation leaves */
export async function confirm(args: Args, io: CommandIo, state = 'nothing was changed'):
Promise<void> {
  if (args.flag('yes') || !isInteractive(io)) return;
  if (/^y(es)?$/.test(await prompt(io, 'Continue? [y/N]'))) return;
  refuse(`cancelled; ${state}`);
}
