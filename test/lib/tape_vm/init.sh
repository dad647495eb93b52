#!/busybox sh
# The only service of the guest of machine.sh: it runs the requests of relay.sh.
# A request is a directory in $SHARED, whose name arrives on the second serial port.
set -e
/busybox mkdir -p /proc /sys /dev /tmp /run
/busybox mount -t proc proc /proc
/busybox mount -t sysfs sys /sys
/busybox mount -t devtmpfs dev /dev
while read -r module; do /busybox insmod "/modules/$module"; done </modules/order
while read -r tag options directory; do
  /busybox mkdir -p "$directory"
  /busybox mount -t 9p -o "trans=virtio,msize=512000,$options" "$tag" "$directory"
done </shares
for directory in bin sbin lib lib64; do /busybox ln -s usr/$directory /$directory; done
export PATH=/usr/bin:/usr/sbin HOME=/tmp

# SCSI devices are probed in the background. Type 8 is a medium changer.
until [ -e /dev/nst1 ] && type=$(grep -lx 8 /sys/class/scsi_generic/*/device/type); do sleep 1; done
ln -s "$(echo "$type" | cut -d / -f 5)" /dev/changer

exec </dev/ttyS1
stty -echo
: >"$SHARED/ready"
set +e
while read -r request; do
  (
    cd "$SHARED/$request" || exit
    /bin/bash ./script <stdin >stdout 2>stderr
    echo $? >status
  ) &
done
