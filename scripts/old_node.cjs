/**
 * What a program does under a Node that is too old for it. precompile.js copies this file next to
 * the programs. It must run on Node 12, which Ubuntu 22.04 has, so it uses none of our modules.
 *
 * Every program refuses in one line, except that the helper of umount(8) passes other file systems
 * on to `umount -i`: as umount.fuse, it is run for all FUSE mounts. It does not pass on a scoutfs
 * volume, because umount(8) would then report success before the final commit.
 */
'use strict';
const { spawnSync } = require('child_process');
const { readFileSync, realpathSync } = require('fs');

const MOUNT_HELPER = 'mount.scoutfs';
const UMOUNT_HELPER = 'umount.fuse.scoutfs';
/** The exit status of mount(8) and umount(8) for a failure. 1 means invalid usage there. */
const HELPER_FAILURE = 32;

function resolved(path) {
  try {
    // Unlike the JavaScript version, it does not stat the root of a mount, which may hang.
    return realpathSync.native(path);
  } catch {
    return path;
  }
}

/** Whether the topmost mount on the directory is a scoutfs volume. */
function isVolume(dir) {
  const escaped = resolved(dir)
    .replace(/[ \t\n\\]/g, (char) => `\\${char.charCodeAt(0).toString(8).padStart(3, '0')}`);
  const mounts = readFileSync('/proc/self/mountinfo', 'utf8').split('\n')
    .filter((line) => line.split(' ')[4] === escaped);
  return / - fuse(blk)?\.scoutfs /.test(mounts.pop() || '');
}

function passToUmount(args) {
  const { status, error } = spawnSync('umount', ['-i', ...args], { stdio: 'inherit' });
  if (error !== undefined) console.error(`${UMOUNT_HELPER}: cannot run umount: ${error.code}`);
  return status === null ? HELPER_FAILURE : status;
}

/** @returns the exit status */
module.exports = (program, nodeMin) => {
  const args = process.argv.slice(2);
  // umount(8) passes the directory first.
  if (program === UMOUNT_HELPER && args.length > 0 && !isVolume(args[0])) return passToUmount(args);

  const refusal = `${process.execPath} is Node ${process.versions.node}; ` +
    `install Node ${nodeMin} or later`;
  if (program === MOUNT_HELPER || program === UMOUNT_HELPER) {
    // The caller's PATH does not reach a helper; install-helpers records Node's absolute path.
    console.error(`${program}: ${refusal}, and run 'scoutfs install-helpers' with it`);
    return HELPER_FAILURE;
  }
  console.error(`scoutfs: ${refusal}, and run scoutfs with it`);
  return 1;
};
