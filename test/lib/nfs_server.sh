# The kernel's NFS server on the loopback interface of scripts/in-older-kernel. The scripts that are
# its clients source this file. It exports the directories below /tmp/srv.
set -eE
trap 'echo "failed in line $LINENO: $BASH_COMMAND"; dmesg | tail -5' ERR
grep -q 'User Mode Linux' /proc/cpuinfo
VERSIONS='3 4.2'

mkdir -p /tmp/root/lib /tmp/srv/{a,b} /tmp/nfs{3,4.2} /run/rpcbind
ln -s "${UML:-}/usr/lib/uml/modules" /tmp/root/lib/modules
modprobe -d /tmp/root -a nfsd nfsv3 nfsv4
mount -t tmpfs none /var/lib/nfs
mkdir /var/lib/nfs/{sm,sm.bak,v4recovery}; touch /var/lib/nfs/{etab,rmtab}
mount -t nfsd none /proc/fs/nfsd
rpcbind; rpc.statd --no-notify; rpc.mountd

# The guest's root file system cannot be exported, so NFSv4 gets a root of its own.
serve() {
  exportfs -o ro,no_subtree_check,fsid=0 127.0.0.1:/tmp/srv
  exportfs -o "$2" "127.0.0.1:/tmp/srv/$1"
  rpc.nfsd --grace-time 10 --lease-time 10 8
}
stop() { rpc.nfsd 0; exportfs -ua; exportfs -f; }

mount_clients() {
  mount -t nfs -o vers=3,tcp,timeo=20 127.0.0.1:/tmp/srv/a /tmp/nfs3
  mount -t nfs -o vers=4.2,timeo=20 127.0.0.1:/a /tmp/nfs4.2
}
