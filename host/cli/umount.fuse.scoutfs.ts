#!/usr/bin/env node
/**
 * `umount.fuse.scoutfs`: what umount(8) runs for a mounted volume.
 */
import { realClock } from '../env/clock.js';
import { programArguments } from '../env/os/path_bytes.js';
import { umountHelper } from './mounting/umount_helper.js';

process.exitCode = await umountHelper(realClock, programArguments(),
  (text) => { process.stderr.write(text); });
