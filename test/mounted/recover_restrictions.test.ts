/**
 * Only the private mount of `scoutfs recover` ignores retention and quotas, and no user reaches it.
 * On an ordinary mount, `adopt --roll-forward` gives advice that works (docs/recover.md).
 */
import t from 'tap';
import { passes, skipWithoutRecoverHost } from '../lib/recover_host.js';

const skip = skipWithoutRecoverHost();

/** The dump has immutable files and a full project, and the catalogue has their later changes. */
const HISTORY = String.raw`
  echo 'targets: {near: {folder: /backup/near}}' >policy; echo 'quotas: on' >>policy
  exits 3 scoutfs setup $OLD --policy policy $DIR >/dev/null
  PROTECTED="grown deleted renamed chowned cleared linked unlinked"
  mkdir $DIR/film; scoutfs set-attr-x -p 42 $DIR/film; echo old >$DIR/film/reel
  (cd $DIR; for f in $PROTECTED; do echo $f >$f; done; ln unlinked second; chattr +i $PROTECTED)
  scoutfs quota set -p $DIR --project 42 --files 2; archive; dump

  (cd $DIR; chattr -i $PROTECTED
    echo more >>grown; rm deleted second; mv renamed moved; chown 1234 chowned; ln linked third
    echo more >>film/reel; chattr +i grown moved chowned linked unlinked)
  archive
  flags() { (cd $DIR; lsattr -d *); }
  remember; flags >flags; lose_host
  same_state() { same_files; flags | diff flags -; }
  is_restricted() { exits 1 rm -f $DIR/grown; exits 1 touch $DIR/film/new; says 'quota'; }`;

t.test('only the private mount of recover is unrestricted', { skip }, async (t) => {
  passes(t, String.raw`${HISTORY}
    PRIVATE=/run/scoutfs/.recover/mnt-archive/mnt OPTIONS=metadev_path=/dev/newmeta
    interrupt() {
      : >out; scoutfs recover $DUMP $KIT $NEW $DIR >out 2>&1 </dev/null &
      until grep -q '] Roll' out; do kill -0 $! || { cat out; return 1; }; sleep 0.005; done
      kill -9 $!; wait $! || :
    }
    interrupt
    exits 2 setpriv --reuid 1234 --regid 1234 --clear-groups ls $PRIVATE; says denied

    # An open file keeps the daemon of a detached mount, and a new mount would reattach it.
    slot=$(cat /run/scoutfs/.mounts/*/quorum_slot_nr)
    exec 9<$PRIVATE; umount -il $PRIVATE
    exits 1 scoutfs mount -o $OPTIONS,quorum_slot_nr=$slot /dev/newdata $DIR; says 'private mount'
    exec 9<&-

    # An earlier release leaves an ordinary mount there.
    scoutfs mount -o $OPTIONS,quorum_slot_nr=$slot /dev/newdata $PRIVATE
    exits 1 rm -f $PRIVATE/grown
    recover 3 $KIT $NEW $DIR
    same_state; is_restricted

    for option in unrestricted isUnrestricted=1; do
      exits 1 scoutfs mount -o remount,$option /dev/newdata $DIR
      exits 1 scoutfs mount -f -o $OPTIONS,$option /dev/newdata $DIR
    done
    exits 1 grep -ri unrestricted /etc/fstab; exits 1 grep -i unrestricted <(find /run/scoutfs)
    scoutfs restart $DIR; is_restricted`);
});

t.test('an ordinary mount names each refusal, and its advice works', { skip }, async (t) => {
  passes(t, String.raw`${HISTORY}
    scoutfs load-metadata --offline /scratch/latest.dump /dev/newmeta /dev/newdata
    scoutfs mount -o metadev_path=/dev/newmeta,quorum_slot_nr=0 /dev/newdata $DIR

    exits 1 scoutfs archive adopt --roll-forward -p $DIR $KIT
    says 'film/reel: .*quota; raise'; says 'run the command again'
    exits 1 scoutfs archive takeover -p $DIR; says 'run the command again'
    exits 1 scoutfs archive adopt --roll-forward --json -p $DIR $KIT; says '"rolled_forward"'
    exits 1 scoutfs archive adopt -p $DIR $KIT; says unfinished
    sed -n 's/^\(.*: \)\?\([^ ]*\): it is immutable.*/\2/p' out | (cd $DIR; xargs chattr -i)
    scoutfs quota set -p $DIR --project 42 --files 100

    exits 0 scoutfs archive adopt --roll-forward -p $DIR $KIT
    scoutfs archive takeover -p $DIR
    same_state`);
});
