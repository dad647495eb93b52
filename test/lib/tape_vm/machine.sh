#!/bin/bash
# An emulated tape library (tgt) and a virtual machine that drives it through Linux's st driver.
# Runs until it is killed. The caller provides new network and PID namespaces, so the iSCSI portal
# is private and tgtd ends with this script.
#
#   machine.sh WORK-DIR KERNEL-DIR CARTRIDGES SIZE-MIB [DIRECTORY...]
#
# KERNEL-DIR is an unpacked linux-image package. The guest sees WORK-DIR/shared, and /usr and each
# DIRECTORY read-only, all at their host paths. The cartridges are WORK-DIR/cartridges/TAPE01 and so
# on, in slots 1 and up; an empty slot and a mail slot follow. The drives are /dev/nst0 and
# /dev/nst1, and the changer is /dev/changer.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
work=$1 kernel=$2 cartridges=$3 size_mib=$4
shift 4
cd "$work"
IQN=iqn.2026-01.test:library

admin() { tgtadm --lld iscsi --tid 1 "$@"; }
changer() { admin --mode lu --op update --lun 2 --params "$1"; }

start_library() {
  export TGT_IPC_SOCKET=$work/tgt.sock
  ip link set lo up
  tgtd --foreground --iscsi portal=127.0.0.1:3260 2>tgtd.log &
  until tgtadm --mode sys --op show >/dev/null 2>&1; do kill -0 $!; sleep 0.1; done
  mkdir cartridges; head -c 1024 /dev/zero >changer
  admin --mode target --op new --targetname $IQN
  admin --mode lu --op new --lun 1 --device-type tape
  admin --mode lu --op new --lun 3 --device-type tape
  admin --mode lu --op new --lun 2 --device-type changer --backing-store "$work/changer"
  changer "media_home=$work/cartridges"
  # Element types: 1 is the picker, 2 a slot, 3 a mail slot, 4 a drive.
  changer element_type=1,start_address=16,quantity=1
  changer element_type=4,start_address=1,quantity=2
  changer element_type=4,address=1,tid=1,lun=1
  changer element_type=4,address=2,tid=1,lun=3
  changer element_type=3,start_address=32,quantity=1
  changer element_type=2,start_address=1024,quantity=$((cartridges + 1))
  for ((n = 1; n <= cartridges; n++)); do
    printf -v barcode TAPE%02d $n
    tgtimg --op new --device-type tape --type data --barcode "$barcode" --size "$size_mib" \
      --file "cartridges/$barcode" --thin-provisioning >/dev/null
    changer "element_type=2,address=$((1023 + n)),barcode=$barcode,sides=1"
  done
  admin --mode target --op bind --initiator-address 127.0.0.1
}

# Copies a module into the initramfs after its dependencies. The package has no modules.dep.
add_module() {
  local file dependency
  file=$(find "$kernel" -name "${1//[-_]/[-_]}.ko*")
  if [ -z "$file" ] || [ -e "root/modules/$1" ]; then return; fi
  xz -dcf "$file" >"root/modules/$1"
  for dependency in $(modinfo -F depends "$file" | tr , ' '); do add_module "$dependency"; done
  echo "$1" >>root/modules/order
}

# share DIRECTORY QEMU-OPTIONS MOUNT-OPTIONS
share() {
  local tag=share${#shares[@]}
  shares+=(-virtfs "local,path=$1,mount_tag=$tag,security_model=none,multidevs=remap$2")
  echo "$tag $3 $1" >>root/shares
}

start_library
mkdir -p root/modules
for module in virtio_pci virtio_scsi 9pnet_virtio 9p st sg; do add_module $module; done
shares=()
for directory in /usr /etc/alternatives "$@"; do
  share "$directory" ,readonly=on ro,cache=loose
done
share "$work/shared" '' rw
cp "$(command -v busybox)" root/busybox
cp "$here/init.sh" root/init
(cd root && find . | cpio --quiet -o -H newc) >initramfs

lun=iscsi://127.0.0.1:3260/$IQN
qemu-system-x86_64 -accel tcg -m 1024 -nodefaults -display none -no-reboot \
  -kernel "$kernel"/boot/vmlinuz-* -initrd initramfs \
  -append "console=ttyS0 quiet panic=-1 mitigations=off SHARED=$work/shared" \
  -serial file:console.log -chardev pipe,id=requests,path=requests -serial chardev:requests \
  "${shares[@]}" -device virtio-scsi-pci \
  -drive "if=none,id=drive,format=raw,file=$lun/1" -device scsi-generic,drive=drive \
  -drive "if=none,id=second,format=raw,file=$lun/3" -device scsi-generic,drive=second \
  -drive "if=none,id=changer,format=raw,file=$lun/2" -device scsi-generic,drive=changer
