/** `scoutfs archive policy` on a site that `setup` has made: outdated files, and its checks. */
import t from 'tap';
import { DISK, passes, skip, skipDisk } from './setup_script.js';

t.test('a later change is not undone, and plain text needs consent', { skip }, async (t) => {
  passes(t, String.raw`
    store() { scoutfs archive policy -p $DIR "$@" >out 2>&1 || { cat out; false; }; }
    setup 3 --encrypt $USUAL; OWN=$CONFIG/policy.yaml

    scoutfs archive policy -p $DIR | sed 's|^targets:|&\n  second: {folder: /backup/second}|' >new
    fails store new; says 'target second would get plain text.*--no-encrypt'; absent /backup/second
    fails store --dry-run new; says 'would get plain text'
    store --no-encrypt new; says '^less protection: target second .* without encryption'
    sed 's|/backup/second}|&\n  third: {folder: /backup/third}|' new | store - --no-encrypt --json
    says '"reduces_protection": ?true'
    # The plain targets that the site has prevent no other change.
    scoutfs archive policy -p $DIR | sed 's/^after: .*/after: 2m/' | store -

    sed -i 's/^after: .*/after: 1m/' $OWN
    fails store $OWN; says 'outdated.*target (second|third) .* is removed'; [ $(wc -l <out) = 1 ]

    # The file as release 0.5.0 has written it.
    sed -i '1c# After a change, store this file in the volume:' $OWN
    store $OWN; says 'warning: this file has no revision and reduces protection'
    says '^less protection: target second .* is removed'
    fails store new; says outdated`);
});

const BY_HAND = String.raw`
  archive() { scoutfs archive "$@" -p $DIR >out 2>&1 || { cat out; false; }; }
  start() {
    scoutfs mkfs -A -Q 0,127.0.0.1,12345 $1 $2
    scoutfs mount -o metadev_path=$1,quorum_slot_nr=0 $2 $DIR
  }
`;

t.test('init and policy refuse a new target on temporary storage', { skip }, async (t) => {
  passes(t, BY_HAND + String.raw`
    start /dev/meta /dev/data
    for dir in /var/tmp /run; do
      echo "targets: {near: {folder: $dir/near}}" >policy
      fails archive init policy; says 'near is temporary storage'; absent $dir/near
    done

    echo 'targets: {near: {folder: /backup/near}}' >policy; archive init policy
    echo 'targets: {near: {folder: /backup/near}, far: {folder: /tmp/far}}' >both
    fails archive policy --dry-run both; says 'far is temporary storage'
    fails archive policy both; says 'far is temporary storage'; absent /tmp/far

    # A stored target does not prevent other changes.
    mv /backup/near /tmp/near; ln -s /tmp/near /backup/near
    echo 'keep: 60d' >>policy; archive policy policy`);
});

t.test('init and policy refuse a sole target on the same disk', { skip: skipDisk }, async (t) => {
  passes(t, DISK + BY_HAND + String.raw`
    refuses() { fails archive "$@"; says 'near is on the same disk as .* --same-disk'; }
    truncate -s 9G /disk/meta; truncate -s 128M /disk/data; start /disk/meta /disk/data
    echo 'targets: {near: {folder: /disk/near}}' >near
    echo 'targets: {near: {folder: /disk/near}, far: {folder: /backup/far}}' >both
    (cat both; echo 'rules: [{match: a/, copies: [near]}, {copies: [near, far]}]') >some

    refuses init near; absent /disk/near
    archive init --same-disk near
    echo 'rules: [{match: b/, copies: [near], after: 1h}, {copies: [near]}]' >>near
    archive policy near

    archive policy both; refuses policy near; refuses policy --dry-run some
    archive policy --same-disk some
    echo 'keep: 60d' >>some; archive policy some; refuses policy near`);
});
