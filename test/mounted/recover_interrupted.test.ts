/**
 * What happens between an interrupted `scoutfs recover` and the next one must not hide a loss, or
 * answer a question (docs/recover.md).
 */
import t from 'tap';
import { skipUnlessNightly } from '../lib/mounted.js';
import { passes, skipWithoutRecoverHost } from '../lib/recover_host.js';

const skip = skipUnlessNightly() || skipWithoutRecoverHost();

const KILL_AT = String.raw`
  kill_at() {
    local step=$1; shift
    : >out; scoutfs recover "$@" >out 2>&1 </dev/null &
    until grep -qE "$step" out; do kill -0 $! || { cat out; return 1; }; sleep 0.005; done
    kill -9 $!; wait $! || :
  }`;

t.test('the journal is lost after a repair', { skip }, async (t) => {
  passes(t, String.raw`${KILL_AT}
    create; add_victim; archive; remember; scoutfs umount $DIR; erase_victim
    kill_at '^\[[0-9/]+\] Mount it' $KIT $DIR; rm $CONFIG/recovery.json

    recover 1 $KIT $DIR; says 'temporary quorum slot.*-Q'
    recover 4 -Q 0,127.0.0.1,12345 $KIT $DIR
    same_files
    works /dev/meta /dev/data`);
});

t.test('another host continues after the loss of the data device', { skip }, async (t) => {
  passes(t, String.raw`${KILL_AT}
    create; echo old >$DIR/edited; archive; echo more >>$DIR/edited; echo new >$DIR/uncopied
    scoutfs umount $DIR; blank data
    kill_at '^\[[0-9/]+\] Mount it' $KIT $DIR; rm -r $CONFIG; : >/etc/fstab

    recover 4 -Q 0,127.0.0.1,12345 $KIT $OLD $DIR; reports '^loss: /uncopied'
    [ $(cat $DIR/edited) = old ]
    [ $(tail -c 4096 /dev/data | tr -d '\0' | wc -c) = 0 ]`);
});

t.test('the snapshot of a running host is reserved like any other volume', { skip }, async (t) => {
  passes(t, String.raw`${KILL_AT}
    create; sync $DIR; cp --sparse=always /scratch/{meta,data} .
    late_files; archive; remember; scoutfs umount $DIR; cp --sparse=always meta data /scratch

    kill_at '^\[[0-9/]+\] Verify' --catch-up $KIT $DIR
    scoutfs umount /run/scoutfs/.recover/*/mnt
    exits 1 scoutfs setup $DIR; says 'is unfinished.*scoutfs recover'
    exits 32 mount $DIR; says slot

    # The answer belongs to the first rollback.
    cp --sparse=always meta data /scratch
    recover 1 $KIT $DIR; says '--catch-up.*--keep-state'
    recover_with_kills 3 --catch-up $KIT $DIR
    same_files`);
});

t.test('a kill after the roll-forward hides no loss', { skip }, async (t) => {
  passes(t, String.raw`
    create; dump; echo uncopied >$DIR/uncopied; scoutfs archive run --once -p $DIR; lose_host
    parts() { ls /backup/near/n | grep -c '^0'; }
    before=$(parts)
    scoutfs recover $DUMP $KIT $NEW $DIR >out 2>&1 </dev/null &
    until [ $(parts) -gt $before ]; do kill -0 $!; done
    kill -9 $!; wait $! || :

    recover 4 $KIT $NEW $DIR; reports '^loss: uncopied'`);
});

t.test('the last step is continued, but only on its own devices', { skip }, async (t) => {
  passes(t, String.raw`${KILL_AT}
    create; echo uncopied >$DIR/uncopied; lose_host; blank data

    kill_at '^ +Create the cluster' $KIT $OLD $DIR
    kill_at '^ +Dump the metadata' $KIT $OLD $DIR; says 'was interrupted'
    cp /etc/fstab fstab
    recover 1 $KIT $NEW $DIR; says 'is mounted on'; cmp fstab /etc/fstab
    recover 4 $KIT $OLD $DIR; says 'was interrupted'`);
});

t.test('--keep-state does not switch the comparison off', { skip }, async (t) => {
  passes(t, String.raw`
    history; scoutfs umount $DIR; blank meta
    recover 3 --keep-state $KIT $DIR; says 'ignores --keep-state'; reports '^note: Compared'
    same_files`);
});
