/**
 * `scoutfs setup` with what earlier uses have left: signatures, lines in fstab, kits and policies.
 * Each case has a disposable host without systemd; test/failover/setup*.test.ts have the services.
 */
import { spawnSync } from 'node:child_process';
import type { Test } from 'tap';
import t from 'tap';
import { block, runPage, skipWithoutHost } from '../lib/example_host.js';
import { skipWithout } from '../lib/mounted.js';

const skip = skipWithoutHost();
const skipDevices = skip || skipWithout('blkid') || skipWithout('mkswap');
const skipLoop = skip || (spawnSync('losetup', ['-f']).status !== 0 && 'no loop devices');

const PRELUDE = String.raw`
DIR=/mnt/archive CONFIG=/etc/scoutfs/mnt-archive KIT=/root/scoutfs-mnt-archive.kit
USUAL="--meta /dev/meta --data /dev/data --target /backup/near $DIR"
# Arguments: the expected exit status, and those of setup.
setup() {
  local want=$1 status=0; shift
  scoutfs setup "$@" >out 2>&1 || status=$?; cat out; [ $status = $want ]
}
says() { grep -qE -- "$1" out || { echo "missing: $1"; false; }; }
omits() { ! grep -qE -- "$1" out || { echo "unexpected: $1"; false; }; }
absent() { for path; do [ ! -e $path ] || { echo "exists: $path"; return 1; }; done; }
`;

function passes(t: Test, script: string): void {
  const { status, output } = runPage(block(PRELUDE + script));
  t.equal(status, 0, 'the script succeeds', { output });
}

t.test('--force erases old signatures, also when it is resumed', { skip: skipDevices }, async (t) => {
  passes(t, String.raw`
    mkswap /scratch/meta 1024
    # The backup GPT header is in the last sector, also if that is not a whole 4 KiB block.
    truncate -s 1G /scratch/data; printf 'EFI PART%504s' >>/scratch/data
    setup 1 $USUAL; says 'contains a swap area'
    blkid -p /scratch/meta
    (ulimit -f 1024; setup 1 -f $USUAL); says 'step 3: .*run setup again'
    setup 3 -f $USUAL
    cmp -n 65536 /scratch/meta /dev/zero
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

t.test('a bind mount in fstab whose source is inaccessible', { skip }, async (t) => {
  passes(t, String.raw`
    ln -s loop /scratch/loop; echo '/scratch/loop/home /home none bind' >/etc/fstab
    setup 0 -n $USUAL

    echo "$DIR/home /home none bind" >/etc/fstab
    setup 3 $USUAL
    read -r pid _ </run/scoutfs/.mounts/*/pid; kill -9 $pid
    while stat $DIR/home 2>&1 | grep -q 'No such file'; do sleep 0.1; done
    setup 3 $DIR; ls $DIR`);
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

t.test('a recovery with a lost target', { skip }, async (t) => {
  passes(t, String.raw`
    setup 3 $USUAL --target /backup/lost; echo text >$DIR/f; scoutfs archive copy $DIR/f
    scoutfs umount $DIR; rm -r /backup/lost $CONFIG; : >/etc/fstab
    DIR=/mnt/other POLICY=/etc/scoutfs/mnt-other/policy.yaml
    setup 4 --from-kit $KIT --meta /dev/newmeta --data /dev/newdata $DIR
    says "archive takeover -p $DIR"; says "near2 is lost.* $POLICY"
    grep "^#.* -p $DIR $POLICY" $POLICY
    sed '/^|   near2:/,+1d; s/^sha256:.*/sha256: edited/' $KIT >edited
    setup 4 --from-kit edited $DIR; says "keeps its policy, which also has 'near2:'"

    sed -i '/near2:/,+1d' $POLICY
    grep 'near2 is lost' out | grep -o '"scoutfs [^"]*"' | tr -d '"' | bash -ex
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

t.test('the quorum port of an existing volume is in use', { skip }, async (t) => {
  passes(t, String.raw`
    mounted; scoutfs mkfs -Q 0,10.0.0.1,12345 /dev/newmeta /dev/newdata
    OTHER='--meta /dev/newmeta --data /dev/newdata --target /backup/near /mnt/other'
    setup 1 $OTHER; says change-quorum-config
    grep -o '"scoutfs [^"]*"' out | tr -d '"' | bash -ex
    setup 3 $OTHER`);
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
