/**
 * Creates, mounts, uses, syncs, kills and unmounts a volume under a real Linux 6.1, if
 * `scripts/in-older-kernel` can run one.
 * `kernels.test.ts` and that script's default suites cover more.
 */
import { spawnSync } from 'node:child_process';
import t from 'tap';
import { BESIDE_MAPPING, UNMOUNT_AND_KILL } from '../lib/crash_scripts.js';
import { nightly, skipWithoutFuse } from '../lib/mounted.js';
import { programPath, repoDir } from '../lib/shared.js';

const LIMIT_SECS = 800;
const MISSING = 77;
/** Nightly only. `kernels.test.ts` also runs it with the fallbacks for Linux 6.12. */
const INODE_LIMIT =
  `python3 ${repoDir}/test/lib/inode_limit.py /tmp/v/mnt /run/scoutfs/f.* 1000 1300`;
/** Twice the device. This kernel has no `/proc/TID/syscall`, which would show the page fault. */
const FILL_MAPPING = `import mmap
file = open('mnt/large', 'a+b'); file.truncate(64 << 20)
mmap.mmap(file.fileno(), 0).write(b'x' * (64 << 20))`;

/**
 * Each command is a Node process that starts on one slow CPU, so it may report its progress.
 * The console also shows kernel messages. The results are therefore printed at the end, as a block.
 */
const STORY = `set -e; s="node ${programPath('scoutfs')}"; mkdir /tmp/v /tmp/v/mnt; cd /tmp/v
MAPPED="${BESIDE_MAPPING}"; UNMOUNT="${UNMOUNT_AND_KILL}"
exec 3>&1 >out; trap 'echo "$(echo; cat out)" >&3' EXIT; uname -r
truncate -s 9G meta; truncate -s 32M data
$s mkfs -A -Q 0,127.0.0.1,19900 meta data >/dev/null
$s mount -o metadev_path=meta,quorum_slot_nr=0 data mnt
mkdir mnt/d; echo text >mnt/d/a; mv mnt/d/a mnt/d/b; ln mnt/d/b mnt/c; echo more >>mnt/c
dd if=mnt/c of=mnt/e conv=fsync status=none; cat mnt/d/b mnt/e; ls mnt mnt/d | xargs
daemon() { cut -d' ' -f1 /run/scoutfs/.mounts/*/pid; }
again() { while [ -e /proc/$pid/fd/0 ]; do sleep 0.1; done
  $s mount -o metadev_path=meta,quorum_slot_nr=0,kernel_inodes_max=1000 data mnt; pid=$(daemon); }
pid=$(daemon); sync; echo first >mnt/f; sync; echo second >>mnt/f; sync; kill -9 $pid; again
${nightly() ? '$s restart mnt >/dev/null' : ''}
sync -f mnt; echo third >>mnt/f; python3 -c "$MAPPED" mnt/map 'sync -f mnt' $pid; again
echo fourth >>mnt/f; python3 -c "$UNMOUNT" mnt $pid; again
${nightly() ? INODE_LIMIT : ''}
insmod $(find ${process.env['UML'] ?? ''}/usr/lib/uml/modules -name overlay.ko)
mkdir lower root mnt/upper mnt/work
echo lower >lower/a; mount -t overlay -o lowerdir=lower,upperdir=mnt/upper,workdir=mnt/work x root
echo upper >>root/a; xargs <root/a; umount root
fallocate -l 28M mnt/filler; ulimit -c 0
python3 -c "${FILL_MAPPING}" 2>/dev/null || kill -l $?
cat mnt/f mnt/map
$s umount mnt; ls -A mnt | wc -l
helpers() { cat /proc/*/comm 2>/dev/null | grep -c scoutfs-sync || :; }
for i in $(seq 60); do [ $(helpers) = 0 ] && break; sleep 1; done; echo helpers $(helpers)
echo loops $(losetup -a | wc -l)`;

const skip = skipWithoutFuse() || (process.arch !== 'x64' && 'user-mode-linux needs x86-64');

t.setTimeout(LIMIT_SECS * 1000);
t.test('a volume under Linux 6.1', { skip }, (tt) => {
  const r = spawnSync('scripts/in-older-kernel', [STORY], {
    encoding: 'utf8', env: { ...process.env, NODE_OPTIONS: '', LIMIT: String(LIMIT_SECS) },
  });
  if (r.status === MISSING) tt.pass('the guest starts', { skip: r.stderr.trim() });
  else {
    tt.equal(r.status, 0, r.stderr);
    // what a console shows
    const output = r.stdout.replaceAll('\r', '');
    tt.match(output, /^6\.1\.\d+$/m);
    tt.match(output, /^text\nmore\ntext\nmore\nmnt: c d e mnt\/d: b$/m);
    if (nightly()) tt.match(output, /^creates ok\nlinks ok\ndirectories ok\nhandles ok\nintact$/m);
    tt.match(output, /^lower upper$/m, 'a file stays valid after its copy-up into an overlay');
    tt.match(output, /^first\nsecond\nthird\nfourth\nnew\n0$/m,
      'sync(2), syncfs(2) and umount(2) commit');
    tt.match(output, /^BUS$/m, 'a write through mmap to a full device fails');
    tt.match(output, /^helpers 0\nloops 0$/m, 'nothing remains, also of killed daemons');
  }
  tt.end();
});
