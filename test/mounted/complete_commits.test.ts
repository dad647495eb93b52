/**
 * What a commit covers on real mounts: deletions before an fsync or syncfs, and changes before the
 * unmount of a bind-mounted file.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { skipWithout, skipWithoutFuse } from '../lib/mounted.js';
import { volumeOnHost } from '../lib/sbin.js';

const skip = skipWithoutFuse() || skipWithout('python3');
const TWO_MOUNTS_META_BYTES = 12 * 2 ** 30;

/** Removes a file in one way, syncs at once, and prints how often its space was not free then. */
const REMOVE_AND_SYNC = `import ctypes, os, sys
here, there, form = sys.argv[1:]
top, path, late = os.open(here, os.O_RDONLY), here + '/big', 0
def free(): return (s := os.statvfs(here)).f_bfree * s.f_frsize
for i in range(6 if form != 'cached' else 2):
    fd = os.open(path, os.O_WRONLY | os.O_CREAT)
    os.posix_fallocate(fd, 0, 64 << 20); os.fsync(fd)
    if form != 'open': os.close(fd)
    if form == 'cached': os.stat(there + '/big')
    if form == 'linked': os.link(path, path + '2'); os.unlink(there + '/big2')
    if form == 'linked': os.system('sleep 0.2')
    # The other mount takes the locks, so that the deletion has to request the open maps.
    os.utime(there)
    before = free()
    if form == 'replaced': os.mknod(path + '2'); os.rename(path + '2', path)
    else: os.unlink(path)
    if form == 'open': os.close(fd)
    if form == 'cached': assert ctypes.CDLL(None).syncfs(top) == 0
    else: os.fsync(top)
    late += free() - before < 32 << 20
print(late)`;

t.test('a sync frees the space of removed files', { skip }, async (tt) => {
  const { rig, host } = await volumeOnHost(tt, 'deletion', TWO_MOUNTS_META_BYTES);
  const other = join(rig.dir, 'other');
  fs.mkdirSync(other);
  host.mount();
  host.must('mount -t scoutfs -o "$1" "$2" "$3"', `metadev_path=${rig.meta}`, rig.data, other);
  const late = (form: string): string =>
    host.must('python3 -c "$@"', REMOVE_AND_SYNC, other, rig.mnt, form);
  for (const form of ['closed', 'open', 'replaced', 'linked', 'cached']) {
    tt.equal(late(form), '0\n', form);
  }
  host.must('umount "$1" "$2"', other, rig.mnt);
  tt.strictSame(rig.check(), []);
});

t.test('unmounting a bind-mounted file commits', { skip }, async (tt) => {
  const { rig, host } = await volumeOnHost(tt, 'bound');
  const bound = join(rig.dir, 'bound');
  fs.writeFileSync(bound, '');
  const forms = {
    file: 'touch "$1"; mount --bind "$1" "$2"; echo file >"$2"',
    fifo: 'mkfifo "$1"; mount --bind "$1" "$2"; echo fifo >"$3/file"',
    'only-files': 'mount --bind "$3/file" "$2"; touch "$2.2"; mount --bind "$3/file" "$2.2"; ' +
      'umount "$3"; echo only-files >"$2"',
  };
  host.mount();
  for (const [name, script] of Object.entries(forms)) {
    host.must(`set -e; ${script}`, join(rig.mnt, name), bound, rig.mnt);
    const { status, err } = host.sh('umount "$1"', bound);
    rig.kill();
    tt.equal(status, 0, name);
    tt.notMatch(err, /could be committed/);
    host.mount();
    tt.equal(host.must('cat "$1/file"', rig.mnt), `${name}\n`, 'the write survives a crash');
  }
  host.must('umount -i -l "$1.2"; umount "$2"', bound, rig.mnt);
});

t.test('umount fails if it cannot commit', { skip }, async (tt) => {
  const { rig, host } = await volumeOnHost(tt, 'uncommitted');
  host.mount();
  const bound = (name: string): string => join(rig.dir, name);
  host.must(`set -e; cd "$1"; touch file; mkfifo a b c
    for f in file a b c; do touch "$2/$f"; mount --bind $f "$2/$f"; done
    cd /; umount "$1"`, rig.mnt, rig.dir);
  const first = host.sh('umount "$1"', bound('a'));
  tt.equal(first.status, 0, 'a FIFO is committed through a bind-mounted file');
  tt.notMatch(first.err, /could be committed/);
  // Only FIFOs remain, and those cannot be fsynced.
  host.must('umount "$1"', bound('file'));
  tt.match(host.sh('umount "$1"', bound('b')),
    { status: 32, err: /unmounted, but not everything could be committed/ });
  tt.not(host.sh('findmnt "$1"', bound('b')).status, 0, 'it is unmounted');
  host.must('umount "$1"', bound('c'));
});
