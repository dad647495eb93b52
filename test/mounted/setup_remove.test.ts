/**
 * `scoutfs setup --remove` on a host without systemd: it restores the host's files, and loses no
 * key, file or quorum. failover/setup_remove.test.ts has the units and the package.
 */
import type { Test } from 'tap';
import t from 'tap';
import { repoDir } from '../lib/shared.js';
import { passes, skip } from './setup_script.js';

const PRELUDE = String.raw`
rm -rf /etc/scoutfs /var/lib/scoutfs; rmdir $DIR; mkdir /etc/scoutfs
echo 'PRUNEFS="NFS"' >/etc/updatedb.conf; echo '# mine' >/etc/fstab
# The overlays' upper layers have every file that was written.
files() {
  find /root /mnt /.layers/{etc,usr,var} -xdev \( -type f -o -type l \) -exec sha256sum {} + | sort
}
secrets() { cat "$@" | grep -v '^#' | sort; }
`;

/** The example of the age specification. */
const OTHER_IDENTITY = 'AGE-SECRET-KEY-1GFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPQ4EGAEX';

const host = (t: Test, script: string): void => { passes(t, PRELUDE + script); };

t.test('the host is as before, and the volume comes back', { skip }, async (t) => {
  host(t, String.raw`
    files >before; setup 3 --encrypt $USUAL
    seq 9999 >$DIR/old; scoutfs archive copy $DIR/old; scoutfs archive release $DIR/old
    echo text >$DIR/new; files >installed; secrets $CONFIG/* $KIT >keys

    setup 0 --remove -n $DIR; says '1 file is not archived yet'
    exec 9<$DIR/new; setup 1 --remove $DIR 9<&-; says 'removal needs .* in use'; exec 9<&-
    files | diff installed -; mountpoint $DIR

    # The run fails after the unmount, the line in fstab and the mount point.
    sed -i "1a #/dev/earlier $DIR scoutfs metadev_path=/dev/earlier-meta" /etc/fstab
    mkdir $DIR-history
    mount --bind -o ro /root /root; setup 1 --remove $DIR; umount /root; absent $DIR $DIR-history
    setup 0 --remove $DIR; grep '^  .* cp ' out >back; scoutfs install-helpers --remove >/dev/null
    files | grep -vE '\.removed-|/dumps/|/var/log/' | diff before -
    secrets $CONFIG.removed-*/{*.age,*.key,*.yaml} /root/*.removed-*.kit | diff keys -
    ls /var/lib/scoutfs/dumps/*.dump
    setup 0 --remove $DIR; says 'nothing to do'
    setup 1 --remove /mnt/archiv; says 'check the path'

    # The setup of another volume was interrupted after it had created its key.
    echo ${OTHER_IDENTITY} >other
    install -D -m 600 other $CONFIG/archive.age
    fails bash back >out 2>&1; says "$DIR is mounted"; grep text $DIR/new
    scoutfs archive stage $DIR/old; seq 9999 | cmp - $DIR/old
    grep -qf other $CONFIG.removed-*/archive.age

    # The printed command does not touch a volume that is set up.
    fails bash back >out 2>&1; omits Plan; mountpoint $DIR

    cp other $CONFIG/archive.age; setup 1 $DIR; says 'archive.age is the wrong key'
    setup 0 --remove $DIR; fails ls $CONFIG.removed-*/fstab-*`);
});

t.test('shared keys stay, and a new volume gets new ones', { skip }, async (t) => {
  host(t, String.raw`
    NEW="--meta /dev/newmeta --data /dev/newdata --target /backup/new --encrypt $DIR"
    setup 3 --encrypt $USUAL; umount $DIR; cp $CONFIG/{archive.age,cluster.key} $KIT .
    setup 1 $NEW; says "scoutfs setup --remove $DIR"

    # As after a purge of the package.
    sed -i 's|^/|#/|' /etc/fstab; files >purged
    setup 0 -n $NEW; files | diff purged -
    setup 1 $NEW --target /backup/near; says 'already holds'; files | diff purged -
    mkdir /backup/ro; mount --bind -o ro /backup/ro /backup/ro
    setup 1 $NEW --target /backup/ro; says 'target near2'; files | diff purged -

    # The earlier volume has moved to another mount point.
    sed -n "s|^#/|/|; s| $DIR | /mnt/moved |p" /etc/fstab >moved; cat moved >>/etc/fstab
    setup 1 $NEW; says 'another volume'; sed -i '$d' /etc/fstab; files | diff purged -

    setup 3 $NEW; cmp *.kit /root/*.removed-*.kit
    for key in archive.age cluster.key; do
      cmp $key $CONFIG.removed-*/$key; fails cmp -s $key $CONFIG/$key
    done

    # An unmounted trial of this archive.
    echo '/dev/x /mnt/trial scoutfs metadev_path=/dev/y' | tee trial >>/etc/fstab
    mkdir /etc/scoutfs/mnt-trial; cp $CONFIG/policy.yaml /etc/scoutfs/mnt-trial
    echo secret >$CONFIG/far.keys; ln -s $CONFIG/far.keys /etc/scoutfs/linked
    echo 'keys: /etc/scoutfs/linked' >>/etc/scoutfs/mnt-trial/policy.yaml
    echo "$DIR/home /home none bind" >>/etc/fstab; setup 1 --remove $DIR; says 'line of /home'
    sed -i '$d' /etc/fstab; setup 0 --remove $DIR
    [ "$(ls -m $CONFIG)" = 'archive.age, far.keys' ]
    grep fuse.scoutfs /etc/updatedb.conf; grep -f trial /etc/fstab

    # As if the only key were that of a target which was added later.
    rm $CONFIG/archive.age; echo "keys: $CONFIG/far.keys" >/etc/scoutfs/mnt-trial/policy.yaml
    setup 0 --remove /mnt/trial; absent $CONFIG; grep secret $CONFIG.removed-*/far.keys`);
});

t.test('a key stays if only the stored policy of a mounted trial names it', { skip }, async (t) => {
  host(t, String.raw`
    setup 3 --encrypt $USUAL; seq 9999 >$DIR/old; scoutfs archive copy $DIR/old
    setup 3 --from-kit $KIT --drill --meta /dev/newmeta --data /dev/newdata /mnt/trial
    mv /etc/scoutfs/mnt-trial/policy.yaml .

    setup 0 --remove $DIR; [ $(ls $CONFIG) = archive.age ]
    scoutfs archive stage /mnt/trial/old; seq 9999 | cmp - /mnt/trial/old

    mv policy.yaml /etc/scoutfs/mnt-trial; setup 0 --remove /mnt/trial; absent $CONFIG /mnt/trial
    grep AGE-SECRET $CONFIG.removed-*/archive.age >/dev/null`);
});

t.test('a package purge leaves a host that boots', { skip }, async (t) => {
  const { SCRIPTS } = await import(`${repoDir}/scripts/package/metadata.js`) as
    { SCRIPTS: Record<'beforeRemoval' | 'afterRemoval' | 'afterPurge', string> };

  host(t, String.raw`
    purge() { echo ${btoa(`${SCRIPTS.afterRemoval}\n${SCRIPTS.afterPurge}`)} | base64 -d | sh -e; }
    mkdir '/mnt/a 1'; chattr +i '/mnt/a 1'
    printf '%s\n' '/d /mnt/a\0401 scoutfs cluster_key=/etc/scoutfs/k,nofail 0 0' \
      '/e /mnt/b scoutfs ro 0 0' '/f /scoutfs ext4 ro 0 0' >/etc/fstab
    sed '1s/^/#/; 2s/ro/&,nofail/' /etc/fstab >expected; cp /etc/fstab original

    touch /sbin/mount.scoutfs; purge; diff original /etc/fstab; rm /sbin/mount.scoutfs
    mount --bind -o ro /etc/fstab /etc/fstab; purge 2>out; umount /etc/fstab
    says 'was not changed'; omits 'with nofail|now comments'
    purge; diff expected /etc/fstab; rmdir '/mnt/a 1'

    # The advice can be pasted into a shell.
    cp original /etc/fstab; mkdir demo; scoutfs demo demo >/dev/null
    echo ${btoa(SCRIPTS.beforeRemoval)} | base64 -d | fails sh -e 2>out
    [ "$(eval "printf %s $(sed -n 's/.* --remove //p' out)")" = '/mnt/a 1' ]`);
});

const THREE_MEMBERS = String.raw`
scoutfs mkfs -Q 0,10.0.0.1,12345 -Q 1,10.0.0.2,12345 -Q 2,10.0.0.3,12345 /dev/meta /dev/data
for n in 0 1 2; do
  options=metadev_path=/dev/meta,quorum_slot_nr=$n; mkdir /mnt/$n
  echo "/dev/data /mnt/$n scoutfs $options" >>/etc/fstab
  scoutfs mount -o $options /dev/data /mnt/$n &
done; wait
`;

t.test('a member leaves only if the others keep their quorum', { skip }, async (t) => {
  host(t, THREE_MEMBERS + String.raw`
    setup 0 --remove /mnt/0; says '10.0.0.1 still counts'
    setup 1 --remove --force /mnt/1; says 'without a quorum'
    echo text >/mnt/1/file; grep text /mnt/2/file; grep /mnt/1 /etc/fstab

    # Simultaneous removals can both pass the check. One then waits, like this unmount.
    fails scoutfs umount -t 5 /mnt/1 2>out; says 'or mount another member'
    setup 1 /mnt/1; says 'still being unmounted.* or mount another member'
    scoutfs mount -o metadev_path=/dev/meta,quorum_slot_nr=0 /dev/data $(mktemp -d | tee third)
    timeout 60 bash -c 'until scoutfs setup -n --remove /mnt/1 &>/dev/null; do sleep 1; done'

    scoutfs umount $(<third) & scoutfs umount /mnt/2; wait $!
    for n in 1 2; do setup 0 --remove /mnt/$n; done; [ "$(</etc/fstab)" = '# mine' ]`);
});

t.test('only members that respond count, and a hung mount hangs nothing', { skip }, async (t) => {
  host(t, THREE_MEMBERS + String.raw`
    pid() { cut -d ' ' -f 1 $(dirname $(grep -lsx $1 /run/scoutfs/.mounts/*/mount_point))/pid; }
    one=$(pid /mnt/1) two=$(pid /mnt/2); scoutfs umount /mnt/0; kill -STOP $two

    setup 1 --remove --force /mnt/0; says 'step 1: .* without a quorum'
    setup 1 --remove /mnt/2; says 'does not respond'

    # The hung mount may be using any key.
    mkdir /etc/scoutfs/mnt-0; touch /etc/scoutfs/mnt-0/s3.keys; kill -KILL $one
    setup 1 --remove --force /mnt/0; says 'policy of /mnt/2 cannot'; rm -r /etc/scoutfs/mnt-0

    setup 1 --remove /mnt/0; says 'give --force'; grep -c /mnt/ /etc/fstab | grep 3
    setup 0 --remove --force /mnt/0; fails grep /mnt/0 /etc/fstab; kill -KILL $two`);
});
