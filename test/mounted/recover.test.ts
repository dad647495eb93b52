/**
 * `scoutfs recover` as docs/recover.md describes it: the cheapest special cases. The site matrix
 * has the plain routes, and the nightly recover_situations and recover_questions the rest.
 */
import t from 'tap';
import { KEYS } from '../archiver/codec_rig.js';
import { WITH_MOCK_BUCKET, passes, skipWithoutRecoverHost } from '../lib/recover_host.js';

const skip = skipWithoutRecoverHost();

t.test('a drill has another fsid than the living volume, and changes no target', { skip }, async (t) => {
  passes(t, String.raw`
    history
    fingerprint /backup >targets; cp -a /backup before
    scoutfs recover --drill $DUMP $KIT >out 2>&1 &
    until grep -q 'Roll forward' out; do kill -0 $!; sleep 0.01; done
    # The drill's mount has another fsid than the live one.
    [ $(sort -u /run/scoutfs/.mounts/*/fsid | wc -l) = 2 ]
    wait $! || { cat out; false; }
    says 'Route.*Load the dump.*Roll forward'; says 'Rolled forward'; says 'A recovery would work'
    fingerprint /backup | diff targets -; diff -r before /backup

    # A roll-forward does not meet a conflict that the dump has.
    file=$DIR/project/kept; block=$(scoutfs get-fiemap --physical $file | head -n 1)
    printf DECAY | dd of=/dev/data bs=4096 seek=$block conv=notrunc,fsync
    dd if=$file iflag=nocache count=0; exits 1 scoutfs archive verify --online $file
    archive; dump
    recover 4 --drill $KIT; says '^loss: project/kept: .* may be corrupt'; omits 'owns its'`);
});

t.test('files whose rule makes no copies are one note, and hide no loss', { skip }, async (t) => {
  passes(t, String.raw`
    echo 'targets: {near: {folder: /backup/near}}
rules: [{match: "a/**", copies: []}, {copies: [near]}]' >policy
    TARGETS="--policy policy"; create
    mkdir $DIR/a; for i in $(seq 20); do echo $i >$DIR/a/$i; done; ln $DIR/a/1 $DIR/a/link
    archive; dump; echo more | tee -a $DIR/a/2 >$DIR/a/new; archive
    has_note() { [ $(grep -c "data of $1 files whose rule makes no copies" $2) = 1 ]; }

    recover 0 --drill $DUMP $KIT; has_note 21 out; omits 'a/[0-9]'
    echo uncatalogued >$DIR/a/last; scoutfs umount $DIR
    cp -a /backup saved; cp --sparse=always /scratch/{meta,data} .
    undo() {
      scoutfs umount $DIR; rm $CONFIG/recovery-*.txt /var/lib/scoutfs/dumps/*.dump
      rm -r /backup/near; cp -a saved/near /backup; blank newmeta newdata
      for d in meta data; do cp --sparse=always $d /scratch/$d; done
    }
    is_lossless() {
      recover 3 $KIT "${'$'}{@:2}" $DIR; has_note $1 out; has_note $1 $CONFIG/recovery-*.txt; undo
    }
    is_lossless 21 $NEW $DUMP
    is_lossless 21 $NEW --no-dump
    is_lossless 22 --meta /dev/meta --data /dev/newdata

    # Nothing shows whether these files have their own data.
    recover 4 $KIT --meta /dev/newmeta --data /dev/data $DIR; says 'go to the quarantine'
    reports '^loss: a/3: its blocks may have been reused'; omits 'gives up the data of 21'
    [ ! -e $DIR/a/3 ]; kept=$DIR/.scoutfs-archive/quarantine/unverified/a/3
    [ "$(stat -c %a $kept) $(cat $kept)" = '600 3' ]
    mv $kept $DIR/a; scoutfs archive resolve --keep disk $DIR/a/3
    [ $(stat -c %a $DIR/a/3) = 644 ]; undo

    # A file that has a copy of an earlier version is a loss, and is not counted.
    scoutfs mount -o metadev_path=/dev/meta,quorum_slot_nr=0 /dev/data $DIR
    echo old >$DIR/moved; archive; mv $DIR/moved $DIR/a; echo new >>$DIR/a/moved; archive
    scoutfs umount $DIR
    recover 4 $KIT --meta /dev/meta --data /dev/newdata $DIR
    reports '^loss: a/moved: older version'; has_note 22 $CONFIG/recovery-*.txt; undo

    # The gateway's flag keeps this file without a copy, although its rule makes one.
    scoutfs mount -o metadev_path=/dev/meta,quorum_slot_nr=0 /dev/data $DIR
    name=$DIR/$(printf 'scoutfs archive ls \351'); : >"$name"
    setfattr -n scoutfs.hide.sam_flags -v 4 "$name"; echo data >"$name"
    scoutfs archive run --once -p $DIR; dump
    recover 4 --drill $KIT; says '^loss: scoutfs archive ls .xe9: '; omits 'a/[0-9]| -p '
    scoutfs umount $DIR
    recover 0 -n $KIT $NEW $DIR; says 'of 1 file without a copy'; says ' scoutfs archive ls .xe9$'

    # The rules of a replaced kit exempt no file, even if it has no revision that shows its age.
    scoutfs mount -o metadev_path=/dev/meta,quorum_slot_nr=0 /dev/data $DIR
    scoutfs archive policy -p $DIR | sed 's/copies: \[\]/copies: [near], after: 1d/' >later
    scoutfs archive policy --confirm -p $DIR later; scoutfs archive run --once -p $DIR
    scoutfs umount $DIR; sed '/^revision:/d; s/^sha256:.*/sha256: edited/' $KIT >unrevised
    recover 0 -n unrevised $NEW $DIR; says 'files without a copy'; omits 'makes no copies'
    recover 0 -n $KIT --meta /dev/meta --data /dev/newdata $DIR; omits 'makes no copies'`);
});

t.test('the note omits a loss whose rule in the dump made no copies', { skip }, async (t) => {
  passes(t, String.raw`
    echo 'targets: {near: {folder: /backup/near}}
rules: [{match: "*.out", larger: 1K, copies: []}, {copies: [near], after: 1d}]' >policy
    TARGETS="--policy policy"; create
    seq 1000 | tee $DIR/large.out >$DIR/shrunk.out; scoutfs archive run --once -p $DIR; dump
    seq 10 >$DIR/shrunk.out; scoutfs archive run --once -p $DIR
    recover 4 --drill $DUMP $KIT; says '^loss: shrunk.out: '; says 'gives up the data of 1 file '`);
});

t.test('the data device is lost, with a file that had no copy', { skip }, async (t) => {
  passes(t, String.raw`
    create; manifest >/scratch/manifest
    FILE=$DIR/project/rewritten KEY=$DIR/private/key
    echo uncopied >$DIR/uncopied; echo more | tee -a $FILE >>$KEY; ln $KEY $DIR/keylink
    chmod 600 $FILE; chown 5 $FILE; ln $FILE $DIR/filelink
    setfacl -m u:6:rw $FILE; getfacl -np $FILE >/scratch/acl
    rm $DIR/project/deleted; echo other >$DIR/project/deleted; chown 7 $DIR/project/deleted
    unshare --mount sleep 900 & container=$!
    until [ $(cat /proc/$container/comm) = sleep ]; do sleep 0.1; done
    umount $DIR
    recover 1 $KIT $DIR; says "still mounted in the mount namespace of sleep"
    kill $container; while [ -n "$(ls /run/scoutfs/.mounts)" ]; do sleep 0.1; done
    blank data

    recover 4 $KIT $DIR; says 'What will be lost'
    reports '^loss: /uncopied'
    [ "$(stat -c '%a %u %h' $FILE)" = '660 5 2' ]
    getfacl -np $FILE | diff /scratch/acl -; setfacl -b $FILE
    # The older contents were never outside the private directory.
    [ "$(stat -c '%a %u' $KEY)" = '600 0' ]
    # The manifest has the owner of the earlier project/deleted.
    rm $DIR/{filelink,keylink}; chmod 644 $FILE $KEY; chown 0 $FILE
    same_files
    works /dev/meta /dev/data`);
});

t.test('a read-only target, and a volume that upstream can mount', { skip }, async (t) => {
  passes(t, String.raw`
    scoutfs mkfs --format-version 1 -Q 0,127.0.0.1,12345 /dev/meta /dev/data
    create; manifest >/scratch/manifest; lose_host
    mount -o bind,ro /backup/near /backup/near

    recover 4 --no-dump $KIT $NEW $DIR; says 'Format version 1, without the sync log'
    reports '^loss: nothing is being archived'
    [ "$(cat /run/scoutfs/f.*/{format_version,sync_log} | xargs)" = '1 0' ]
    same_files
    exits 1 scoutfs archive release $DIR/link

    umount /backup/near; scoutfs archive run --once -p $DIR
    works /dev/newmeta /dev/newdata`);
});

t.test('a kit from before a key was withdrawn', { skip }, async (t) => {
  passes(t, String.raw`
    TARGETS="$TARGETS --encrypt"; create; dump; cp /scratch/latest.dump old.dump; cp $KIT old.kit
    # The offline key is the last recipient.
    scoutfs archive policy -p $DIR >policy; leaver=$(grep -o 'age1[a-z0-9]*' policy | tail -n 1)
    sed -i "s/$leaver/${KEYS[1].recipient}/" policy; scoutfs archive policy -p $DIR policy
    scoutfs archive kit -p $DIR $KIT; late_files; archive; dump; lose_host
    before=$(fingerprint /backup)

    exits 1 scoutfs setup --from-kit old.kit $NEW $DIR; says 'outdated policy.*recover --old-policy'
    recover 0 --dry-run --no-dump old.kit $NEW $DIR; says 'To decide: .*--old-policy'
    recover 1 --yes --no-dump old.kit $NEW $DIR; says 'outdated policy.*--old-policy'
    recover 1 --yes --dump old.dump old.kit $NEW $DIR; says 'outdated policy.*--old-policy'
    [ "$(fingerprint /backup)" = "$before" ]
    uses_leaver() { scoutfs archive policy -p $DIR | grep -c $leaver || :; }
    recover 3 --dump old.dump $KIT $NEW $DIR; [ $(uses_leaver) = 0 ]

    # The surviving volume has the newest policy.
    lose_host; recover 3 old.kit $NEW $DIR; [ $(uses_leaver) = 0 ]
    lose_host; blank meta data
    recover 3 --old-policy --no-dump old.kit $OLD $DIR; [ $(uses_leaver) = 1 ]`);
});

t.test('a bucket that denies writes, before any agent has run', { skip }, async (t) => {
  passes(t, String.raw`${WITH_MOCK_BUCKET}
    exits 3 scoutfs setup $OLD $TARGETS $DIR
    early_files; scoutfs archive copy $DIR; manifest >/scratch/manifest; lose_host
    touch /scratch/deny-writes

    recover 0 -n --no-dump $KIT $NEW $DIR; says 'without the sync log'; says 'does not record'
    recover 4 $KIT $NEW $DIR; says 'Load the dump'; says 'nothing is being archived'
    [ $(grep -c '^loss' $CONFIG/recovery-*.txt) = 1 ]
    [ $(cat /run/scoutfs/f.*/sync_log) = 1 ]
    same_files

    rm /scratch/deny-writes; scoutfs archive run --once -p $DIR
    works /dev/newmeta /dev/newdata
    blank meta data; recover 0 -n --no-dump $KIT $OLD $DIR; says 'with the sync log'`);
});

t.test('an earlier time, with a bucket that denies the final dump', { skip }, async (t) => {
  passes(t, String.raw`${WITH_MOCK_BUCKET}
    create; time=@$(date +%s.%3N)
    echo encrypted >$DIR/link; archive; lose_host
    printf d/ >/scratch/deny-writes

    recover 4 --at $time $KIT $NEW $DIR; says 'is recovered'
    reports '^loss: the new metadata dump is not on all targets'
    [ $(grep -c '^loss' $CONFIG/recovery-*.txt) = 1 ]

    # No agent has run since.
    lose_host; blank meta data
    recover 1 $KIT $OLD $DIR; says '--catch-up.*--keep-state'`);
});
