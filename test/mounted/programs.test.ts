/**
 * Unmodified programs on a volume in its normal state: made by `setup`, 80% full, half released,
 * with two mounts and their agents. Each program writes through one mount, has its files released,
 * and continues through the other. Its own check is the oracle, after a new mount and after
 * `scoutfs recover` onto new devices.
 */
import { spawnSync } from 'node:child_process';
import { existsSync } from 'node:fs';
import t from 'tap';
import { skipUnlessNightly, skipWithout } from '../lib/mounted.js';
import { passes, skipWithoutRecoverHost } from '../lib/recover_host.js';

const PROGRAMS = ['git', 'sqlite3', 'rsync', 'restic', 'borg', 'qemu-img', 'mkfs.ext4', 'fstrim'];

const hasNumpy = (): boolean => spawnSync('/usr/bin/python3', ['-c', 'import numpy']).status === 0;

const skip = skipUnlessNightly() || skipWithoutRecoverHost() ||
  (PROGRAMS.map((program) => skipWithout(program)).find(Boolean) ?? false) ||
  (!existsSync('/dev/loop-control') && 'no loop devices') || (!hasNumpy() && 'no python3-numpy');

/** For each program: NAME_writes DIRECTORY ROUND, and NAME_checks DIRECTORY after round 2. */
const WORKLOADS = String.raw`
export RESTIC_PASSWORD=test BORG_UNKNOWN_UNENCRYPTED_REPO_ACCESS_IS_OK=yes
export BORG_RELOCATED_REPO_ACCESS_IS_OK=yes BORG_BASE_DIR=/scratch/borg

input() {
  mkdir -p input/$1
  for i in $(seq 20); do head -c $((i * 30011)) /dev/urandom >input/$1/$i; done
}
extracted() { diff -r input from/input; rm -r from; }

git() { command git -c user.name=a -c user.email=a@example.org "$@"; }
git_writes() {
  git init -q -b main $1; cp -r input $1
  git -C $1 add -A; git -C $1 commit -qm $2; git -C $1 gc -q
}
git_checks() {
  git -C $1 fsck --full --strict; diff -r input $1/input
  git clone -q --no-local $1 from; extracted
}

sqlite_writes() {
  sqlite3 -bail $1/db 'pragma journal_mode=wal' 'pragma mmap_size=100000000' \
    'create table if not exists t(a primary key, round, b)' \
    "insert into t select hex(randomblob(9)), $2, randomblob(300) from generate_series(1, 20000)" \
    'update t set b = randomblob(200) where rowid % 7 = 0' >/dev/null
}
sqlite_checks() {
  [ "$(sqlite3 $1/db 'pragma integrity_check' 'select sum(round) from t' | xargs)" = 'ok 60000' ]
}

rsync_writes() { cat input/*/* >input/joined; rsync -a --inplace --no-whole-file input $1; }
rsync_checks() { rsync -ainc input $1 >differences; [ ! -s differences ]; }

restic() { command restic --no-cache -q -r "$@"; }
restic_writes() {
  [ $2 != 1 ] || restic $1 init
  restic $1 backup input; restic $1 forget --keep-last 1 --prune >/dev/null
}
restic_checks() { restic $1 check --read-data; restic $1 restore latest --target from; extracted; }

borg_writes() {
  [ $2 != 1 ] || borg init -e none $1
  borg create $1::$2 input; borg compact $1
}
borg_checks() { borg check --verify-data $1; mkdir from; (cd from; borg extract $1::2); extracted; }

# The array is larger than the free space above the reserve, and is never flushed.
numpy_writes() {
  /usr/bin/python3 -c 'import numpy as np, sys
path, isNew = sys.argv[1], sys.argv[2] == "1"
a = np.lib.format.open_memmap(path, "w+" if isNew else "r+", np.int64, (12 << 20,))
if isNew: a[:] = np.arange(len(a))
else: a[::1000] = -1' $1/array.npy $2
}
numpy_checks() {
  /usr/bin/python3 -c 'import numpy as np, sys
right = np.arange(12 << 20)
right[::1000] = -1
assert np.array_equal(np.load(sys.argv[1], mmap_mode="r"), right)' $1/array.npy
}

qemu_writes() {
  if [ $2 = 1 ]; then
    head -c 16M /dev/urandom >disk.raw; truncate -s 64M disk.raw
    qemu-img convert -O qcow2 disk.raw $1/disk.qcow2
  fi
  for image in "raw disk.raw" "qcow2 $1/disk.qcow2"; do
    qemu-io -d unmap -f $image -c "write -P $2 $((20 * $2))M 3M" -c "write -z -u $((4 * $2))M 2M" \
      >/dev/null
  done
}
qemu_checks() {
  qemu-img check -q $1/disk.qcow2; qemu-img compare -q -f raw -F qcow2 disk.raw $1/disk.qcow2
}

blocks() { scoutfs stat -s online_blocks $1; }
ext4_writes() {
  [ $2 != 1 ] || { truncate -s 128M $1/image; mkfs.ext4 -q -b 4096 $1/image; }
  mount -o loop $1/image /mnt/guest
  cp -r input /mnt/guest; head -c 20M /dev/urandom >/mnt/guest/junk; sync -f /mnt/guest
  rm /mnt/guest/junk; sync -f /mnt/guest

  local before=$(blocks $1/image)
  fstrim /mnt/guest
  [ $(blocks $1/image) -le $((before - 5000)) ] || { echo 'fstrim has freed too little'; false; }
  umount /mnt/guest
}
ext4_checks() {
  e2fsck -fn $1/image >/dev/null
  mount -o loop,ro $1/image /mnt/guest; diff -r input /mnt/guest/input; umount /mnt/guest
}
`;

const SCRIPT = String.raw`
SECOND=/mnt/second NAMES='rsync git sqlite restic borg numpy qemu ext4'
mkdir $SECOND /mnt/guest
truncate -s 512M /scratch/data /scratch/newdata

mount_second() {
  local key=$(grep -o 'cluster_key=[^, ]*' /etc/fstab)
  scoutfs mount -o metadev_path=/dev/meta,$key /dev/data $SECOND
  scoutfs archive run -p $SECOND 2>>/scratch/agent.log &
  second_agent=$!
}
unmount_second() { kill $second_agent; wait $second_agent || :; scoutfs umount $SECOND; }
fill() {
  mkdir $DIR/$1
  for i in $(seq 50); do head -c 8M /dev/urandom >$DIR/$1/$i; done
  scoutfs archive copy $DIR/$1 >/dev/null
}
write_all() {
  input $2
  for name in $NAMES; do
    echo "$name writes, round $2"; mkdir -p $1/work/$name; "$name"_writes $1/work/$name $2
  done
}
check_all() {
  for name in $NAMES; do echo "$name checks"; "$name"_checks $1/work/$name; done
}

exits 3 scoutfs setup $OLD $TARGETS $DIR | tail -n 5
fill released; scoutfs archive release $DIR/released >/dev/null; fill online
mount_second; start_agent

write_all $DIR 1
scoutfs archive copy $DIR/work >/dev/null; scoutfs archive release $DIR/work >/dev/null
write_all $SECOND 2

unmount_second; stop_agent; scoutfs umount $DIR
scoutfs check -q /dev/meta /dev/data
mount $DIR; mount_second; start_agent
check_all $SECOND

unmount_second; stop_agent; archive; lose_host
recover 3 $KIT $NEW $DIR | tail -n 5
start_agent; check_all $DIR; stop_agent
`;

void t.test('real programs keep their data on an archived volume', { skip }, async (t) => {
  passes(t, WORKLOADS + SCRIPT);
});
