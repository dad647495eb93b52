#!/usr/bin/env node
/**
 * `mount.scoutfs`, also `mount.fuse.scoutfs`: what mount(8) runs for `mount -t scoutfs`, and
 * for remounts.
 */
import { realEnv } from '../env/env.js';
import { mountCommand } from './commands/mount.js';
import { main } from './frame.js';
import { EXIT_USAGE, mountArguments, mountStatus } from './mounting/mount_helper.js';

const words = mountArguments(process.argv.slice(2));
if (words === null) {
  process.stderr.write('usage: mount.scoutfs DATA-DEVICE DIR [-sfnv] [-o OPTIONS]\n');
  process.exitCode = EXIT_USAGE;
} else {
  const spec = { ...mountCommand, usageStatus: EXIT_USAGE, failureStatusOf: mountStatus };
  process.exitCode = await main(['mount', ...words], [spec], realEnv, {
    out: (text) => { process.stdout.write(text); },
    err: (text) => { process.stderr.write(text); },
  });
}
