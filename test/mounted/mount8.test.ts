/**
 * mount(8) and umount(8) with our helpers. After umount everything is committed, however the mount
 * was named. A new mount waits for the previous one to exit, a remount changes flags, and mounts
 * can be stacked.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { isLinuxAtLeast } from '../../host/env/fuse/device.js';
import { pidPath, readSafe } from '../../host/env/os/proc.js';
import { nightly, skipWithoutFuse } from '../lib/mounted.js';
import { volumeOnHost } from '../lib/sbin.js';
import { programPath } from '../lib/shared.js';
import { until } from '../lib/until.js';

const skip = skipWithoutFuse();
const FILES = nightly() ? 3000 : 200;

t.test('umount commits all changes', { skip }, async (tt) => {
  const { rig, host } = await volumeOnHost(tt, 'umount');
  const forms: [what: string, script: string][] = [
    ['an absolute path', 'umount "$1"'],
    ['as systemd does', 'umount -c "$1"'],
    ['lazily', 'umount -l "$1"'],
    ['from within the parent', 'cd "$1/.." && umount mnt'],
    ['by its source', 'umount "$(findmnt -nvo SOURCE "$1")"'],
    // A mount point itself cannot be renamed, what is above it can.
    ['after a rename above it', 'mv "$(dirname "$1")" "$2" && umount "$2/mnt"'],
  ];
  for (const [nr, [what, script]] of forms.entries()) {
    const dir = join(rig.dir, `up${nr}`, 'mnt');
    fs.mkdirSync(dir, { recursive: true });
    host.mount('', dir);
    host.must(`mkdir "$1/d${nr}" && cd "$1/d${nr}" && touch $(seq ${FILES})`, dir);
    host.must(script, dir, join(rig.dir, 'renamed'));
    tt.equal(rig.daemonPid, 0, `${what}: the daemon has committed and gone`);
  }
  host.mount();
  const counts = host.must('for d in "$1"/d*; do ls "$d" | wc -l; done', rig.mnt);
  tt.equal(counts, `${FILES}\n`.repeat(forms.length), 'all files are there');
  host.must('umount "$1"', rig.mnt);
  tt.strictSame(rig.check(), [], 'the volume is consistent');
});

t.test('mounting again', { skip }, async (tt) => {
  const { rig, host } = await volumeOnHost(tt, 'again');
  host.mount();
  tt.match(host.must('grep " $1 " /proc/self/mounts', rig.mnt), / fuseblk\.scoutfs /, 'the type');
  host.must('echo text >"$1/file"; umount -i "$1"', rig.mnt);
  host.mount();
  tt.equal(host.must('cat "$1/file"', rig.mnt), 'text\n', 'at once after umount -i');

  const leaving = rig.daemonPid;
  process.kill(leaving, 'SIGSTOP');
  // umount(2) waits for the daemon.
  host.must(`umount -i -c "$1" >/dev/null 2>&1 &
    while grep -q " $1 " /proc/self/mounts; do sleep 0.1; done`, rig.mnt);
  const later = host.sh('(sleep 3; kill -CONT "$3") & mount -t scoutfs -o "$1" "$2" "$4"',
    `metadev_path=${rig.meta},quorum_slot_nr=0`, rig.data, String(leaving), rig.mnt);
  tt.match(later, { status: 0 }, 'while the daemon is leaving');
  tt.equal(host.must('cat "$1/file"', rig.mnt), 'text\n');
  tt.match(host.sh('mount -t scoutfs -o "$1" "$2" "$3"', `metadev_path=${rig.meta}`, rig.data,
    rig.mnt), { status: 32, err: /already mounted here/ }, 'the same volume at the same place');
  tt.match(host.sh('echo "$1 $2 scoutfs $3" >"$4"; mount -av -T "$4"', rig.data, rig.mnt,
    `metadev_path=${rig.meta}`, join(rig.dir, 'fstab')), { status: 0 }, 'mount -a skips it');
  host.must('umount "$1"', rig.mnt);
});

t.test('mounting again while another namespace keeps a copy', { skip }, async (tt) => {
  const { rig, host } = await volumeOnHost(tt, 'copy');
  host.mount();
  const pid = rig.daemonPid;
  const held = await host.sleeper('exec unshare -m --propagation private');
  tt.teardown(() => { process.kill(held, 'SIGKILL'); });
  tt.match(host.sh('echo text >"$1/file"; umount "$1"', rig.mnt),
    { status: 0, err: /is still mounted in the mount namespace of sleep \(process \d+\)/ });
  tt.equal(rig.daemonPid, pid, 'the daemon serves the copy');
  host.mount();
  tt.equal(host.must('cat "$1/file"', rig.mnt), 'text\n', 'mounted again, its slot included');
  tt.equal(rig.daemonPid, pid, 'by the same daemon');

  host.must('umount "$1"', rig.mnt);
  for (const image of [rig.meta, rig.data]) {
    host.must('mv "$1" "$1.old" && cp --sparse=always "$1.old" "$1"', image);
    tt.match(host.sh('mount -t scoutfs -o "$1" "$2" "$3"',
      `metadev_path=${rig.meta},quorum_slot_nr=0`, rig.data, rig.mnt),
    { status: 32, err: /still serves the former/ }, 'writes would go to the replaced image');
    host.must('mv "$1.old" "$1"', image);
  }

  host.must('mv "$1" "$1.old" && cp --sparse=always "$1.old" "$1.new"', rig.data);
  tt.match(host.sh('mount -t scoutfs -o "$1" "$2.new" "$3"',
    `metadev_path=${rig.meta},quorum_slot_nr=0`, rig.data, rig.mnt),
  { status: 32, err: /still serves this volume from/ }, 'a data image moved by copying');
  host.must('mv "$1.old" "$1"', rig.data);
  host.mount();
  tt.equal(rig.daemonPid, pid, 'the original images are accepted again');
});

t.test('an unmount commits while an overlay holds the volume', { skip }, async (tt) => {
  const { rig, host } = await volumeOnHost(tt, 'overlay');
  const merged = join(rig.dir, 'merged');
  host.mount();
  host.must('mkdir "$2" "$1"/{a,b}; mount -t overlay -o "lowerdir=$1/a:$1/b" none "$2"',
    rig.mnt, merged);

  tt.match(host.sh('echo text >"$1/file"; umount "$1" && kill -KILL "$2"', rig.mnt,
    String(rig.daemonPid)), { status: 0, err: /still held by an overlay/ });
  host.must('umount -l "$1"', merged);
  host.mount();
  tt.equal(host.must('cat "$1/file"', rig.mnt), 'text\n');

  host.must('mount -t overlay -o "lowerdir=$1/a:$1/b" none "$2"', rig.mnt, merged);
  tt.match(host.sh('node "$1" umount -t 20 "$2"', programPath('scoutfs'), rig.mnt),
    { status: 0, err: /still held by an overlay/ }, '`scoutfs umount` does not wait for it');
  host.must('umount -l "$1"', merged);
});

t.test('signals', { skip }, async (tt) => {
  const { rig, host } = await volumeOnHost(tt, 'signals');
  for (const [nr, signal] of (['SIGTERM', 'SIGINT'] as const).entries()) {
    host.mount();
    host.must(`mkdir "$1/${nr}" && cd "$1/${nr}" && touch $(seq ${FILES})`, rig.mnt);
    const user = await host.sleeper('cd "$1"; exec', rig.mnt);
    tt.teardown(() => { process.kill(user, 'SIGKILL'); });
    process.kill(rig.daemonPid, signal);
    await until(() => rig.daemonPid === 0, `the end by ${signal}`);
    tt.equal(host.must('ls "$1"', rig.mnt), '', 'the mount point is free');
  }
  host.mount();
  const counts = host.must('for d in "$1"/*; do ls "$d" | wc -l; done', rig.mnt);
  tt.equal(counts, `${FILES}\n`.repeat(2), 'all files are there, though the mount was in use');
  const log = join(rig.run, 'scoutfs.log');
  tt.match(fs.readFileSync(log, 'utf8'), /in use: sleep \(process \d+\) has its working directory there/);
  fs.renameSync(log, `${log}.1`);
  process.kill(rig.daemonPid, 'SIGHUP');
  await until(() => fs.existsSync(log) && fs.statSync(log).size > 0, 'a new log');
  tt.match(fs.readFileSync(log, 'utf8'), /SIGHUP: committing; the volume stays mounted/);
  // The commit runs in a child process, which keeps the mount busy. The signal handler has
  // started it when the daemon replies to the next signal.
  const children = pidPath(rig.daemonPid, `task/${rig.daemonPid}/children`);
  rig.counters();
  await until(() => readSafe(children) === '', 'the commit');
  fs.unlinkSync(log);
  host.must('umount "$1"', rig.mnt);
  tt.match(fs.readFileSync(log, 'utf8'), /the mount ended/, 'no signal is needed');
  tt.strictSame(rig.check(), []);
});

t.test('remounting', { skip }, async (tt) => {
  const { rig, host } = await volumeOnHost(tt, 'remount');
  host.mount('nosuid');
  const busy = host.sh('exec 5>"$1/open"; mount -o remount,ro "$1"; exit $?', rig.mnt);
  tt.match(busy, { status: 32, err: /open for writing: bash \(process \d+\) has .*\/open open/ });
  host.must('mount -o remount,ro "$1"', rig.mnt);
  tt.match(host.sh('touch "$1/x"', rig.mnt), { status: 1, err: /Read-only file system/ });
  tt.match(host.must('grep " $1 " /proc/self/mounts', rig.mnt), / ro,nosuid,noatime/,
    'nosuid and the default noatime stay');
  host.must('mount -o remount,rw "$1" && touch "$1/x"', rig.mnt);
  host.must('umount "$1"', rig.mnt);
});

t.test('atime', { skip }, async (tt) => {
  const { rig, host } = await volumeOnHost(tt, 'atime');
  const names = 'cached dir empty file link unread';
  const changed = (): string => host.must(
    `cd "$1"; for f in ${names}; do [ $(stat -c %X $f) = 1 ] || echo $f; done | xargs`, rig.mnt);
  host.mount('strictatime');
  host.must(`cd "$1"; mkdir dir; ln -s file link; touch empty; echo text | tee cached file unread
    cat cached; touch -h -a -d @1 ${names}; sleep 0.1; : 3<unread; stat ${names}
    dd if=unread iflag=noatime status=none; cat cached empty file; ls dir; readlink link`, rig.mnt);
  tt.equal(changed(), 'cached dir empty file link\n');
  host.must('mount -o remount,noatime "$1"', rig.mnt);
  tt.match(host.must('grep " $1 " /proc/self/mounts', rig.mnt), / rw,relatime,/, 'the real mode');
  host.must('umount "$1"', rig.mnt);

  host.mount('ro,relatime');
  host.must('cat "$1/unread"', rig.mnt);
  tt.equal(changed(), 'cached dir empty file link\n', 'not shown by ro');
  host.must(`cd "$1"; mount -o remount,rw "$1"; touch -a -d @1 file cached; cat cached
    mount -o remount,ro "$1"; cat file`, rig.mnt);
  tt.equal(changed(), 'cached dir empty link\n', 'each remount takes effect');
  host.must('umount "$1"', rig.mnt);
  host.mount();
  host.must('cat "$1/unread"', rig.mnt);
  tt.equal(changed(), 'cached dir empty link\n', 'stored, but not by ro or by default');
  host.must('umount "$1"', rig.mnt);
  tt.strictSame(rig.check(), []);
});

t.test('stacked and multiple mount points', { skip }, async (tt) => {
  const { rig, host } = await volumeOnHost(tt, 'places');
  const [other, moved] = [join(rig.dir, 'private/other'), join(rig.dir, 'private/moved')];
  for (const dir of [other, moved]) fs.mkdirSync(dir, { recursive: true });
  // The kernel moves no mount out of a shared one.
  host.must('mount --bind --make-private "$1" "$1"', join(rig.dir, 'private'));
  host.must('touch "$1/below"; mount --bind "$1" "$1"', rig.mnt);
  host.mount();
  tt.equal(host.must('ls "$1"', rig.mnt), '', 'on top of another mount');
  host.must('touch "$1/file"; mount --bind "$1" "$2"', rig.mnt, other);
  tt.match(host.sh('umount "$1"', rig.mnt),
    { status: 0, err: /unmounted here; the volume is still mounted on .*other too/ });
  tt.equal(host.must('ls "$1" "$2"', rig.mnt, other).includes('below'), true, 'what was below');
  const pid = rig.daemonPid;
  tt.not(pid, 0, 'the other place is served on');
  host.must('mount --move "$1" "$2"', other, moved);
  tt.match(host.sh('exec 5<"$1/file"; umount "$1"; exit $?', moved),
    { status: 32, err: /is in use: bash \(process \d+\) has .*moved\/file open/ });
  host.must('umount "$1"', moved);
  tt.equal(rig.daemonPid, 0);
  tt.match(host.sh('umount.fuse.scoutfs; umount.fuse.scoutfs a b'), { status: 1, err: /usage/ });
});

t.test('unmounting a bind mount prints nothing', { skip }, async (tt) => {
  const { rig, host } = await volumeOnHost(tt, 'bound');
  const bound = join(rig.dir, 'bound');
  fs.mkdirSync(bound);
  host.mount();
  host.must('mkdir "$1/project"', rig.mnt);

  for (const place of [bound, rig.mnt]) {
    host.must('mount --bind "$1/project" "$2"', rig.mnt, place);
    tt.match(host.sh('umount "$1"', place), { status: 0, out: /^$/, err: /^$/ });
  }
  host.must('umount "$1"', rig.mnt);
});

t.test('other FUSE mounts are left to umount(8)', { skip }, async (tt) => {
  const { rig, host } = await volumeOnHost(tt, 'foreign');
  host.must('exec 3<>/dev/fuse; mount -i -t fuse -o ' +
    'fd=3,rootmode=40000,user_id=0,group_id=0,subtype=other src "$1"; exec 3>&-; umount "$1"',
  rig.mnt);
  tt.match(host.sh('umount "$1"', rig.mnt), { status: 32, err: /not mounted/ });
});

t.test('a mount that fails in the kernel leaves the cluster', { skip }, async (tt) => {
  const { rig, host } = await volumeOnHost(tt, 'failed');
  const steps = ['subtype=scoutfs,', ...isLinuxAtLeast(6, 2) ? ['--bind'] : []];
  for (const step of steps) {
    fs.writeFileSync(join(rig.dir, 'mount'), `#!/bin/bash
      [[ "$*" == *${step}* ]] && { echo refused >&2; exit 32; }; PATH=\${PATH#*:} exec mount "$@"`,
    { mode: 0o755 });
    tt.match(host.sh('PATH=$1:$PATH /sbin/mount.scoutfs "$2" "$3" -o "$4"', rig.dir, rig.data,
      rig.mnt, `metadev_path=${rig.meta},quorum_slot_nr=0`),
    { status: 32, err: /cannot mount on .*mnt: refused/ }, step);
    tt.strictSame(fs.readdirSync(rig.run).sort(), ['.inodes', '.mounts', 'scoutfs.log'],
      'nothing is left');
    tt.equal(rig.checkReport().summary.mountedClients, 0, 'no mount has to be fenced');
  }
});
