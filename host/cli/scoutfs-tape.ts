#!/usr/bin/env node
/**
 * `scoutfs-tape`: `scoutfs tape` as one word, because a policy's `command` takes no arguments.
 */
import { realEnv } from '../env/env.js';
import { tapeCommand } from './commands/tape.js';
import { handleCrashes } from './crash.js';
import { main } from './frame.js';

handleCrashes();
process.exitCode = await main(['tape', ...process.argv.slice(2)], [tapeCommand], realEnv, {
  out: (text) => { process.stdout.write(text); },
  err: (text) => { process.stderr.write(text); },
});
