/**
 * The mount options in a recovery kit, as docs/reference/recovery-kit.md promises them.
 */
import t from 'tap';
import { passes, skipWithoutRecoverHost } from '../lib/recover_host.js';

t.test('options reach the kit, and a new host', { skip: skipWithoutRecoverHost() }, async (t) => {
  passes(t, String.raw`
    status() { scoutfs archive status -p $DIR >out 2>&1 || :; }
    edit() { sed -e "$1" -e 's/^sha256: .*/sha256: edited/' $KIT >$2; chmod 600 $2; }
    create; status; omits outdated

    sed -i 's/,syncfs/,nosuid,nodev,metrics=10.1.2.3:9400/' /etc/fstab
    status; says 'kit is outdated.*mount options'
    scoutfs archive kit -p $DIR $KIT; status; omits outdated
    grep -x 'mount_options: capacity=1P,data_wait=hard,nodev,nosuid' $KIT
    scoutfs umount $DIR

    sed -i 's/,nodev//' /etc/fstab
    recover 0 -n $KIT $NEW $DIR; says 'is kept without these mount options of the kit: nodev$'
    rm -r $CONFIG; : >/etc/fstab

    edit /^mount_options/d old.kit
    recover 0 -n old.kit $NEW $DIR; says 'does not record the mount options'
    recover 0 -n -Q 0,10.0.0.1,7000 -Q 1,10.0.0.2,7000 $KIT $NEW $DIR; says 'from the kit: .*nosuid'

    edit 's/^mount_options: /&users,cluster_key=k,sync 0 0,/' bad.kit
    exits 3 scoutfs setup --from-kit bad.kit -o dev $NEW $DIR
    says 'Ignored in the kit.*: users,cluster_key=k,sync 0 0$'
    grep nosuid /etc/fstab; findmnt -no OPTIONS $DIR | grep nosuid
    cp /etc/fstab out; omits 'users|=k|sync|nodev'
    status; says 'kit is outdated.*mount options'`);
});
