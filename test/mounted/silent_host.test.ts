/**
 * A host with another machine ID finds the silent mount of a crashed one, with the real commands.
 * cluster/silent_host.slow.test.ts has the paused hosts. Source: docs/reference/fencing.md.
 */
import t from 'tap';
import { skipUnlessNightly } from '../lib/mounted.js';
import { passes, skipWithoutRecoverHost } from '../lib/recover_host.js';

const skip = skipWithoutRecoverHost();

const PRELUDE = String.raw`
become() { rm -f /etc/machine-id; printf '%032d\n' $1 >/etc/machine-id; }
# Leaves no record of the mount, as after a power loss.
crash() {
  local pid; read -r pid _ < <(cat /run/scoutfs/.mounts/*/pid)
  kill -9 $pid; while ls /proc/$pid/fd/* >/dev/null 2>&1; do sleep 0.1; done
  umount -il $DIR /run/scoutfs/f.*; rm -r /run/scoutfs/{.mounts,f.*}
}
CONFIRM='scoutfs fenced --confirm-off /scratch/meta'
become 1
`;

t.test('another host mounts only after a confirmation', { skip }, async (t) => {
  passes(t, PRELUDE + String.raw`
    MOUNT="scoutfs mount -o metadev_path=/dev/meta,quorum_slot_nr=0 /dev/data $DIR"
    mounted; echo synced >$DIR/file; sync $DIR/file; crash
    exits 0 $CONFIRM; says 'nothing was changed'

    become 2
    exits 1 $MOUNT; says "may only be paused.* run $CONFIRM, and"
    exits 1 $CONFIRM; says 'add --yes'
    exits 1 scoutfs fenced --confirm-off /dev/data --yes; says 'is a data device'
    exits 0 $CONFIRM --yes

    $MOUNT; grep synced $DIR/file
    scoutfs umount $DIR; scoutfs check -q /dev/meta /dev/data`);
});

const nightly = { skip: skip || skipUnlessNightly() };

t.test('recover keeps the devices of a crashed host after a confirmation', nightly, async (t) => {
  passes(t, PRELUDE + String.raw`
    create; remember; crash; rm -r $CONFIG; : >/etc/fstab; become 2
    recover 1 $KIT $OLD $DIR; says "$CONFIRM"
    $CONFIRM --yes
    recover 3 $KIT $OLD $DIR; same_files`);
});

t.test('recover loads the dump of a crashed host without a confirmation', nightly, async (t) => {
  passes(t, PRELUDE + String.raw`
    create; remember; sync $DIR; crash
    scoutfs dump-metadata -q --crashed /dev/meta /scratch/latest.dump
    rm -r $CONFIG; : >/etc/fstab; become 2
    recover 3 $DUMP $KIT $NEW $DIR; same_files`);
});
