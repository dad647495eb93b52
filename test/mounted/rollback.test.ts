/**
 * A rollback of only one device, before any agent has seen the later changes: no user reads another
 * file's data, and each way out that the refusal names works (docs/recover.md).
 */
import t from 'tap';
import { skipUnlessNightly } from '../lib/mounted.js';
import { passes, skipWithoutRecoverHost } from '../lib/recover_host.js';

const skip = skipWithoutRecoverHost();
const skipInCi = skip || skipUnlessNightly();

const REFUSED = String.raw`
  mount_with() { scoutfs mount -o metadev_path=/dev/meta,$1 /dev/data $DIR; }
  is_refused() {
    exits 1 mount_with quorum_slot_nr=$1; says 'is (older|outdated).*scoutfs recover'
  }`;

const rollBack = (device: string, uncopied: string, syncLog: string): string => String.raw`
  ${REFUSED}
  create; remember; head -c 70001 /dev/urandom >$DIR/before
  scoutfs umount $DIR; scoutfs sync-log ${syncLog} /dev/meta /dev/data
  cp --sparse=always /scratch/{meta,data} .

  mount $DIR
  rm $DIR/before; sync $DIR; head -c 70001 /dev/urandom >$DIR/after
  scoutfs umount $DIR
  exits 0 scoutfs check /dev/meta /dev/data; omits CHK_ROLLBACK

  cp --sparse=always ${device} /scratch
  is_shown() {
    exits 0 scoutfs check /dev/meta /dev/data; says CHK_ROLLBACK
    exits 2 scoutfs doctor /dev/meta /dev/data; says '/${device} is older than'
  }
  is_refused 0; is_shown
  recover 0 -n $KIT $DIR; says 'device is older'; omits 'No loss is known'

  # The private mount has advanced the seqs by then.
  : >out; scoutfs recover $KIT $DIR >out 2>&1 </dev/null &
  until grep -qE '^\[[0-9/]+\] (Restore|Check)' out; do kill -0 $!; sleep 0.01; done
  kill -9 $!; wait $! || :
  scoutfs umount /run/scoutfs/.recover/*/mnt
  is_refused 14; is_shown

  recover 4 $KIT $DIR; reports '${uncopied}: its blocks may have been reused'
  [ -s $DIR/.scoutfs-archive/quarantine/unverified/${uncopied} ]; same_files
  works /dev/meta /dev/data
  mount $DIR`;

t.test('the data device', { skip }, async (t) => {
  passes(t, rollBack('data', 'after', 'on'));
});

t.test('the metadata device', { skip: skipInCi }, async (t) => {
  passes(t, rollBack('meta', 'before', 'on'));
});

t.test('the metadata device, without the sync log', { skip: skipInCi }, async (t) => {
  passes(t, rollBack('meta', 'before', 'off'));
});

t.test('the metadata device, older than the archive', { skip: skipInCi }, async (t) => {
  passes(t, String.raw`
    create; sync $DIR; cp --sparse=always /scratch/meta .
    late_files; archive; remember; scoutfs umount $DIR; cp --sparse=always meta /scratch

    recover 1 $KIT $DIR; says '--catch-up.*--keep-state'; cmp -n 1M meta /scratch/meta
    recover 4 --catch-up $KIT $DIR; same_files
    works /dev/meta /dev/data`);
});

t.test('the data device of a crashed cluster', { skip: skipInCi }, async (t) => {
  passes(t, String.raw`${REFUSED}
    create; scoutfs umount $DIR; cp --sparse=always /scratch/data .
    scoutfs change-quorum-config --offline -Q 0,10.0.0.1,12345 -Q 1,10.0.0.2,12345 /dev/meta
    mount_with quorum_slot_nr=0; late_files; archive; remember
    scoutfs umount -f $DIR; cp --sparse=always data /scratch

    is_refused 0
    recover 4 $KIT $DIR; says 'Repair the volume'
    mount_with quorum_slot_nr=0; same_files`);
});

t.test('a volume without an archive', { skip }, async (t) => {
  passes(t, String.raw`${REFUSED}
    mounted; echo public >$DIR/mine; scoutfs umount $DIR; cp --sparse=always /scratch/meta .
    mount_with quorum_slot_nr=0; rm $DIR/mine; sync $DIR; echo secret >$DIR/salaries
    scoutfs umount $DIR; cp --sparse=always meta /scratch

    is_refused 0,ro
    exits 0 mount_with norecovery; says 'is older'; ls $DIR/mine; scoutfs umount $DIR
    is_refused 0
    exits 1 $(grep -o 'scoutfs repair .*' out); says 'was repaired'
    mount_with quorum_slot_nr=0; ls $DIR/mine`);
});

// A file handle is the inode number, and its generation is always 0.
t.test('after a rollback of both devices, no new file gets an old handle', { skip }, async (t) => {
  passes(t, String.raw`${REFUSED}
    new_ino() { mount_with quorum_slot_nr=0 >&2; touch $DIR/$1; stat -c %i $DIR/$1; }
    scoutfs mkfs -Q 0,10.0.0.1,12345 /dev/meta /dev/data; cp --sparse=always /scratch/{meta,data} .
    first=$(new_ino first); scoutfs umount $DIR
    second=$(new_ino second); scoutfs umount $DIR
    (( second - first < 100000 ))

    cp --sparse=always meta data /scratch
    third=$(new_ino third)
    (( third > second && third < 2 ** 32 )); scoutfs umount $DIR

    # The jump of a repair is not followed after a return to the snapshots.
    cp --sparse=always meta /scratch; scoutfs repair --accept-rollback /dev/meta /dev/data || true
    jumped=$(new_ino jumped); scoutfs umount $DIR
    (( jumped > 2 ** 36 ))
    cp --sparse=always meta data /scratch
    fourth=$(new_ino fourth)
    (( fourth > third && fourth < 2 ** 32 ))`);
});
