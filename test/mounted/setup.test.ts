/**
 * `scoutfs setup` destroys nothing that earlier uses have left: devices in use, lines in fstab, kits
 * and policies. It accepts no setup in which data would be lost. setup_host.test.ts has the other
 * cases without systemd, and test/failover/setup*.test.ts the services.
 */
import t from 'tap';
import { skipWithout } from '../lib/mounted.js';
import { DISK, passes, skip, skipDisk, skipLoop } from './setup_script.js';

const skipDevices = skip || skipWithout('blkid') || skipWithout('mkswap');

/** Three namespaces of one NVMe drive, with udev's links. The last has a swap area. */
const NVME = String.raw`
ID=/dev/disk/by-id; SHARED=$ID/nvme-ARRAY_123; mkdir -p $ID; trap 'losetup -d $m $d $other' EXIT
m=$(losetup -f --show /scratch/meta); d=$(losetup -f --show /scratch/data)
other=$(losetup -f --show /scratch/newdata); mkswap $other 1024
ln -s $m $ID/nvme-eui.1; ln -s $d $ID/nvme-eui.2; ln -s $other $ID/nvme-eui.3; ln -s $d $SHARED
`;

t.test('--force erases old signatures, also when it is resumed', { skip: skipDevices }, async (t) => {
  passes(t, String.raw`
    mkswap /scratch/meta 1024
    # The backup GPT header is in the last sector, also if that is not a whole 4 KiB block.
    truncate -s 1G /scratch/data; printf 'EFI PART%504s' >>/scratch/data
    setup 1 $USUAL; says 'contains a swap area'
    blkid -p /scratch/meta
    (ulimit -f 1024; setup 1 -f $USUAL); says 'step 3: .*run setup again'
    setup 3 -f $USUAL
    # The cluster key follows.
    cmp -n 53248 /scratch/meta /dev/zero
    cmp -n 512 -i 1G:0 /scratch/data /dev/zero`);
});

t.test('a device that fstab names by a tag', { skip: skipDevices }, async (t) => {
  passes(t, String.raw`
    uuid=0b5e1c1e-7d3a-4c58-9a41-3f2d6e8b7a10
    mkswap -U $uuid /scratch/data 1024
    mkdir -p /dev/disk/by-partlabel; ln -s /scratch/meta '/dev/disk/by-partlabel/old\x20disk'
    mkdir /dev/disk/by-id; ln -s /scratch/meta /dev/disk/by-id/wwn-old
    for source in UUID=$uuid 'PARTLABEL="old\040disk"' ID=wwn-old; do
      echo "$source /old ext4 defaults" >/etc/fstab
      setup 1 -n -f $USUAL; says 'fstab uses .* for /old'
    done
    printf 'LABEL=other /old ext4 defaults\nUUID=%s none swap sw\n' $uuid >/etc/fstab
    mkdir /dev/disk/by-uuid; ln -s /scratch/newdata /dev/disk/by-uuid/$uuid
    setup 0 -n -f $USUAL`);
});

t.test('a line for the mount point does not override another use', { skip }, async (t) => {
  passes(t, String.raw`
    echo "/dev/data $DIR scoutfs metadev_path=/dev/meta,quorum_slot_nr=0" >/etc/fstab
    setup 0 -n -f $USUAL
    echo '/dev/data /old ext4 noauto' >>/etc/fstab
    setup 1 -n -f $USUAL; says 'fstab uses .* for /old'`);
});

t.test('block devices', { skip: skipLoop }, async (t) => {
  passes(t, String.raw`
    m=$(losetup -f --show /scratch/meta); trap 'losetup -d $m $d' EXIT
    d=$(losetup -f --show -P /scratch/data)
    mkdir -p /dev/disk/by-{id,uuid}
    ln -s $m /dev/disk/by-id/lvm-pv-uuid-m; ln -s $m /dev/disk/by-id/wwn-m
    ln -s $d /dev/disk/by-uuid/d; ln -s $d /dev/disk/by-id/wwn-d
    setup 0 -n $USUAL --meta $m --data /dev/disk/by-uuid/d
    says 'Format /dev/disk/by-id/wwn-m for metadata and /dev/disk/by-id/wwn-d for data'

    mkdir -p /dev/mapper; ln -s $m /dev/mapper/alias; ln -s $d /dev/mapper/mpatha
    ln -s $m /dev/disk/by-id/dm-uuid-mpath-m; ln -s $d /dev/disk/by-id/dm-uuid-mpath-d
    setup 0 -n $USUAL --meta $m --data /dev/mapper/mpatha
    says 'Format /dev/mapper/alias for metadata and /dev/disk/by-id/dm-uuid-mpath-d for data'

    # An MBR with one partition of 1 MiB.
    { printf '\x83\0\0\0\0\x08\0\0\0\x08'; head -c 50 /dev/zero; printf '\x55\xaa'; } |
      dd of=$d bs=1 seek=450 conv=fsync
    partx -u $d
    mknod /dev/part b $(tr : ' ' </sys/class/block/$(basename $d)p1/dev)
    echo '/dev/part /old ext4 defaults' >/etc/fstab
    setup 1 -n -f $USUAL --data $d; says 'fstab uses .* for /old'

    # Without udev, a tag has no link.
    mv /dev/part "$d"p1; mkswap -L old "$d"p1
    echo 'LABEL=old /old ext4 defaults' >/etc/fstab
    setup 1 -n -f $USUAL --data $d; says 'fstab uses .* for /old'`);
});

t.test('a new system disk gets no kit or key that the archive lacks', { skip }, async (t) => {
  passes(t, String.raw`
    setup 3 $USUAL --encrypt; says "Move the recovery kit $KIT"
    echo notes >notes
    setup 1 --kit notes $DIR; says 'not a recovery kit'
    sed 's/^archive: .*/archive: 1234/; s/^sha256: .*/sha256: edited/' $KIT >other
    setup 1 --kit other $DIR; says 'kit of another archive'

    scoutfs umount $DIR; mv $KIT good; mv /backup/near /backup/away; rm -r $CONFIG; : >/etc/fstab
    setup 1 $USUAL --encrypt; says "the policy of $DIR has 'encrypt"
    absent $KIT $CONFIG/{archive.age,policy.yaml} /backup/near
    says --from-kit; omits 'run setup again'
    mv /backup/away /backup/near
    setup 3 --from-kit good $DIR
    setup 3 $DIR; omits 'Move the recovery kit'`);
});

t.test('a volume that may not archive is not reported as complete', { skip }, async (t) => {
  passes(t, String.raw`
    setup 3 $USUAL; echo text >$DIR/f; scoutfs archive copy $DIR/f
    scoutfs archive run -p $DIR & agent=$!
    until ls /backup/near/n | grep owner | cut -d. -f9 | grep -q '^[1-9]'; do sleep 0.2; done
    setup 4 --from-kit $KIT --meta /dev/newmeta --data /dev/newdata /mnt/other
    says 'new files are not archived'; omits 'files may be missing'
    kill $agent; wait $agent
    scoutfs archive takeover -p /mnt/other; setup 3 /mnt/other`);
});

t.test('a recovery with a lost target', { skip }, async (t) => {
  passes(t, String.raw`
    setup 3 $USUAL --target /backup/lost; echo text >$DIR/f; scoutfs archive copy $DIR/f
    scoutfs umount $DIR; rm -r /backup/lost $CONFIG; : >/etc/fstab
    DIR=/mnt/other POLICY=/etc/scoutfs/mnt-other/policy.yaml
    setup 4 --from-kit $KIT --meta /dev/newmeta --data /dev/newdata $DIR
    says "archive takeover -p $DIR"; says "near2 is lost.* > FILE"
    truncate -s 64G /backup/{meta,data}
    setup 0 -n --from-kit $KIT --meta /backup/meta --data /backup/data /mnt/third
    says 'same disk as /backup/data'
    grep '^# scoutfs-revision:' $POLICY
    sed '/^|   near2:/,+1d; s/^sha256:.*/sha256: edited/' $KIT >edited
    setup 4 --from-kit edited $DIR; says "keeps its policy, which also has 'near2:'"

    grep 'near2 is lost' out | grep -o '"scoutfs [^"]*"' | tr -d '"' |
      sed '1a sed -i /near2:/,+1d FILE' | bash -ex
    log=$(grep -o '/etc/scoutfs/[^ ]*[.]log' out); grep 'newer catalogue parts' $log; rm $log
    scoutfs archive takeover -p $DIR
    setup 3 $DIR; omits near2`);
});

t.test('a new archive has its offline identity in the kit', { skip }, async (t) => {
  passes(t, String.raw`
    (ulimit -f 1024; setup 1 $USUAL --encrypt --kit first); says 'step 4: '
    setup 1 $USUAL --encrypt; says "$KIT lacks the identity of age1.*move $CONFIG/policy.yaml away"

    # The same, if the volume exists and turns out to have no archive.
    scoutfs mkfs -f -Q 0,127.0.0.1,12345 /dev/meta /dev/data
    setup 1 $USUAL --encrypt; says 'lacks the identity'

    # The same, after an interruption between the archive and its final kit.
    scoutfs archive init -p $DIR $CONFIG/policy.yaml
    setup 1 $DIR; says 'lacks the identity'
    absent $KIT
    setup 3 $DIR --kit first; says 'Move the recovery kit .*/first'
    [ $(grep -c AGE-SECRET-KEY-1 first) = 2 ]`);
});

t.test('a repaired volume', { skip }, async (t) => {
  passes(t, String.raw`
    setup 3 $USUAL; scoutfs umount $DIR
    dd if=/dev/zero of=/dev/meta bs=4096 seek=16 count=1 conv=notrunc
    scoutfs repair /dev/meta /dev/data || :
    setup 1 $DIR; says "archive takeover -p $DIR"; omits 'archive run'
    scoutfs archive status -p $DIR || :
    setup 1 $DIR
    scoutfs archive takeover -p $DIR; setup 3 $DIR`);
});

t.test('an existing volume without an archive gets one', { skip }, async (t) => {
  passes(t, String.raw`
    scoutfs mkfs -Q 0,127.0.0.1,12345 /dev/meta /dev/data
    mkdir /backup/near; echo precious >/backup/near/README.txt
    setup 1 -n $USUAL; says 'README.txt exists'; rm /backup/near/README.txt
    setup 3 $USUAL --encrypt
    [ $(grep -c AGE-SECRET-KEY-1 $KIT) = 2 ]; grep '^archive: ' $KIT

    ln -s /backup/near/d link
    setup 1 -n --meta /dev/newmeta --data /dev/newdata --target $PWD/link/new /mnt/other
    says 'inside the archive in /backup/near'`);
});

t.test('only the devices of the plan are formatted', { skip: skipLoop }, async (t) => {
  passes(t, NVME + String.raw`
    mkdir /dev/pts; mount -t devpts none /dev/pts; ln -s pts/ptmx /dev/ptmx
    # Runs a command while setup waits for the confirmation.
    meanwhile() {
      : >out
      { until grep -qE 'y/N|setup:' out; do sleep 0.1; done; "$@" >&2; echo y; } |
        script -qc "scoutfs setup -f $USUAL --meta $m --data $d" /dev/null >out; cat out
    }
    meanwhile ln -sfn $other $ID/nvme-eui.2; says 'eui.2 has changed since the plan'
    ln -sfn $d $ID/nvme-eui.2
    meanwhile mkswap $d 1024; says 'eui.2 has changed since the plan'
    blkid -p $d; cmp -n 1M $m /dev/zero

    meanwhile ln -sfn $other $SHARED; says 'is mounted'
    blkid -p $other | grep swap
    grep "^$ID/nvme-eui.2 .*metadev_path=$ID/nvme-eui.1," /etc/fstab`);
});

t.test('a given name that can move is replaced', { skip: skipLoop }, async (t) => {
  passes(t, NVME + String.raw`
    mkdir /dev/disk/by-partuuid; ln -s $m /dev/disk/by-partuuid/1; ln -s $SHARED /dev/mine
    setup 0 -n $USUAL --meta /dev/disk/by-partuuid/1 --data /dev/mine
    says "Format $ID/nvme-eui.1 for metadata and $ID/nvme-eui.2 for data"

    rm $ID/nvme-eui.2; setup 0 -n $USUAL --data $SHARED; says "$d has no stable name"
    ln -s $d "$SHARED"_2; setup 0 -n $USUAL --data $d; says '_123_2 for data'`);
});

t.test('a name in fstab that can move is replaced', { skip: skipLoop }, async (t) => {
  passes(t, NVME + String.raw`
    setup 3 $USUAL --meta $m --data $d
    sed -i 's/ 0 0$/,nosuid\t0 0/; 1i # caf\xe9' /etc/fstab; cp /etc/fstab good
    sed "s|^$ID/nvme-eui.2|$SHARED|; s|,nosuid|,x-systemd.requires=$ID/nvme-eui.1&|" good >old
    ln -sfn $other $SHARED
    cp old /etc/fstab; setup 3 $DIR; cmp good /etc/fstab

    umount $DIR
    cp old /etc/fstab; setup 1 -f $DIR; says 'may have moved'
    dd if=$d of=$other bs=1M count=1 conv=fsync
    setup 0 -n $DIR; says 'can move to a snapshot.*eui.3'
    setup 3 --meta $m --data $d $DIR; omits snapshot; cmp good /etc/fstab`);
});

t.test('a full disk under the images blocks nothing', { skip: skipDisk }, async (t) => {
  passes(t, DISK + String.raw`
    setup 1 $IMAGES --size 4G; says 'has room for .* smaller --size'; absent /disk/meta.img
    setup 3 $IMAGES; reserved /disk/meta.img 8G; reserved /disk/data.img 1G
    setup 1 --images /disk/more --target /backup/more /mnt/more; says 'another file system'
    seq 100000 | tee old >$DIR/old; scoutfs archive copy $DIR/old; scoutfs archive release $DIR/old

    fails fallocate -l 12G /disk/other; fails cp /dev/zero /disk/rest
    dd if=/dev/urandom of=$DIR/new bs=1M count=16 conv=fsync; sync $DIR
    scoutfs archive stage $DIR/old; cmp old $DIR/old; umount $DIR

    mv /disk/data.img /disk/away; setup 1 $IMAGES; says 'data.img is missing'; omits erase`);
});

t.test('the bare mount point takes no files', { skip: skipDisk }, async (t) => {
  passes(t, DISK + String.raw`
    mount --bind /disk /mnt
    setup 3 $USUAL; omits 'hides files'; touch $DIR/file
    umount $DIR; fails touch $DIR/file

    chattr -i $DIR; mkdir $DIR/incoming; echo text >$DIR/incoming/file; mount $DIR
    setup 3 $DIR; says 'warning: the mount hides files.* incoming'
    umount $DIR; fails touch $DIR/file; fails touch $DIR/incoming/next
    setup 0 -n $DIR; grep -o 'find [^"]*' out | bash -ex
    mv $DIR/incoming .; grep text incoming/file

    mount -t ramfs none /mnt; setup 3 $DIR; says 'warning: cannot make .* immutable'`);
});

t.test('unsafe directory targets are refused before any change', { skip }, async (t) => {
  passes(t, String.raw`
    refuses() {
      local text=$1; shift
      setup 1 --meta /dev/meta --data /dev/data "$@" $DIR; says "$text"
      cmp -n 1M /dev/meta /dev/zero; absent $CONFIG/policy.yaml
    }
    mkdir /ram /nfs; mount -t tmpfs none /ram; ln -s /backup /alias
    [ $(stat -fc %T /scratch) = tmpfs ] ||
      for dir in /ram /var/tmp; do refuses 'is temporary storage' --target $dir/near; done
    refuses 'are the same directory' --target /backup/near --target /alias/near

    echo 'server:/export /nfs nfs defaults' >>/etc/fstab
    refuses '/nfs is not mounted' --target /nfs/near
    mount --bind /backup /nfs; setup 0 -n --meta /dev/meta --data /dev/data --target /nfs/near $DIR`);
});

t.test('a new archive needs a target on another disk', { skip: skipDisk }, async (t) => {
  passes(t, DISK + String.raw`
    truncate -s 9G /disk/meta; truncate -s 128M /disk/data
    OWN="--meta /disk/meta --data /disk/data"
    refuses() { setup 1 "$@" $DIR; says 'near.* on the same disk as .* --same-disk'; }
    refuses --images /disk --target /disk/near; absent /disk/{near,meta.img} $CONFIG $KIT
    refuses $OWN --target /disk/near --target /disk/other
    refuses --meta /disk/meta --data /dev/data --target /disk/near
    echo 'targets: {near: {folder: /disk/near}, far: {folder: /backup/far}}' | tee both >policy
    echo 'rules: [{match: "a/**", copies: [near]}, {copies: [near, far]}]' >>policy
    refuses $OWN --policy policy
    setup 0 -n $OWN --policy both $DIR; says 'warning: /disk/near is on the same disk'

    d=$(losetup -f --show /disk/data); trap 'losetup -d $d' EXIT
    refuses --meta /dev/meta --data $d --target /disk/near

    mkdir /tmp/trial; mount --bind /disk /tmp/trial
    setup 0 -n --meta /tmp/trial/meta --data /tmp/trial/data --target /tmp/trial/near $DIR

    scoutfs mkfs -A -Q 0,127.0.0.1,12345 /disk/{meta,data}
    refuses $OWN --target /disk/near; absent /disk/near $KIT
    setup 3 $OWN --target /disk/near --same-disk $DIR
    umount $DIR; setup 3 $OWN --target /disk/near $DIR`);
});

t.test('a target on another partition of the disk', { skip: skipDisk }, async (t) => {
  passes(t, String.raw`
    truncate -s 1G /scratch/disk; disk=$(losetup -f --show -P /scratch/disk)
    trap 'losetup -d $disk' EXIT
    for nr in 1 2; do
      addpart $disk $nr $((nr << 19)) $((1 << 19))
      mknod /dev/part$nr b $(tr : ' ' </sys/class/block/$(basename $disk)p$nr/dev)
    done
    mkfs.ext4 -q /dev/part1; mkdir /disk; mount /dev/part1 /disk
    setup 1 --meta /dev/meta --data /dev/part2 --target /disk/near $DIR; says 'same disk as /dev/part2'
    setup 0 -n --meta /dev/meta --data /dev/data --target /disk/near $DIR; omits 'same disk'`);
});

t.test('a mistaken policy is refused before any change', { skip }, async (t) => {
  passes(t, String.raw`
    refuses() {
      printf 'targets: {near: {folder: /backup/near}}\n%s\n' "$1" >policy
      setup 1 --meta /dev/meta --data /dev/data --policy policy $DIR; says "$2"
      cmp -n 1M /dev/meta /dev/zero; absent $CONFIG/policy.yaml $KIT
    }
    refuses 'after: 31d' 'longer than keep'
    refuses "rules: [{match: $DIR/a/, copies: []}, {copies: [near]}]" 'starts with the mount point'`);
});
