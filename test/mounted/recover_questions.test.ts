/**
 * What `scoutfs recover` asks, refuses and reports, as docs/recover.md promises it.
 */
import t from 'tap';
import { skipUnlessNightly } from '../lib/mounted.js';
import { passes, skipWithoutRecoverHost } from '../lib/recover_host.js';

const skip = skipUnlessNightly() || skipWithoutRecoverHost();

/** The manifest is that of the snapshot. */
const ROLLBACK = `create; remember; cp --sparse=always /scratch/{meta,data} .
  late_files; archive; scoutfs umount $DIR; cp --sparse=always meta data /scratch`;

t.test('devices that must not be overwritten', { skip }, async (t) => {
  passes(t, String.raw`
    create; remember
    recover 1 $KIT $DIR; says 'is mounted on .*scoutfs umount'
    recover 1 $KIT $NEW /mnt/other; says 'owns this archive.*--drill'
    scoutfs umount $DIR

    scoutfs mkfs -Q 0,127.0.0.1,23456 /dev/newmeta /dev/newdata
    truncate -s 64G /scratch/spare
    fingerprint /scratch/{,new}{meta,data} /scratch/spare /backup >before
    recover 1 $KIT $NEW $DIR; says 'has an empty volume.*--force'
    recover 1 -f $KIT --meta /dev/data --data /dev/meta $DIR; says 'their order'
    recover 1 -f $KIT --meta /dev/meta --data /dev/newdata $DIR; says 'different volumes'
    recover 1 -f $KIT --meta /scratch/spare --data /dev/newdata $DIR; says 'never overwrites'
    recover 1 -f $KIT --meta /dev/newmeta --data /scratch/spare $DIR; says 'never overwrites'
    recover 1 $KIT --meta /dev/meta --data /dev/absent $DIR; says 'does not exist'
    recover 1 absent.kit $DIR; says 'absent.kit is missing'
    recover 2 $KIT; recover 2 --drill $KIT $DIR; recover 2 --catch-up --keep-state $KIT $DIR
    recover 0 -n $KIT $DIR; says 'metadata is consistent'
    fingerprint /scratch/{,new}{meta,data} /scratch/spare /backup | diff before -

    blank newmeta newdata; mkswap /scratch/newdata 1024
    recover 1 $KIT $NEW $DIR; says 'contains a swap area.*--force'
    recover 3 -f $KIT $NEW $DIR; says 'DESTROYS a swap area'
    same_files`);
});

t.test('an erased super block is repaired, and nothing is loaded', { skip }, async (t) => {
  passes(t, String.raw`
    create; dump; echo uncopied >$DIR/uncopied; manifest >/scratch/manifest
    erase() { scoutfs umount $DIR; dd if=/dev/zero of=$1 bs=4K seek=16 count=1 conv=notrunc; }

    erase /dev/data
    recover 3 $KIT $DIR; says 'can be repaired'
    manifest | diff /scratch/manifest -

    # Commits may be lost, so a file without a checksum is in doubt.
    erase /dev/meta
    recover 4 $KIT $DIR; says 'can be repaired'; reports 'uncopied: .*resolve'
    manifest | diff /scratch/manifest -`);
});

t.test('a rollback that is kept, and then discarded', { skip }, async (t) => {
  passes(t, String.raw`${ROLLBACK}
    recover 0 -n $KIT $DIR; says 'To decide: .*--catch-up.*--keep-state'
    recover 1 $KIT $DIR; says '--catch-up.*--keep-state'
    mkdir /dev/pts; mount -t devpts -o newinstance none /dev/pts; ln -s pts/ptmx /dev/ptmx
    answer() { echo $1 | script -qec "scoutfs recover -y $KIT $DIR" /dev/null; }
    exits 1 answer maybe; says 'stay at the older state [(]keep-state[)][?]'
    exits 3 answer keep-state; says "recover --discard $DIR"
    same_files

    recover 1 --discard $DIR; says 'private/new'; says 'add --yes'
    recover 0 --discard -n $DIR; says 'private/new'
    recover 0 --discard --yes $DIR; says Discarded
    recover 0 --discard $DIR; says 'nothing to discard'
    same_files
    works /dev/meta /dev/data`);
});

t.test('a kept rollback stays kept in a later disaster', { skip }, async (t) => {
  passes(t, String.raw`${ROLLBACK}
    recover 3 --keep-state $KIT $DIR
    echo later >$DIR/later; archive; remember; lose_host

    recover 1 $KIT $NEW $DIR; says 'has left out'
    recover 3 --keep-state $KIT $NEW $DIR
    same_files

    dump() { scoutfs dump-metadata -q --online --upload /dev/newmeta /scratch/latest.dump; }
    dump; echo latest >$DIR/latest; archive; lose_host; blank newmeta
    recover 1 --keep-state $KIT $NEW $DIR; says 'give --data a blank device'
    recover 3 --catch-up $KIT $NEW $DIR; omits 'recover --discard'; ls $DIR/latest
    ls $DIR/later $DIR/private/new`);
});

t.test('only the data device was rolled back', { skip }, async (t) => {
  passes(t, String.raw`
    create; cp --sparse=always /scratch/data .
    late_files; archive; remember; scoutfs umount $DIR; cp --sparse=always data /scratch

    recover 3 $KIT $DIR
    reports 'private/new: .*staged from its copy'
    same_files
    works /dev/meta /dev/data`);
});

t.test('an earlier time, on image files', { skip }, async (t) => {
  passes(t, String.raw`
    create; remember; time=@$(date +%s.%3N)
    late_files; archive; lose_host

    truncate -s 12G /scratch/disk; mkfs.ext4 -q -m 0 -N 1000 -J size=8 /scratch/disk
    mkdir /disk; mount -o loop /scratch/disk /disk
    recover 3 --at $time --images /disk --size 64M $KIT $DIR; says 'recover --discard'
    same_files`);
});

t.test('a lease, a lost target, and a host that has stopped cleanly', { skip }, async (t) => {
  passes(t, String.raw`
    TARGETS="$TARGETS --target /backup/second"; history
    leases() { ls /backup/near/n | grep '^owner.*[.]900000[.]'; }

    start_remote_agent leases
    kill -9 $agent; wait $agent || :; lose_host; rm -r /backup/second

    recover 1 $KIT $NEW $DIR; says 'target near2 is unreachable.*--lost-target near2'
    recover 1 --lost-target typo $KIT $NEW $DIR; says 'no target typo'
    recover 1 --lost-target near2 $KIT $NEW $DIR; says 'has a lease.*--original-gone'
    recover 4 --lost-target near2 --original-gone $KIT $NEW $DIR; says 'near2 is lost for good'
    same_files

    start_remote_agent leases
    lose_host; wait $agent || :; blank meta data
    recover 4 --lost-target near2 $KIT $OLD $DIR
    same_files`);
});

t.test('recoveries that were begun by hand', { skip }, async (t) => {
  passes(t, String.raw`
    history; add_victim; archive; remember; scoutfs umount $DIR
    erase_victim; exits 3 scoutfs repair /dev/meta /dev/data; cp out repair.txt
    recover 4 --repair-report repair.txt $KIT $DIR
    same_files; archive; lose_host

    scoutfs load-metadata --offline /scratch/latest.dump /dev/newmeta /dev/newdata
    recover 3 --catch-up $KIT $NEW $DIR
    same_files`);
});

t.test('a kit from before a change of the targets', { skip }, async (t) => {
  passes(t, String.raw`
    create; cp $KIT old.kit
    sed -i 's|^targets:|&\n  second: {folder: /backup/second}|' $CONFIG/policy.yaml
    scoutfs archive policy -p $DIR $CONFIG/policy.yaml; archive
    scoutfs archive kit -p $DIR $KIT; remember; lose_host

    recover 1 --drill old.kit; says 'old.kit is outdated'
    recover 1 old.kit $NEW $DIR; says 'old.kit is outdated.*newest kit'
    recover 3 $KIT $NEW $DIR
    same_files`);
});

t.test('a drill passes only if a recovery would work', { skip }, async (t) => {
  passes(t, String.raw`
    TARGETS="$TARGETS --encrypt"; create; dump
    # The drill's own data device has 1 GiB, and a real roll-forward would put this file there.
    scoutfs archive policy -p $DIR >policy; echo 'rules: [{copies: [near], release: never}]' >>policy
    scoutfs archive policy --confirm -p $DIR policy; scoutfs archive kit -p $DIR $KIT
    head -c 1100M <(yes) >$DIR/large; archive
    recover 0 --drill $DUMP $KIT; says 'Rolled forward'; says 'Read .*1[.]1 GiB'
    recover 0 --drill --sample 1 $KIT; says 'Read 1 container'

    sed '/AGE-SECRET-KEY/d; s/^sha256:.*/sha256: edited/' $KIT >keyless
    recover 1 --drill keyless

    object=$(find /backup/near/c -type f -size -2048k | head -n 1); cp $object good
    dd if=/dev/zero of=$object bs=1 seek=5000 count=64 conv=notrunc
    recover 1 --drill $KIT; says 'is bad or gone'
    rm $object; recover 1 --drill $KIT
    cp good $object

    part=$(ls /backup/near/n/0* | head -n 1); mv $part good
    recover 1 --drill $KIT
    mv good $part

    interrupt() {
      : >out; scoutfs recover --drill $KIT >out 2>&1 &
      until grep -q Reading out; do kill -0 $!; sleep 0.01; done
      kill -$1 $! || :; wait $! || :
    }
    is_clean() {
      cat out; ls /var/lib/scoutfs; grep '/[.]recover/' /proc/mounts || :
      [ "$(ls -I health -I inodes -I dump-schedule /var/lib/scoutfs)" = dumps ]
      [ $(grep -c '/[.]recover/' /proc/mounts) = 0 ]
    }
    interrupt TERM; is_clean
    interrupt KILL; recover 0 --drill $KIT; is_clean`);
});

t.test('a drill fails for a bad dump, and for a target without parts', { skip }, async (t) => {
  passes(t, String.raw`
    TARGETS="$TARGETS --target /backup/second"; create; dump
    for file in $(find /backup -type f -name '*.dump*'); do
      dd if=/dev/zero of=$file bs=1 seek=300 count=64 conv=notrunc
    done
    recover 1 --drill $KIT; says 'dump .* is not usable'
    recover 0 --drill --no-dump $KIT

    rm /backup/second/n/0*
    recover 1 --drill --no-dump $KIT; says 'near2 has no catalogue'`);
});
