/**
 * What `scoutfs setup` configures on a host without systemd: updatedb, ports, reservations and the
 * defaults of a new volume. setup.test.ts has its guards against data loss.
 */
import t from 'tap';
import { DISK, passes, skip, skipDisk } from './setup_script.js';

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

t.test('updatedb is kept out of the volume', { skip }, async (t) => {
  passes(t, String.raw`
    config() { printf '# PRUNEFS="\xe9"\nPRUNEFS = "NFS ScoutFS%s"\nPRUNEPATHS="/tmp"\n' "$1"; }
    config >/etc/updatedb.conf; chmod 644 /etc/updatedb.conf
    setup 3 $USUAL
    config ' fuse.scoutfs fuseblk.scoutfs' | cmp - /etc/updatedb.conf
    [ $(stat -c %a /etc/updatedb.conf) = 644 ]
    setup 0 -n $DIR; says 'done Exclude scoutfs from updatedb'`);
});

t.test('the quorum port of an existing volume is in use', { skip }, async (t) => {
  passes(t, String.raw`
    mounted; scoutfs mkfs -Q 0,10.0.0.1,12345 /dev/newmeta /dev/newdata
    OTHER='--meta /dev/newmeta --data /dev/newdata --target /backup/near /mnt/other'
    setup 1 $OTHER; says change-quorum-config
    grep -o '"scoutfs [^"]*"' out | tr -d '"' | bash -ex
    setup 3 $OTHER`);
});

t.test('sparse images are reserved as far as they fit', { skip: skipDisk }, async (t) => {
  passes(t, DISK + String.raw`
    truncate -s 64G /disk/meta.img; truncate -s 1G /disk/data.img
    setup 3 $USUAL --meta /disk/meta.img --data /disk/data.img; fails reserved /disk/data.img 1G
    echo text >$DIR/file; sync $DIR

    setup 3 $DIR; says 'meta.img is not fully reserved'
    reserved /disk/meta.img 8G; reserved /disk/data.img 1G
    umount $DIR; setup 3 $DIR; omits '] Reserve'; grep text $DIR/file`);
});

t.test('an image that is a symlink does not fill its disk', { skip: skipDisk }, async (t) => {
  passes(t, DISK + String.raw`
    mkdir /small; mount -t tmpfs -o size=2G none /small; ln -s /small/meta.img /disk
    truncate -s 64G /small/meta.img; truncate -s 64M /disk/data.img
    setup 0 -n $IMAGES; says 'Reserve.*data.img'; omits 'Reserve.*meta.img'`);
});

t.test('the sync log is on for new volumes', { skip }, async (t) => {
  passes(t, String.raw`
    setup 3 $USUAL; says 'kernel module.*sync-log off'; grep -o 'scoutfs sync-log off.*' out >off
    setup 1 --no-sync-log $DIR; says 'has a volume with the sync log'
    umount $DIR; bash -e off; setup 3 $DIR; setup 0 -n --no-sync-log $DIR

    setup 3 --no-sync-log --meta /dev/newmeta --data /dev/newdata --target /backup/b /mnt/b
    omits 'sync-log off'; setup 0 -n --no-sync-log /mnt/b`);
});

t.test('a late metadata device, and the OOM score of the daemon', { skip }, async (t) => {
  passes(t, String.raw`
    setup 3 $USUAL; umount $DIR; mv /scratch/{meta,late}
    fails mount -t scoutfs -o metadev_path=/dev/typo /dev/data $DIR 2>out; omits waiting

    : >out; choom -n 1000 mount $DIR 2>out &
    until [ -s out ]; do sleep 0.1; done; says 'waiting for the metadata device'
    mv /scratch/{late,meta}; wait $!; mountpoint $DIR

    # A container may not allow negative scores.
    lowest=$(choom -n -999 echo -- -999 || choom -n 0 echo 0 || echo 1000)
    read -r pid _ </run/scoutfs/.mounts/*/pid; [ $(</proc/$pid/oom_score_adj) = $lowest ]`);
});

t.test('spills go to a disk', { skip }, async (t) => {
  passes(t, String.raw`
    spill() {
      node -e 'import("${new URL('../../host/env/scratch.js', import.meta.url).href}").then(
        async ({ realScratch }) => { global.file = await realScratch.create();
          child_process.execSync("ls -l /proc/$PPID/fd >out"); })'
    }
    spill; says ' /var/tmp/scoutfs-'
    TMPDIR=/backup spill; says ' /backup/scoutfs-'
    mount --bind -o ro /var/tmp /var/tmp; spill; says ' /tmp/scoutfs-'`);
});

t.test('a new policy selects range reads, and an existing one is kept', { skip }, async (t) => {
  passes(t, String.raw`
    setup 3 $USUAL; grep -x 'recall: range' $CONFIG/policy.yaml

    sed -i /^recall:/d $CONFIG/policy.yaml
    scoutfs archive policy -p $DIR $CONFIG/policy.yaml
    setup 3 $USUAL; fails grep recall $CONFIG/policy.yaml`);
});
