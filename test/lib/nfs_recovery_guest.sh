#!/bin/bash
# NFS clients keep files open while `scoutfs recover` brings the volume back. Runs only in
# scripts/in-older-kernel. For each route, it prints what the open files are afterwards.
#
#   nfs_recovery_guest.sh SCOUTFS-PROGRAM EXPORT-OPTIONS
. "$(dirname "$0")/nfs_server.sh"
program=$1 options=$2,no_root_squash
s() { node "$program" "$@" >/tmp/out 2>&1 || [ $? = 3 ] || { cat /tmp/out; false; }; }
DIR=/tmp/srv/a

# The guest's root file system is read-only, and setup refuses a target on tmpfs.
modprobe -d /tmp/root overlay
for dir in /etc "$(realpath /sbin)" /usr/local /var/lib /var/log /srv; do
  mkdir -p /tmp/{upper,work}"$dir"
  mount -t overlay -o "lowerdir=$dir,upperdir=/tmp/upper$dir,workdir=/tmp/work$dir" none "$dir"
done
mount -t tmpfs none /var/lib/nfs; mkdir /var/lib/nfs/v4recovery; touch /var/lib/nfs/{etab,rmtab}
: >/etc/fstab

cd /tmp
blank() { rm -f meta data; (umask 077; truncate -s 9G meta; truncate -s 256M data); }
recover() { s recover --yes /tmp/kit --meta /tmp/meta --data /tmp/data "$@" $DIR; }
remount() { stop; s umount $DIR; "$@"; mount $DIR; serve a "$options"; }

# Each file has its own name as contents. A rebuild creates them in the opposite order.
declare -A names
open_files() {
  local i v fd
  for i in 4 3 2 1; do
    for v in $VERSIONS; do
      echo "$1$i-$v" >"nfs$v/$1$i-$v"
      exec {fd}<"nfs$v/$1$i-$v"
      names[$fd]=$1$i-$v
    done
  done
  s archive copy $DIR
}

# New files get the next inode numbers. The reads go to the server, through the old handles.
judge() {
  local fd i text same=0 stale=0 other=0
  for i in {1..30}; do echo "new $i" >"$DIR/new-$1-$i"; done
  s archive stage $DIR
  serve a "$options"

  for fd in "${!names[@]}"; do
    text=$(dd if=/proc/self/fd/$fd iflag=direct bs=4k status=none 2>&1) || :
    case $text in
      "${names[$fd]}") same=$((same + 1)) ;;
      *'Stale file handle'*) stale=$((stale + 1)) ;;
      *) other=$((other + 1)); echo "${names[$fd]} gives: $text" ;;
    esac
    exec {fd}<&-
  done
  names=()
  echo "result $1: $same same, $stale stale, $other other"
}

blank
s setup --yes --meta /tmp/meta --data /tmp/data --target /srv/near --kit /tmp/kit -o locks=local $DIR
serve a "$options"; mount_clients

open_files a
mkdir snapshot; remount cp --sparse=always meta data snapshot
open_files b
stop; s umount $DIR; cp --sparse=always snapshot/* .
recover --catch-up; judge rollback

open_files c; open_files d
stop; s umount $DIR; blank
# An empty volume is filled on its mount, which renumbers all files.
s mkfs -A -Q 0,127.0.0.1,17000 meta data
recover --force; judge rebuild

open_files e
s dump-metadata --online --upload /tmp/meta /tmp/dump
open_files f
stop; s umount $DIR; blank
recover --dump /tmp/dump; judge dump
