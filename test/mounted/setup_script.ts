/**
 * Runs a script that calls `scoutfs setup`, on a disposable host without systemd.
 */
import { spawnSync } from 'node:child_process';
import type { Test } from 'tap';
import { block, runPage, skipWithoutHost } from '../lib/example_host.js';
import { skipWithout } from '../lib/mounted.js';

export const skip = skipWithoutHost();
export const skipLoop = skip || (spawnSync('losetup', ['-f']).status !== 0 && 'no loop devices');
export const skipDisk = skipLoop || skipWithout('mkfs.ext4');

const PRELUDE = String.raw`
DIR=/mnt/archive CONFIG=/etc/scoutfs/mnt-archive KIT=/root/scoutfs-mnt-archive.kit
USUAL="--meta /dev/meta --data /dev/data --target /backup/near $DIR"
# Arguments: the expected exit status, and those of setup.
setup() {
  local want=$1 status=0; shift
  scoutfs setup "$@" >out 2>&1 || status=$?; cat out; [ $status = $want ]
}
says() { grep -qE -- "$1" out || { echo "missing: $1"; false; }; }
omits() { ! grep -qE -- "$1" out || { echo "unexpected: $1"; false; }; }
fails() { ! "$@" || { echo "succeeded: $*"; false; }; }
absent() { for path; do [ ! -e $path ] || { echo "exists: $path"; return 1; }; done; }
`;

/** A file system of 12 GiB on /disk. Its reservations take no space from this machine. */
export const DISK = String.raw`
truncate -s 12G /scratch/disk; mkfs.ext4 -q -m 0 -N 1000 -J size=8 /scratch/disk
mkdir /disk; mount -o loop /scratch/disk /disk
IMAGES="--images /disk --target /backup/near $DIR"
reserved() { (($(stat -c %b $1) * 512 >= $(numfmt --from=iec $2))); }
`;

export function passes(t: Test, script: string): void {
  const { status, output } = runPage(block(PRELUDE + script));
  t.equal(status, 0, 'the script succeeds', { output });
}
