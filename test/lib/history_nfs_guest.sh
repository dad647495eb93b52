#!/bin/bash
# The NFS export of the history view in docs/sharing.md. Runs only in scripts/in-older-kernel, as
# server and client on the guest's loopback interface. Prints "ok" and the name of each step.
#
#   history_nfs_guest.sh SCOUTFS-PROGRAM EXPORT-OPTIONS
set -eE
trap 'echo "failed in line $LINENO: $BASH_COMMAND"; dmesg | tail -5' ERR
grep -q 'User Mode Linux' /proc/cpuinfo
program=$1 options=$2
s() { node "$program" "$@"; }
as_user() { setpriv --reuid=1000 --regid=1000 --clear-groups "$@"; }
is_denied() { as_user cat "$1" 2>&1 | grep -q 'Permission denied'; }
VERSIONS='3 4.2'

mkdir -p /tmp/root/lib /tmp/srv/view /tmp/{volume,nfs3,nfs4.2} /run/rpcbind
ln -s "${UML:-}/usr/lib/uml/modules" /tmp/root/lib/modules
modprobe -d /tmp/root -a nfsd nfsv3 nfsv4
mount -t tmpfs none /var/lib/nfs
mkdir /var/lib/nfs/{sm,sm.bak,v4recovery}; touch /var/lib/nfs/{etab,rmtab}
mount -t nfsd none /proc/fs/nfsd
# The guest's root file system cannot be exported, so the server gets another root directory.
printf '[exports]\nrootdir=/tmp/srv\n' >/tmp/nfs.conf; mount --bind /tmp/nfs.conf /etc/nfs.conf
rpcbind; rpc.statd --no-notify; rpc.mountd

cd /tmp; umask 022
truncate -s 20G meta data
s mkfs -A -Q 0,127.0.0.1,19900 meta data >/dev/null
s mount -o metadev_path=meta,quorum_slot_nr=0 data volume
printf 'targets: {near: {folder: /tmp/near}}\nafter: 0s\n' >policy
s archive init -p volume policy
mkdir -p volume/dir/sub; seq 500000 | tee original >volume/dir/sub/file
echo secret >volume/dir/private
s archive run --once -p volume
echo later >volume/dir/sub/file; chmod 600 volume/dir/private

serve() {
  s archive mount -p volume --users srv/view &
  view=$!
  until mountpoint -q srv/view; do kill -0 $view; sleep 0.2; done
  exportfs -o "$options" 127.0.0.1:/view/.at
  rpc.nfsd --grace-time 10 --lease-time 10 8
}
stop() { rpc.nfsd 0; exportfs -ua; exportfs -f; umount srv/view; wait $view; }

serve
mount -t nfs -o vers=3,tcp,timeo=20 127.0.0.1:/view/.at nfs3
mount -t nfs -o vers=4.2,timeo=20 127.0.0.1:/view/.at nfs4.2
time=$(ls srv/view/.at | tail -n 1)
for v in $VERSIONS; do
  [ "$(ls "nfs$v")" = "$(ls srv/view/.at)" ]; echo "ok v$v list"
  as_user cmp original "nfs$v/$time/dir/sub/file"; echo "ok v$v read"
  is_denied "nfs$v/$time/dir/private"; echo "ok v$v deny"
done

# The new process has never seen the handles of these descriptors.
exec 3<"nfs3/$time/dir/sub/file" 4<"nfs4.2/$time/dir/sub/file"
exec 5<"nfs3/$time/dir/sub" 6<"nfs4.2/$time/dir/sub"
stop; serve
fd=3
for v in $VERSIONS; do
  dd if=/proc/self/fd/$fd iflag=direct bs=1M status=none | cmp original -
  LC_ALL=C ls /proc/self/fd/$((fd + 2))/absent 2>&1 | grep -q 'No such file'
  echo "ok v$v restart"; fd=4
done
