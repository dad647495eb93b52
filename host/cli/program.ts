/**
 * Runs the `scoutfs` program in this process, with the commands that its entry point provides.
 */
import { realEnv } from '../env/env.js';
import { writeLog } from '../env/os/log_thread.js';
import { programArguments } from '../env/os/path_bytes.js';
import type { CommandSpec } from './command.js';
import { handleCrashes, starting } from './crash.js';
import { scheduleForcedExit } from './forced_exit.js';
import { main } from './frame.js';
import { clearStatusLine, writeAboveStatusLine } from './status_line.js';

/** These abandon calls to a target that does not respond. */
const USING_TARGETS = ['archive', 'dump-metadata', 'recover', 'setup'];

/** @param load gets the program's arguments; its failure is reported as a failure to start */
export async function runProgram(
  load: (words: readonly string[]) => Promise<readonly CommandSpec[]>): Promise<void> {
  handleCrashes();

  const words = programArguments();
  const commands = await starting(() => load(words));
  process.exitCode = await main(words, commands, realEnv, {
    out: (text) => { writeAboveStatusLine(process.stdout, text); },
    err: (text) => { writeAboveStatusLine(process.stderr, text); },
    log: writeLog,
    columns: process.stdout.isTTY ? process.stdout.columns : 0,
    colors: process.stdout.isTTY && process.stdout.hasColors(),
  });

  clearStatusLine();
  if (USING_TARGETS.includes(words[0] ?? '')) scheduleForcedExit(realEnv.clock, process.exitCode);
}
