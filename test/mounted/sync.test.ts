/**
 * sync(2) and syncfs(2) commit, and what they need leaves nothing behind.
 *
 * sync(2) is host-wide: it would commit the mounts of concurrent tests, and wait for their stopped
 * daemons. So the default run syncs only the second connection, through its loop device.
 * `older_kernel.test.ts` and the nightly run call sync(2) itself.
 */
import * as fs from 'node:fs';
import { basename, join } from 'node:path';
import type { Test } from 'tap';
import t from 'tap';
import { abortMount } from '../../host/env/fuse/mount.js';
import { hasFuseblkSyncfs } from '../../host/env/fuse/sync_connection.js';
import { connectionOf, isHeld } from '../../host/env/os/mount_table.js';
import { readSafe, statFields } from '../../host/env/os/proc.js';
import type { Rig } from '../lib/mounted.js';
import { nightly, skipUnlessNightly, skipWithout, skipWithoutFuse } from '../lib/mounted.js';
import type { PrivateHost } from '../lib/sbin.js';
import { volumeOnHost } from '../lib/sbin.js';
import { programPath } from '../lib/shared.js';
import { until } from '../lib/until.js';

const skip = skipWithoutFuse() || skipWithout('python3')
  || (!fs.existsSync('/dev/loop-control') && 'no loop devices')
  || (!hasFuseblkSyncfs() && 'no SYNCFS for fuseblk');
const DOCTOR = `"${process.execPath}" "${programPath('scoutfs')}" doctor "$1"`;

/** Runs a command while a page that mmap has dirtied is still mapped, then kills the daemon. */
const BESIDE_MAPPING = `import mmap, os, sys
fd = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
os.write(fd, b'old\\n')
page = mmap.mmap(fd, 4)
page[:] = b'new\\n'
status = os.system(sys.argv[2])
os.kill(int(sys.argv[3]), 9)
os._exit(status != 0)`;

function status(rig: Rig, host: PrivateHost): string {
  const pid = `${rig.daemonPid} `;
  const ident = rig.idents.find((i) => readSafe(join(rig.run, '.mounts', i, 'pid')).startsWith(pid));
  return host.must('cat "$1"', join(rig.run, ident ?? '', 'debug/sync'));
}

function syncLoop(rig: Rig, host: PrivateHost): string {
  return /^sync yes: through (\/dev\/loop\d+)$/m.exec(status(rig, host))?.[1] ?? 'none';
}

/** Changes when the loop device is detached, and again when another test attaches it. */
function attachment(loop: string): string {
  return readSafe(`/sys/block/${basename(loop)}/diskseq`);
}

/** Writes, runs `sync` in a shell, and kills the daemon at once. */
function crashAfter(rig: Rig, host: PrivateHost, sync: string): void {
  host.must('for i in $(seq 50); do echo $i >"$1/file$i"; done; python3 -c "$2" "$1/map" "$3" "$4"',
    rig.mnt, BESIDE_MAPPING, sync, String(rig.daemonPid));
  rig.kill();
}

function checkSurvivors(tt: Test, rig: Rig, host: PrivateHost): void {
  tt.equal(host.must('cat "$1"/file* | wc -l; cat "$1/map"', rig.mnt), '50\nnew\n');
}

t.test('sync(2) commits', { skip }, async (tt) => {
  const { rig, host } = await volumeOnHost(tt, 'sync');
  host.mount();
  const loop = syncLoop(rig, host);
  const attached = attachment(loop);
  tt.notMatch(host.must('cat /proc/self/mountinfo'), /\.scoutfs-sync /, 'in no mount table');
  tt.match(host.sh(DOCTOR, rig.mnt).out, /sync\(2\) commits/);
  crashAfter(rig, host, nightly() ? 'sync' : `blockdev --flushbufs ${loop}`);
  await until(() => attachment(loop) !== attached, 'SIGKILL to free the loop device');

  host.mount();
  checkSurvivors(tt, rig, host);
  const next = syncLoop(rig, host);
  const nextAttached = attachment(next);
  host.must('umount "$1"', rig.mnt);
  await until(() => attachment(next) !== nextAttached, 'umount to free the loop device');
});

t.test('syncfs(2) commits with the option syncfs', { skip }, async (tt) => {
  const { rig, host } = await volumeOnHost(tt, 'syncfs');
  const fstab = join(rig.dir, 'fstab');
  fs.writeFileSync(fstab,
    `${rig.data} ${rig.mnt} scoutfs metadev_path=${rig.meta},quorum_slot_nr=0,syncfs 0 0\n`);
  host.must('mount -a -T "$1"', fstab);
  crashAfter(rig, host, `sync -f ${rig.mnt}`);

  host.must('umount "$2" && mount -a -T "$1"', fstab, rig.mnt);
  checkSurvivors(tt, rig, host);
  const [source = '', , type] = host.must('grep " $1 " /proc/self/mounts', rig.mnt).split(' ');
  const attached = attachment(source);
  tt.equal(type, 'fuseblk.scoutfs');
  tt.match(status(rig, host), /^syncfs yes$/m);
  tt.equal(readSafe(`/sys/block/${basename(source)}/size`), '0\n', 'the data is not exposed');
  tt.match(host.sh('mount -a -T "$1"', fstab), { status: 0, err: /^$/ }, 'already mounted');
  tt.match(host.sh(DOCTOR, rig.mnt).out, /sync\(2\) commits/);
  process.kill(rig.daemonPid, 'SIGSTOP');
  await until(() => statFields(rig.daemonPid)[0] === 'T', 'the stop');
  const whileStopped = host.sh(DOCTOR, rig.mnt).out;
  process.kill(rig.daemonPid, 'SIGCONT');
  tt.match(whileStopped.replace(/\s+/g, ' '), /every sync\(2\) on this host blocks/);
  tt.match(host.sh('exec 5>"$1/open"; mount -o remount,ro "$1"; exit $?', rig.mnt),
    { status: 32, err: /open for writing: bash/ });

  const pid = rig.daemonPid;
  const holder = await host.sleeper('cd "$1"; exec', rig.mnt);
  host.must('umount -i -l "$1"', rig.mnt);
  const again = host.sh('mount -a -T "$1" && cat "$2/map"', fstab, rig.mnt);
  process.kill(holder, 'SIGKILL');
  await until(() => ['Z', undefined].includes(statFields(holder)[0]), 'its exit');
  tt.strictSame([again.out, rig.daemonPid], ['new\n', pid], 'a detached mount is attached again');
  host.must('umount "$1"', rig.mnt);
  tt.equal(rig.daemonPid, 0, 'umount(8) waits for the daemon');
  await until(() => attachment(source) !== attached, 'umount to free the loop device');
});

t.test('a daemon killed as the last process of its namespace exits', { skip }, async (tt) => {
  const { rig, host } = await volumeOnHost(tt, 'last');
  host.must('unshare -m --propagation private mount -t scoutfs -o "$1" "$2" "$3"',
    `metadev_path=${rig.meta},quorum_slot_nr=0,syncfs`, rig.data, rig.mnt);
  const record = readSafe(join(rig.run, '.mounts', rig.idents[0] ?? '', 'connection'));
  const connection = connectionOf(parseInt(record, 10));
  tt.teardown(() => abortMount(connection));
  const pid = rig.daemonPid;
  tt.ok(isHeld(connection));
  process.kill(pid, 'SIGKILL');
  await until(() => !isHeld(connection), 'its file system to go');
});

t.test('without loop devices', { skip }, async (tt) => {
  const { rig, host } = await volumeOnHost(tt, 'noloop');
  host.must('mount --bind /dev/null /dev/loop-control');
  host.mount('syncfs');
  tt.match(host.must('grep " $1 " /proc/self/mounts', rig.mnt), / fuse\.scoutfs /);
  const log = readSafe(join(rig.run, 'scoutfs.log'));
  tt.match(log, /sync\(2\) does not commit this mount.*no loop device \(\/dev\/loop-control: /);
  tt.match(log, /syncfs\(2\) does not commit; the option syncfs has no effect: no loop device/);
  tt.match(host.sh(DOCTOR, rig.mnt).out, /sync\(2\)\s+does\s+not\s+commit[^]*modprobe\s+loop/);
  host.must('umount "$1"', rig.mnt);
});

t.test('a stopped daemon', { skip: skip || skipUnlessNightly() }, async (tt) => {
  const { rig, host } = await volumeOnHost(tt, 'stopped');
  host.mount();
  const loop = syncLoop(rig, host);
  process.kill(rig.daemonPid, 'SIGSTOP');
  // blockdev(8) opens the loop device only, so that it waits for this daemon alone.
  const waited = host.sh('timeout -s KILL 120 blockdev --flushbufs "$1"', loop);
  process.kill(rig.daemonPid, 'SIGCONT');
  tt.not(waited.status, 137, 'the kernel ends the wait');
  await until(() => /was aborted/.test(readSafe(join(rig.run, 'scoutfs.log'))), 'the log');
  await until(() => /^sync yes/.test(status(rig, host)), 'a new connection');
  crashAfter(rig, host, `blockdev --flushbufs ${syncLoop(rig, host)}`);
  host.mount();
  checkSurvivors(tt, rig, host);
  host.must('umount "$1"', rig.mnt);
});
