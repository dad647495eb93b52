/**
 * syncfs(2) and umount(2) commit with default options, and what they need leaves nothing behind.
 *
 * sync(2) is host-wide: it would commit the mounts of concurrent tests, and wait for their stopped
 * daemons. It sends the same request as syncfs(2). `older_kernel.test.ts` calls it in a guest.
 */
import * as fs from 'node:fs';
import { basename, join } from 'node:path';
import type { Test } from 'tap';
import t from 'tap';
import { abortMount } from '../../host/env/fuse/mount.js';
import { connectionOf, isHeld } from '../../host/env/os/mount_table.js';
import { readSafe, statFields } from '../../host/env/os/proc.js';
import { BESIDE_MAPPING, UNMOUNT_AND_KILL } from '../lib/crash_scripts.js';
import type { Rig } from '../lib/mounted.js';
import { skipWithout, skipWithoutFuse } from '../lib/mounted.js';
import type { PrivateHost } from '../lib/sbin.js';
import { volumeOnHost } from '../lib/sbin.js';
import { programPath } from '../lib/shared.js';
import { until } from '../lib/until.js';

const skip = skipWithoutFuse() || skipWithout('python3')
  || (!fs.existsSync('/dev/loop-control') && 'no loop devices');
const DOCTOR = `"${process.execPath}" "${programPath('scoutfs')}" doctor "$1"`;
const WRITE = 'for i in $(seq 50); do echo $i >"$1/file$i"; done';

function status(rig: Rig, host: PrivateHost): string {
  const pid = `${rig.daemonPid} `;
  const ident = rig.idents.find((i) => readSafe(join(rig.run, '.mounts', i, 'pid')).startsWith(pid));
  return host.must('cat "$1"', join(rig.run, ident ?? '', 'debug/sync'));
}

/** Changes when the loop device is detached, and again when another test attaches it. */
function attachment(loop: string): string {
  return readSafe(`/sys/block/${basename(loop)}/diskseq`);
}

/** Writes, runs `sync` in a shell, and kills the daemon at once. */
function crashAfter(rig: Rig, host: PrivateHost, sync: string): void {
  host.must(`${WRITE}; python3 -c "$2" "$1/map" "$3" "$4"`,
    rig.mnt, BESIDE_MAPPING, sync, String(rig.daemonPid));
  rig.kill();
}

function checkSurvivors(tt: Test, rig: Rig, host: PrivateHost): void {
  tt.equal(host.must('cat "$1"/file* | wc -l; cat "$1/map"', rig.mnt), '50\nnew\n');
}

t.test('umount(2) commits', { skip }, async (tt) => {
  const { rig, host } = await volumeOnHost(tt, 'umount');
  host.mount();
  host.must(`${WRITE}; python3 -c "$2" "$1" "$3"`,
    rig.mnt, UNMOUNT_AND_KILL, String(rig.daemonPid));
  rig.kill();

  host.mount();
  tt.equal(host.must('cat "$1"/file* | wc -l; umount "$1"', rig.mnt), '50\n');
});

t.test('syncfs(2) commits', { skip }, async (tt) => {
  const { rig, host } = await volumeOnHost(tt, 'syncfs');
  const fstab = join(rig.dir, 'fstab');
  fs.writeFileSync(fstab,
    `${rig.data} ${rig.mnt} scoutfs metadev_path=${rig.meta},quorum_slot_nr=0 0 0\n`);
  host.must('mount -a -T "$1"', fstab);
  crashAfter(rig, host, `sync -f ${rig.mnt}`);

  host.must('umount "$2" && mount -a -T "$1"', fstab, rig.mnt);
  checkSurvivors(tt, rig, host);
  const [source = '', , type] = host.must('grep " $1 " /proc/self/mounts', rig.mnt).split(' ');
  const attached = attachment(source);
  tt.equal(type, 'fuseblk.scoutfs');
  tt.match(status(rig, host), /^syncfs yes$/m);
  tt.match(readSafe(`/sys/block/${basename(source)}/size`), /^[01]\n$/, 'the data is not exposed');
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
    `metadev_path=${rig.meta},quorum_slot_nr=0`, rig.data, rig.mnt);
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
  tt.throws(() => { host.mount(); }, /no loop device \(\/dev\/loop-control: .*option nosyncfs/);
  tt.equal(rig.daemonPid, 0);

  host.mount('ro');
  tt.match(host.sh('mount -o remount,rw "$1"', rig.mnt), { status: 32, err: /option nosyncfs/ });
  host.must('umount "$1"', rig.mnt);

  host.mount('nosyncfs');
  tt.match(host.must('grep " $1 " /proc/self/mounts', rig.mnt), / fuse\.scoutfs /);
  tt.match(host.sh(DOCTOR, rig.mnt).out, /sync\(2\)\s+does\s+not\s+commit[^]*modprobe\s+loop/);
  host.must('umount "$1"', rig.mnt);
});
