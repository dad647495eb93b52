/**
 * A mount(8) that is killed while it waits for a server leaves no process behind, and so cannot
 * mount later: whatever the signal, and however early it comes.
 */
import { readFileSync, readdirSync } from 'node:fs';
import t from 'tap';
import { Rig, isRunning, processesOf, skipWithoutFuse } from '../lib/mounted.js';
import { PrivateHost } from '../lib/sbin.js';
import { until } from '../lib/until.js';

/** The processes with `text` in their command line: mount(8), its helper and the daemon. */
function processesWith(text: string): string[] {
  return readdirSync('/proc').filter((pid) => {
    try {
      return readFileSync(`/proc/${pid}/cmdline`, 'utf8').includes(text);
    } catch {
      return false;
    }
  });
}

t.test('killing mount(8) cancels the mount', { skip: skipWithoutFuse() }, async (t) => {
  const rig = new Rig('killed-mount');
  t.teardown(() => { rig.end(); });
  await rig.mkfs();
  const host = new PrivateHost(rig);
  t.teardown(() => {
    for (const pid of processesWith(rig.mnt)) process.kill(Number(pid), 'SIGKILL');
    host.end();
  });
  // Without a quorum slot it waits for a server.
  const args = [`metadev_path=${rig.meta}`, rig.data, rig.mnt];
  const MOUNT = 'mount -t scoutfs -o "$1" "$2" "$3" >/dev/null 2>&1 &';
  const nothingIsLeft = async (what: string): Promise<void> => {
    await until(() => processesWith(rig.mnt).length === 0, `${what}: all processes exit`);
    t.strictSame(rig.idents, [], `${what}: no record is left`);
    t.equal(host.sh('mountpoint -q "$1"', rig.mnt).status, 32, 'nothing is mounted');
  };

  for (const signal of ['SIGTERM', 'SIGKILL', 'SIGHUP', 'SIGALRM'] as const) {
    const pid = Number(host.must(`${MOUNT} echo $!`, ...args));
    await until(() => rig.daemonPid !== 0, 'the daemon waits');
    process.kill(pid, signal);
    await nothingIsLeft(signal);
  }

  // The helper is stopped until mount(8) is gone, usually before Node has run any of our code.
  host.must(`${MOUNT} pid=$!
    until read -r helper </proc/$pid/task/$pid/children; [ -n "$helper" ]; do :; done
    kill -STOP $helper; kill -KILL $pid; wait $pid; kill -CONT $helper`, ...args);
  await nothingIsLeft('during the start of the helper');

  const direct = Number(host.must(`/sbin/mount.scoutfs "$2" "$3" -o "$1,quorum_slot_nr=0" \
    >/dev/null 2>&1 & echo $!`, ...args));
  await until(() => !isRunning(direct), 'the helper exits');
  t.equal(processesOf(rig.dir).length, 1, 'a helper that is run directly may outlive its parent');
  host.must('umount "$1"', rig.mnt);
});
