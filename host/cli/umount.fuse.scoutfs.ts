#!/usr/bin/env node
/**
 * `umount.fuse.scoutfs`: what umount(8) runs for a mounted volume.
 */
import { realClock } from '../env/clock.js';
import { umountHelper } from './mounting/umount_helper.js';

process.exitCode = await umountHelper(realClock, process.argv.slice(2),
  (text) => { process.stderr.write(text); });
