/**
 * The route that `recover` and its drill take by default when both devices are lost.
 * `cli/recover_source` has every reason for a dump.
 */
import t from 'tap';
import { skipUnlessNightly } from '../lib/mounted.js';
import { scoutfsWith } from '../lib/patched_program.js';
import { passes, skipWithoutRecoverHost } from '../lib/recover_host.js';

const skip = skipWithoutRecoverHost();

const HELPERS = String.raw`
# A dump's name has its time.
age_dumps() {
  for file in $(find /backup/near/d -type f ! -name '*-20200101T*'); do
    mv $file $(sed -E 's/-[0-9]{8}T/-20200101T/' <<<$file)
  done
}
inode_numbers() { find $DIR -name .scoutfs-archive -prune -o -printf '%i %P\n' | sort; }
# The new file gets a copy, but the command dies before it can report that.
begin_base() { echo new >$DIR/new; exits 137 ${scoutfsWith('begin_base')} archive copy $DIR/new; }
`;

t.test('the catalogue is preferred only to an older dump', { skip }, async (t) => {
  passes(t, String.raw`${HELPERS}
    history; inode_numbers >numbers; dump; lose_host
    recover 0 -n $KIT $NEW $DIR; says 'Route: from the dump, because it may have changes'

    age_dumps
    recover 0 -n --dump /scratch/latest.dump $KIT $NEW $DIR; says 'Load the dump'
    recover 0 --drill $KIT; says 'Route: from the catalogue, offline'; omits 'Rolled forward'

    : >out; ${scoutfsWith('slow_plan')} recover --drill $KIT >out 2>&1 &
    until grep -q dividing out; do kill -0 $!; sleep 0.05; done
    kill -TERM $!; status=0; wait $! || status=$?; cat out; [ $status = 143 ]

    # Only a dump has the slots of a cluster.
    scoutfs change-quorum-config -F -Q 0,10.0.0.1,7000 -Q 1,10.0.0.2,7000 /dev/meta
    fsid=$(ls /backup/near/d | head -n 1 | cut -d- -f1); mkdir /var/lib/scoutfs/dumps
    scoutfs dump-metadata -q /dev/meta /var/lib/scoutfs/dumps/$fsid-20210101T000000Z.dump
    recover 0 -n $KIT $NEW $DIR; says 'Route: from the catalogue, offline'
    says 'Quorum slots: 0,10.0.0.1,7000 1,10.0.0.2,7000'
    rm /var/lib/scoutfs/dumps/*

    recover 3 $KIT $NEW $DIR; says 'Estimated duration'; says 'cursors become invalid'
    reports '^note: Route: from the catalogue, offline, because .* older dump'
    inode_numbers | diff numbers -

    # A second disaster, in the middle of the new base.
    begin_base; lose_host; blank newmeta newdata
    recover 3 --no-dump $KIT $NEW $DIR; says 'Route: from the catalogue, offline'
    inode_numbers | diff numbers -
    same_files; works /dev/newmeta /dev/newdata`);
});

t.test('a dump from the middle of the new base has the files that were copied meanwhile',
  { skip: skipUnlessNightly() || skip }, async (t) => {
    passes(t, String.raw`${HELPERS}
      create; lose_host; recover 3 --no-dump $KIT $NEW $DIR
      begin_base; scoutfs archive ls $DIR/new | grep -w copied
      scoutfs dump-metadata -q --online --upload /dev/newmeta /scratch/latest.dump
      lose_host; blank newmeta newdata

      recover 3 $KIT $NEW $DIR; says 'Route: from the dump, because it may have changes'
      start_agent; [ $(timeout 60 cat $DIR/new) = new ]; stop_agent
      works /dev/newmeta /dev/newdata`);
  });

t.test("a dump from before the first catalogue part gets the root's attributes", { skip }, async (t) => {
  passes(t, String.raw`
    exits 3 scoutfs setup $OLD $TARGETS $DIR; dump
    chown 7:8 $DIR; chmod 750 $DIR; setfattr -n user.colour -v blue $DIR
    early_files; archive; lose_host

    recover 3 $DUMP $KIT $NEW $DIR
    [ "$(stat -c '%a %u:%g' $DIR)" = '750 7:8' ]
    [ $(getfattr --only-values -n user.colour $DIR) = blue ]`);
});

t.test('only the offline route needs the scratch space of its plan', { skip }, async (t) => {
  passes(t, String.raw`${HELPERS}
    # These lines take about 635 KiB in the plan, and 540 KiB while a snapshot is sorted.
    create; touch $DIR/pad{1..20}
    setfattr -n user.pad -v $(printf 'p%.0s' $(seq 20000)) $DIR/pad*; archive
    rm $DIR/pad*; archive; dump; lose_host; age_dumps
    mkdir /small; mount -t tmpfs -o size=600K none /small; export TMPDIR=/small
    need='needs about [0-9.]+ KiB of temporary files, but /small has 600.* free'

    recover 1 -n --no-dump $KIT $NEW $DIR; says "$need"
    recover 0 -n $KIT $NEW $DIR; says "Route: from the dump, because .*$need"
    recover 0 -n $DUMP $KIT $NEW $DIR; says 'because --dump names it'
    recover 0 -n $KIT --meta /dev/newmeta --data /dev/data $DIR; says 'metadata device is lost'
    recover 0 -n $KIT --meta /dev/meta --data /dev/newdata $DIR; says 'data device is lost'

    rm /backup/near/d/*
    recover 1 -n $KIT $NEW $DIR; says "$need"`);
});
