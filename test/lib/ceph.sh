#!/bin/bash
# Runs a Ceph cluster in the current directory: `ceph.sh S3-PORT MONITOR-PORT`. It has one monitor,
# one OSD in memory and a gateway, which listen on loopback and end with this process. The S3 user
# gets AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. The other programs and the libraries are in the
# tree to which `radosgw` on PATH belongs.
set -eu

usr=$(dirname "$(dirname "$(realpath "$(command -v radosgw)")")")
lib=$usr/lib/$(uname -m)-linux-gnu
export PATH=$usr/bin:$PATH CEPH_CONF=$PWD/ceph.conf
export LD_LIBRARY_PATH=$lib:$lib/ceph:$usr/../lib/${lib##*/}
export PYTHONPATH=$usr/lib/python3/dist-packages
fsid=$(</proc/sys/kernel/random/uuid)
osd_uuid=$(</proc/sys/kernel/random/uuid)
monitor="[v2:127.0.0.1:$2]"

cat >ceph.conf <<EOF
[global]
fsid = $fsid
mon host = $monitor
auth cluster required = none
auth service required = none
auth client required = none
ms bind msgr1 = false
ms mon client mode = crc
run dir = $PWD
crash dir = $PWD
admin socket =
log file = $PWD/\$name.log
mon cluster log file = $PWD/cluster.log
plugin dir = $lib/ceph
erasure code dir = $lib/ceph/erasure-code
osd class dir = $lib/rados-classes
mon data = $PWD/mon
mon data avail crit = 0
osd data = $PWD/osd
osd objectstore = memstore
osd crush chooseleaf type = 0
osd pool default size = 1
osd pool default pg num = 1
osd pool default pgp num = 1
rgw data = $PWD
rgw frontends = beast endpoint=127.0.0.1:$1
rgw thread pool size = 16

[osd]
public addr = 127.0.0.1
cluster addr = 127.0.0.1
EOF

mkdir mon osd
monmaptool --create --fsid "$fsid" --addv a "$monitor" monmap
ceph-mon -i a --mkfs --monmap monmap
setpriv --pdeathsig KILL ceph-mon -i a -f &

ceph osd new "$osd_uuid"
ceph-osd -i 0 --mkfs --osd-uuid "$osd_uuid"
setpriv --pdeathsig KILL ceph-osd -i 0 -f &

radosgw-admin user create --uid test --display-name test \
  --access-key "$AWS_ACCESS_KEY_ID" --secret "$AWS_SECRET_ACCESS_KEY"
exec radosgw -f
