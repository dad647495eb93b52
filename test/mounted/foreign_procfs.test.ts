/**
 * A daemon in a PID namespace of its own, with the /proc of the parent namespace. Each pid there
 * names an unrelated process, whose capabilities, memory and lifetime must not be used.
 */
import { spawnSync } from 'node:child_process';
import { chmodSync } from 'node:fs';
import t from 'tap';
import type { Test } from 'tap';
import { Rig, skipWithoutFuse } from '../lib/mounted.js';
import { programPath } from '../lib/shared.js';

const OUTER = ['-p', '-f', '--kill-child', '--mount-proc'];
const skip = skipWithoutFuse() || (spawnSync('unshare', [...OUTER, 'sh', '-c',
  'echo 9 >/proc/sys/kernel/ns_last_pid']).status !== 0 && 'pids cannot be chosen');

const PRELUDE = `
  scoutfs() { "$NODE" "$PROGRAM" "$@"; }
  mount_it() { scoutfs mount -o "metadev_path=$META,quorum_slot_nr=0" "$DATA" "$MNT" 2>&1; }
  next_pid() { echo $(($1 - 1)) >/proc/sys/kernel/ns_last_pid; }
  user="setpriv --reuid 1001 --regid 1001 --clear-groups"
  report() { local what=$1; shift; "$@" >/dev/null 2>&1 && echo "$what: yes" || echo "$what: no"; }
`;

/** Runs `outer` in new PID and mount namespaces; `$INNER` is the second script. */
async function run(t: Test, outer: string, inner: string): Promise<string[]> {
  const rig = new Rig('foreign-procfs');
  t.teardown(() => { rig.end(); });
  await rig.mkfs();
  chmodSync(rig.dir, 0o755);
  const r = spawnSync('unshare', [...OUTER, 'bash', '-c', PRELUDE + outer], {
    encoding: 'utf8', timeout: 240_000, killSignal: 'SIGKILL',
    env: { ...rig.env, NODE: process.execPath, PROGRAM: programPath('scoutfs'),
      META: rig.meta, DATA: rig.data, MNT: rig.mnt, INNER: PRELUDE + inner },
  });
  t.comment(r.stderr);
  return r.stdout.trim().split('\n');
}

t.test('callers are looked up in the namespace of the daemon', { skip }, async (t) => {
  const lines = await run(t, `
    next_pid 1000; sleep 300 >/dev/null 2>&1 &
    next_pid 2000; $user sleep 300 >/dev/null 2>&1 &
    unshare -p -f --kill-child bash -c "$INNER"`, `
    mount_it; cd "$MNT"; touch file; chown 1001 file; setfattr -n user.a -v 1 file
    next_pid 1000; report 'user with the pid of root' $user setfattr -n scoutfs.hide.x -v 1 file
    next_pid 2000; report 'root with the pid of a user' setfattr -n scoutfs.hide.x -v 1 file
    next_pid 3000; scoutfs list-hidden-xattrs file | grep hide
    scoutfs umount "$MNT" 2>&1 | grep -o 'bash (process 1) has its working directory there'
    cd /; report unmounted scoutfs umount "$MNT"
    report clean scoutfs check "$META" "$DATA"`);
  t.strictSame(lines, ['user with the pid of root: no', 'root with the pid of a user: yes',
    // This ioctl writes to the caller's memory.
    'scoutfs.hide.x', 'bash (process 1) has its working directory there', 'unmounted: yes', 'clean: yes']);
});

t.test('a /proc that is mounted later grants nothing', { skip }, async (t) => {
  const lines = await run(t, `
    mount_it; cd "$MNT"; touch file; chown 1001 file; mkfifo ../ready
    unshare -p -f --kill-child bash -c "$INNER" >/dev/null 2>&1 &
    read -r <../ready
    next_pid 1000; report user $user setfattr -n scoutfs.hide.x -v 1 file`, `
    next_pid 1000; sleep 300 &
    mount -t proc proc /proc; echo >../ready; wait`);
  t.strictSame(lines, ['user: no']);
});

t.test('without a usable /proc the mount is refused', { skip }, async (t) => {
  const lines = await run(t, 'unshare -p -f mount -t proc proc /proc; mount_it', '');
  t.equal(lines.length, 1);
  t.match(lines[0], /\/proc is missing or belongs to another PID namespace.*--mount-proc/);
});
