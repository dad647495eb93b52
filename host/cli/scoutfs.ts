#!/usr/bin/env node
/**
 * The entry point of the `scoutfs` program.
 */
import { realEnv } from '../env/env.js';
import { writeLog } from '../env/os/log_thread.js';
import { programArguments } from '../env/os/path_bytes.js';
import type { CommandSpec } from './command.js';
import { handleCrashes, starting } from './crash.js';
import { scheduleForcedExit } from './forced_exit.js';
import { main } from './frame.js';
import { clearStatusLine, writeAboveStatusLine } from './status_line.js';

/** Scripts and units run these commands often, so they do not load the others. */
const ALONE: ReadonlyMap<string, () => Promise<CommandSpec>> = new Map([
  ['mount', async () => (await import('./commands/mount.js')).mountCommand],
  ['umount', async () => (await import('./commands/umount.js')).umountCommand],
  ['supervise', async () => (await import('./commands/supervise.js')).superviseCommand],
]);
/** These abandon calls to a target that does not respond. */
const USING_TARGETS = ['archive', 'dump-metadata', 'setup'];

handleCrashes();

const words = programArguments();
// What a repair knows about the damage is on the heap, and may use the whole memory budget.
if (words[0] === 'repair') {
  const [{ raiseHeapLimit }, { defaultLimitBytes }] = await starting(() =>
    Promise.all([import('../env/os/heap_limit.js'), import('../tools/check/memory.js')]));
  raiseHeapLimit(defaultLimitBytes(), words);
}
// An agent starts this for a user's request; it is not a command.
if (words[0] === '--history-worker') {
  await (await import('./archive/history_worker.js')).runHistoryWorker(realEnv);
}
const alone = ALONE.get(words[0] ?? '');
const commands = alone !== undefined ? [await alone()]
  : (await starting(() => import('./commands.js'))).COMMANDS;
process.exitCode = await main(words, commands, realEnv, {
  out: (text) => { writeAboveStatusLine(process.stdout, text); },
  err: (text) => { writeAboveStatusLine(process.stderr, text); },
  log: writeLog,
  columns: process.stdout.isTTY ? process.stdout.columns : 0,
  colors: process.stdout.isTTY && process.stdout.hasColors(),
});
clearStatusLine();
if (USING_TARGETS.includes(words[0] ?? '')) scheduleForcedExit(realEnv.clock, process.exitCode);
