/**
 * Mount points may contain any bytes, with our commands and with mount(8) and umount(8).
 */
import t from 'tap';
import { Rig, skipWithoutFuse } from '../lib/mounted.js';
import { PrivateHost } from '../lib/sbin.js';
import { programPath } from '../lib/shared.js';

/** As formats of printf(1). */
const NAMES = [
  'mes donn\\303\\251es',
  'a\\nb\\tc\\\\d\\\\040 - %%s #,\\n',
  'latin-1 \\351\\377 ',
];
const PRELUDE = `set -e; dir=$(printf "$1/$2/"); dir=\${dir%/}; options=$3 data=$4 node=$5 program=$6
  scoutfs() { "$node" "$program" "$@"; }; `;

t.test('mount, remount and unmount', { skip: skipWithoutFuse() }, async (t) => {
  const rig = new Rig('mount-points');
  t.teardown(() => { rig.end(); });
  await rig.mkfs();
  const host = new PrivateHost(rig);
  t.teardown(() => { host.end(); });
  for (const [nr, name] of NAMES.entries()) {
    const sh = (script: string): string => host.must(PRELUDE + script, rig.dir, name,
      `metadev_path=${rig.meta},quorum_slot_nr=0`, rig.data, process.execPath,
      programPath('scoutfs'));
    sh(`mkdir "$dir"; scoutfs mount -o "$options" "$data" "$dir"; echo ${nr} >"$dir/file"`);
    t.match(sh('scoutfs mount -o "$options" "$data" "$dir" 2>&1 || true'), /already mounted here/);
    t.equal(sh('scoutfs umount "$dir"; ls "$dir"'), '', `${name}: scoutfs umount`);
    t.equal(rig.daemonPid, 0, 'the daemon has exited');

    t.equal(sh('mount -t scoutfs -o "$options" "$data" "$dir"; cat "$dir/file"'), `${nr}\n`);
    t.match(sh('grep -a " fuseblk.scoutfs " /proc/self/mounts | grep -aF "$1"'), /max_read=1048576/);
    t.match(sh('mount -o remount,ro "$dir"; touch "$dir/x" 2>&1 || true'), /Read-only/);
    // With a second mount, umount commits through the path and warns if it cannot.
    t.notMatch(sh('mount --bind "$dir" "$1/mnt"; umount "$dir" 2>&1'), /not everything/);
    t.equal(sh('umount "$1/mnt"; ls "$dir"'), '', `${name}: umount(8)`);
    t.equal(rig.daemonPid, 0, 'the daemon has exited');
    if (nr < NAMES.length - 1) continue;

    sh('scoutfs mount -o "$options" "$data" "$dir"');
    rig.kill();
    t.equal(sh('scoutfs umount "$dir" >/dev/null; ls "$dir"'), '', 'unmounted after a crash');
  }
});
