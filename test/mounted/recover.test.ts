/**
 * `scoutfs recover` as docs/recover.md describes it: the two cheapest situations. The nightly
 * recover_situations and recover_questions have the rest.
 */
import t from 'tap';
import { passes, skipWithoutRecoverHost } from '../lib/recover_host.js';

const skip = skipWithoutRecoverHost();

t.test('a drill, and then the loss of both devices and the host', { skip }, async (t) => {
  passes(t, String.raw`
    history
    fingerprint /backup >targets
    recover 0 --drill $KIT; says 'A recovery would work'
    fingerprint /backup | diff targets -

    lose_host
    recover 0 -n $KIT $NEW $DIR; says 'Load the dump'; says 'What will be lost'
    fingerprint /backup | diff targets -
    [ ! -e $CONFIG ]; [ $(stat -c %b /scratch/newmeta) = 0 ]

    recover 3 $KIT $NEW $DIR
    same_files
    works /dev/newmeta /dev/newdata`);
});

t.test('the data device is lost, with a file that had no copy', { skip }, async (t) => {
  passes(t, String.raw`
    create; manifest >/scratch/manifest
    echo uncopied >$DIR/uncopied; echo more >>$DIR/private/key
    chmod 600 $DIR/private/key; chown 5 $DIR/private/key; ln $DIR/private/key $DIR/keylink
    rm $DIR/project/deleted; echo other >$DIR/project/deleted; chown 7 $DIR/project/deleted
    unshare --mount sleep 900 & container=$!
    until [ $(cat /proc/$container/comm) = sleep ]; do sleep 0.1; done
    umount $DIR
    recover 1 $KIT $DIR; says "still mounted in the mount namespace of sleep"
    kill $container; while [ -n "$(ls /run/scoutfs/.mounts)" ]; do sleep 0.1; done
    blank data

    recover 4 $KIT $DIR; says 'What will be lost'
    reports '^loss: /uncopied'
    [ "$(stat -c '%a %u %h' $DIR/private/key)" = '600 5 2' ]
    # The manifest has the owner of the earlier project/deleted.
    rm $DIR/keylink; chmod 644 $DIR/private/key; chown 0 $DIR/private/key
    same_files
    works /dev/meta /dev/data`);
});
