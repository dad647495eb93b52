#!/usr/bin/env node
/**
 * The entry point of the `scoutfs` program, with all commands.
 *
 * The startup time grows with the size of a bundle. The installed program therefore starts
 * `scoutfs_archive.ts` or `scoutfs_frequent.ts` for their commands (scripts/bundle.js).
 */
import { realEnv } from '../env/env.js';
import { runProgram } from './program.js';

// An agent starts this for a user's request; it is not a command.
if (process.argv[2] === '--history-worker') {
  await (await import('./archive/history_worker.js')).runHistoryWorker(realEnv);
}

// `doctor --notify` starts this for its checks; it is not a command either.
if (process.argv[2] === '--doctor-worker') {
  await (await import('../admin/watch/worker.js')).runDoctorWorker(realEnv);
}

await runProgram(async (words) => {
  // What a repair knows about the damage is on the heap, and may use the whole memory budget.
  if (words[0] === 'repair' || words[0] === 'recover') {
    const { raiseHeapLimit } = await import('../env/os/heap_limit.js');
    const { defaultLimitBytes } = await import('../tools/check/memory.js');
    raiseHeapLimit(defaultLimitBytes(), words);
  }
  return (await import('./commands.js')).COMMANDS;
});
