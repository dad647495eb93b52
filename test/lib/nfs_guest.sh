#!/bin/bash
# The NFS recipe of docs/sharing.md. Runs only in scripts/in-older-kernel, as server and client on
# the guest's loopback interface. Prints a line that starts with "ok" for each step.
#
#   nfs_guest.sh SCOUTFS-PROGRAM EXPORT-OPTIONS
. "$(dirname "$0")/nfs_server.sh"
program=$1 options=$2 lib=$(realpath "$(dirname "$0")")
s() { node "$program" "$@"; }

cd /tmp
truncate -s 20G meta data
s mkfs -A -Q 0,127.0.0.1,19900 meta data >/dev/null
mount_a() { s mount -o metadev_path=meta,quorum_slot_nr=0,locks=local data srv/a; }
commits() { sync srv/a; s statfs -s committed_seq -p srv/a; }

# Reads from the server through the open descriptors. The file has been renamed, so only its handle
# can work.
read_3() { dd if=/proc/self/fd/3 iflag=direct bs=4k status=none; }
read_4.2() { dd if=/proc/self/fd/4 iflag=direct bs=4k status=none; }
# The server has to reconnect a directory's handle to the export's root, which may be nested.
expect() {
  local fd=5 v
  for v in $VERSIONS; do
    [ "$(read_$v)" = "$1" ]
    touch "/proc/self/fd/$fd/$1$v" "nfs$v/$1$v"; rm srv/a/*/sub/"$1$v" "srv/a/$1$v"
    echo "ok v$v $2"; fd=6
  done
}

# offline VERSION EXPORTED-MOUNT: a client's read waits until the file is staged through mount a.
offline() {
  local file=srv/a/big$1 version
  version=$(s stat -s data_version "$file")
  s release -V "$version" "$file"
  dd if="nfs$1/big$1" of=copy iflag=direct bs=1M status=none &
  until s data-waiting -I 0 -B 0 -p "srv/$2" | grep -q .; do kill -0 $!; sleep 0.2; done
  s stage -V "$version" original "$file"
  wait $!; cmp original copy; echo "ok v$1 offline file"
}

mount_a; chmod 777 srv/a
echo "Linux $(uname -r), root $(findmnt -no FSROOT srv/a)"
serve a "$options"
mount_clients
head -c 3000000 /dev/urandom > original
for v in $VERSIONS; do
  cp original "nfs$v/big$v"; cmp original "srv/a/big$v"; echo "ok v$v write"
  flock "nfs$v/lock$v" sh -c "! flock -n nfs$v/lock$v true"; echo "ok v$v lock"
  offline "$v" a

  before=$(commits)
  dd if=original of="nfs$v/stable$v" bs=200k count=1 oflag=dsync status=none
  [ $(($(commits) - before)) -le 8 ]; echo "ok v$v stable write"
done

# The server's threads have all capabilities in /proc, whoever their client is.
install -m 4777 /bin/true srv/a/program
setpriv --reuid 2001 --regid 2001 --clear-groups fallocate -l 1M nfs4.2/program
[ "$(stat -c %a srv/a/program)" = 777 ]; echo 'ok v4.2 fallocate clears set-uid'

mkdir srv/a/dir; mkdir -m 777 srv/a/dir/sub; echo first > srv/a/dir/file
exec 3< nfs3/dir/file 4< nfs4.2/dir/file 5< nfs3/dir/sub 6< nfs4.2/dir/sub
expect first 'open'
stop; s umount srv/a; mount_a
mv srv/a/dir srv/a/moved; echo second > srv/a/moved/file
serve a "$options"
expect second 'remount'

stop
s mount -o metadev_path=meta,locks=local data srv/b
echo third > srv/a/moved/file
serve b "$options"
expect third 'other node'
for v in $VERSIONS; do offline "$v" b; done
for v in $VERSIONS; do
  python3 "$lib/nfs_writers.py" 30 "nfs$v" srv/b srv/a > /dev/null; echo "ok v$v shared pages"
done

stop; serve b "$options,fsid=9999"
read_3 2>&1 | grep -q -i -E 'stale|denied'; echo 'ok v3 fails with another fsid'
