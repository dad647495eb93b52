/**
 * `scoutfs setup --target` and `scoutfs setup --s3-keys` on a site that is set up: no plain text
 * reaches a new target of an encrypted site, and keys that do not work replace none that do.
 */
import { fileURLToPath } from 'node:url';
import t from 'tap';
import { passes, skip } from './setup_script.js';

/** `keys ID PATTERN` writes the file ID, and grants the requests that match (keyed_s3.ts). */
const S3 = String.raw`
umask 077; mkdir grants; node ${fileURLToPath(new URL('keyed_s3.js', import.meta.url))} &
keys() { echo "$1:dummy-secret-$1" >$1; echo "$2" >grants/$1; }
soon() { for _ in {1..200}; do "$@" && return; sleep 0.2; done; echo "never: $*"; false; }
soon test -s port; URL=http://127.0.0.1:$(<port)/bucket
`;

t.test('a target is added to an encrypted site', { skip }, async (t) => {
  passes(t, String.raw`${S3}
    setup 3 $USUAL --encrypt
    echo confidential-text >$DIR/old; scoutfs archive copy $DIR/old; scoutfs archive release $DIR/old
    sed -i 's/^keep: .*/keep: 45d # as agreed/' $CONFIG/policy.yaml
    scoutfs archive policy -p $DIR $CONFIG/policy.yaml
    scoutfs archive policy -p $DIR --json >before

    keys READER '^(Get|Head|List)'; keys FAR .
    setup 1 --target $URL --s3-keys READER $DIR; says 'step 1: .*AccessDenied'
    setup 1 --target near=/backup/other $DIR; says 'target near of .* is /backup/near'
    setup 1 $USUAL --target /backup/other; says 'without --meta and --data'
    cp -a /backup/{near,alias}; setup 1 --target /backup/alias $DIR; says 'present or retired'
    setup 1 --target /backup/near/sub $DIR; says '/backup/near/sub overlaps target near'
    absent $CONFIG/far.keys /backup/other
    scoutfs archive policy -p $DIR --json | cmp - before

    setup 3 --target $URL --s3-keys FAR $DIR; omits 'dummy-secret|plain text|outdated'
    scoutfs archive policy -p $DIR --json >after; grep 'keep: 45d # as agreed' after
    grep -q dummy-secret-FAR $KIT; [ $(grep -c AGE-SECRET-KEY-1 $KIT) = 2 ]

    cp $KIT kit
    setup 3 --target $URL --s3-keys FAR $DIR; omits '^\[.*] (Test|Copy|Add|Update)'
    scoutfs umount $DIR
    setup 1 $USUAL --target $URL --s3-keys READER; says 'READER differs from .*far.keys'
    setup 3 $USUAL --encrypt
    scoutfs archive policy -p $DIR --json | cmp - after; cmp $KIT kit

    # Another host of a cluster has the policy, but not the keys.
    rm $CONFIG/far.keys
    scoutfs archive run -p $DIR &>agent.log &
    warned() { scoutfs doctor >out || :; grep 'target far refuses access' out; }; soon warned
    setup 3 --target far=$URL --s3-keys FAR $DIR

    soon grep -qE 'allowed FAR GetObject c/' requests
    mv /backup/{near,away}; [ "$(timeout 60 cat $DIR/old)" = confidential-text ]
    fails grep -a confidential-text uploads`);
});

t.test('a bucket gets plain text only on request', { skip }, async (t) => {
  passes(t, String.raw`${S3}
    keys FAR .; DEVICES="--meta /dev/meta --data /dev/data"
    refused() { setup 1 "$@" $DIR; says '--encrypt.*gets plain text.*--no-encrypt'; }
    refused $DEVICES --target $URL/a --s3-keys FAR
    echo "targets: {far: {s3: '$URL/a', keys: $PWD/FAR}}" >policy; refused $DEVICES --policy policy
    cmp -n 1M /dev/meta /dev/zero; absent $KIT; fails test -s uploads

    setup 3 $DEVICES --target $URL/a --s3-keys FAR --no-encrypt $DIR; omits 'plain text'
    # A site of release 0.7.0 repeats its command without that option.
    setup 3 $DEVICES --target $URL/a --s3-keys FAR $DIR
    scoutfs umount $DIR; setup 3 $DEVICES --target $URL/a --s3-keys FAR $DIR

    refused --target $URL/b --s3-keys FAR
    setup 3 --target $URL/b --s3-keys FAR --no-encrypt $DIR`);
});

t.test('a target that was removed by mistake is added again', { skip }, async (t) => {
  passes(t, String.raw`
    setup 3 $USUAL --target second=/backup/second --encrypt
    seq 9999 >$DIR/old; scoutfs archive copy $DIR/old; scoutfs archive release $DIR/old
    scoutfs archive policy -p $DIR | sed '/^  second:/,/identity:/d' >without
    scoutfs archive policy -p $DIR without

    setup 1 --target /backup/second $DIR; says 'former name: .*--target second=/backup/second'
    setup 1 --target second=/backup/empty $DIR; says 'name of a retired target'
    setup 3 --target second=/backup/second $DIR

    mv /backup/{near,away}; scoutfs archive stage $DIR/old; seq 9999 | cmp - $DIR/old`);
});

t.test('a target that returns keeps its form, and its lost copies do not count', { skip },
  async (t) => {
    passes(t, String.raw`
      setup 3 $USUAL --target second=/backup/second
      seq 9999 >$DIR/old; scoutfs archive copy $DIR/old
      scoutfs archive policy -p $DIR | sed '/^  second:/,/folder:/d' >without
      scoutfs archive policy -p $DIR without; rm /backup/second/c/*.tar; cp $KIT kit

      setup 1 --target second=/backup/second --encrypt $DIR
      absent $CONFIG/archive.age; cmp $KIT kit; says 'created plain, so it cannot be added encrypted'

      setup 3 --target second=/backup/second $DIR
      fails scoutfs archive release $DIR/old 2>out; says 'its copy on second is missing'`);
  });

t.test('the keys of one of two buckets are rotated', { skip }, async (t) => {
  passes(t, String.raw`${S3}
    keys OLD ' a/'; keys OTHER ' b/'
    # A key for one prefix cannot read the bucket's lifecycle rules.
    FIRST="--meta /dev/meta --data /dev/data --target $URL/a --s3-keys OLD --no-encrypt $DIR"
    setup 1 $FIRST; says 'cannot read .* lifecycle rules.*--no-lifecycle-rules'; fails test -s uploads
    setup 3 $FIRST --no-lifecycle-rules
    setup 1 --target $URL/b --s3-keys OTHER --encrypt $DIR; says 'lifecycle rules'
    setup 3 --target $URL/b --s3-keys OTHER --encrypt --no-lifecycle-rules $DIR
    [ $(grep -c AGE-SECRET-KEY-1 $KIT) = 2 ]
    scoutfs archive run -p $DIR &>agent.log &
    sha256sum $CONFIG/*.keys $KIT >sums

    keys BAD .; rm grants/BAD
    setup 1 --s3-keys BAD $DIR; says 'not changed.*InvalidAccessKeyId.*/BAD'; omits dummy-secret
    keys BAD '^(Get|Head|List)\w* a/'; setup 1 --s3-keys BAD $DIR; says 'not changed.*PUT'
    keys BAD '^(?!Delete)\w* a/'; setup 1 --s3-keys BAD $DIR; says 'may not delete objects'
    sha256sum --check sums

    keys NEW ' a/'
    setup 3 --s3-keys NEW $DIR; says 'far2 keeps its own keys'; says 'new keys for far[.] Revoke'
    omits Format
    omits dummy-secret; grep -q dummy-secret-NEW $KIT; grep far2.keys sums | sha256sum --check

    rm grants/OLD; : >requests
    echo text >$DIR/f; scoutfs archive copy $DIR/f; scoutfs archive release $DIR/f
    [ "$(timeout 60 cat $DIR/f)" = text ]; grep 'NEW GetObject a/c/' requests
    # A bucket that is in use needs no readable lifecycle rules.
    fails grep -P 'denied \w+ (?!GetBucketLifecycle)' requests

    # A run that was killed before it updated the kit.
    keys LAST ' a/'; cp LAST $CONFIG/s3.keys
    setup 3 --s3-keys LAST $DIR; grep -q dummy-secret-LAST $KIT

    # A drill names the keys file of the original, and does not test writing.
    mkdir /mnt/trial; keys READER '^(Get|Head|List)'
    setup 3 --from-kit $KIT --drill --meta /dev/newmeta --data /dev/newdata /mnt/trial
    setup 1 --s3-keys READER /mnt/trial; says 'another volume of this host uses .*s3.keys'
    cmp LAST $CONFIG/s3.keys
    setup 0 -n --s3-keys NEW $DIR; says 'warning: another volume .* not tested'

    # Shared keys would be revoked for both targets.
    cp LAST $CONFIG/far2.keys; setup 1 --s3-keys NEW $DIR; says 'far, far2 share them'
    cmp LAST $CONFIG/s3.keys`);
});
