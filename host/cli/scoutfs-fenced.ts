#!/usr/bin/env node
/**
 * `scoutfs-fenced`: the fence agent under the name that upstream's service units use.
 */
import { realEnv } from '../env/env.js';
import { writeLog } from '../env/os/log_thread.js';
import { fencedCommand } from './commands/fenced.js';
import { main } from './frame.js';

process.exitCode = await main(['fenced', ...process.argv.slice(2)], [fencedCommand], realEnv, {
  out: (text) => { process.stdout.write(text); },
  err: (text) => { process.stderr.write(text); },
  log: writeLog,
});
