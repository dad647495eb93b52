#!/usr/bin/env node
/**
 * `mount.scoutfs`, also `mount.fuse.scoutfs`: what mount(8) runs for `mount -t scoutfs`, and
 * for remounts.
 */
import { realEnv } from '../env/env.js';
import { programArguments } from '../env/os/path_bytes.js';
import { sendSignal } from '../env/os/signal.js';
import { mountCommand } from './commands/mount.js';
import { main } from './frame.js';
import { watchMount8 } from './mounting/mount8_watch.js';
import { EXIT_USAGE, mountArguments, mountStatus } from './mounting/mount_helper.js';

const argv = programArguments();
const words = mountArguments(argv);
if (words === null) {
  process.stderr.write('usage: mount.scoutfs DATA-DEVICE DIR [-sfnv] [-o OPTIONS]\n');
  process.exitCode = EXIT_USAGE;
} else {
  const unwatch = watchMount8(realEnv.clock, argv, () => { sendSignal(process.pid, 'SIGTERM'); });
  const spec = { ...mountCommand, usageStatus: EXIT_USAGE, failureStatusOf: mountStatus };
  process.exitCode = await main(['mount', ...words], [spec], realEnv, {
    out: (text) => { process.stdout.write(text); },
    err: (text) => { process.stderr.write(text); },
  });
  unwatch();
}
