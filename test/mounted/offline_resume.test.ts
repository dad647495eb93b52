/**
 * Writing a large volume offline takes hours, so the targets can change before `recover` continues.
 */
import t from 'tap';
import { passes, skipWithoutRecoverHost } from '../lib/recover_host.js';

const skip = skipWithoutRecoverHost();

t.test('an unwritten volume gets the parts that have appeared since', { skip }, async (t) => {
  passes(t, String.raw`
    create; cp -a /backup/near /scratch/early
    echo late >$DIR/late; archive; remember; lose_host
    mv /backup/near /scratch/late; cp -a /scratch/early /backup/near

    # The limit fails the first write of a btree block.
    (ulimit -f 128; recover 1 --yes --no-dump $KIT $NEW $DIR); [ -e $CONFIG/recovery.json ]
    # Neither device has a super block, so nothing takes them for a volume that needs a repair.
    for d in newmeta newdata; do cmp -n 4096 -i 65536:0 /dev/$d /dev/zero; done
    rm -r /backup/near; cp -a /scratch/late /backup/near

    recover 3 --yes --no-dump $KIT $NEW $DIR; same_files`);
});

t.test('a written file that has lost its last copy since is reported', { skip }, async (t) => {
  passes(t, String.raw`
    TARGETS="$TARGETS --target /backup/second"; create; ls /backup/near/c >early
    echo late >$DIR/late; ln $DIR/late $DIR/private/also; archive
    late=$(ls /backup/near/c | grep -vxFf early)

    # The other copy is readable, but has a gap in place of that file.
    ledger=$(find $DIR/.scoutfs-archive/containers -name $(cut -d. -f1 <<<$late))
    name=scoutfs.hide.arc.copy.near2:c/$late
    setfattr -n $name $ledger \
      -v "$(getfattr --only-values -n $name $ledger | sed 's/"gaps":\[\]/"gaps":[[0,4096]]/')"
    scoutfs archive copy $DIR/empty; lose_host

    : >out; scoutfs recover --yes --no-dump $KIT $NEW $DIR >out 2>&1 </dev/null &
    until grep -qE '^\[[0-9/]+\] Mount it' out; do kill -0 $!; sleep 0.01; done
    kill -9 $!; wait $! || :
    rm /backup/near/c/$late

    recover 4 --yes --no-dump $KIT $NEW $DIR
    for name in late private/also; do reports "^loss: $name: no good copy .* is missing"; done
    [ $(grep -c 'no good copy' $CONFIG/recovery-*.txt) = 2 ]`);
});
