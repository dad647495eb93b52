/**
 * `recover` writes the plain inodes offline, and the result is that of a rebuild on the mount: in
 * every field of every inode, in the totals and ledgers, and in the report.
 *
 * `offline/catalogue.ts` generates the catalogues, and `offline/judge.ts` compares the volumes.
 * `offline/mutants.ts` alters each field, which the judge must notice.
 */
import t from 'tap';
import { skipUnlessNightly } from '../lib/mounted.js';
import { WITH_BUCKET, WITH_TAPE, passes, skipWithoutRecoverHost } from '../lib/recover_host.js';
import { seedRange } from '../lib/seeds.js';

const skip = skipWithoutRecoverHost();

const STEPS = String.raw`
tool() { node ${new URL('./offline/main.js', import.meta.url).pathname} "$@"; }

format() { scoutfs mkfs -A -V $FORMAT -Q 0,127.0.0.1,17000 "$@"; }

# Arguments: the seed, and the format version.
disaster() {
  FORMAT=$2; format /dev/meta /dev/data
  exits 3 scoutfs setup $OLD $TARGETS $DIR | tail -n 1
  echo data >$DIR/real; archive; lose_host
  tool generate /backup/near $1 /scratch/facts $FORMAT
  cp -a /backup/near /scratch/near
}

# Keeps the metadata and the report under a name, and undoes the recovery.
keep() {
  cp $CONFIG/recovery-*.txt /scratch/$1.txt
  scoutfs umount $DIR; scoutfs check -q /dev/newmeta /dev/newdata
  tool save /dev/newmeta /scratch/$1.items
  rm -r $CONFIG /backup/near; : >/etc/fstab; cp -a /scratch/near /backup/near; blank newmeta newdata
}

# An empty volume is filled on its mount.
mounted_route() {
  format /dev/newmeta /dev/newdata
  recover 4 --yes --force $KIT $NEW $DIR; keep mounted
}
offline_route() { recover 4 --yes --no-dump $KIT $NEW $DIR; keep offline; }
`;

for (const seed of seedRange(1)) {
  t.test(`both routes agree, and a wrong field is detected: seed ${seed}`, { skip }, async (t) => {
    passes(t, `${STEPS}
      disaster ${seed} 2; offline_route; mounted_route
      tool volumes /scratch; tool reports /scratch; tool mutate /scratch`);
  });

  t.test(`they agree after kills, in format version 1: seed ${seed}`, { skip }, async (t) => {
    passes(t, `${STEPS}
      disaster ${seed + 1000} 1; mounted_route
      recover_with_kills 4 --yes --no-dump $KIT $NEW $DIR; keep offline
      tool volumes /scratch`);
  });
}

t.test('it refuses before any change, and the result can be used', { skip }, async (t) => {
  passes(t, String.raw`${STEPS}
    disaster 1 2; tool limits /backup/near

    mkdir /scratch/small; mount -t tmpfs -o size=100k none /scratch/small
    TMPDIR=/scratch/small recover 1 --yes --no-dump $KIT $NEW $DIR; says 'set TMPDIR'
    [ $(stat -c %b /scratch/newmeta) = 0 ]

    recover 4 --yes --no-dump $KIT $NEW $DIR
    [ ! -e $DIR/.scoutfs-archive/residue ]
    cd $DIR/losses/packed; version() { scoutfs stat -s data_version sibling; }
    scoutfs archive stage sibling; cmp sibling <(head -c $(stat -c %s sibling) /dev/zero)
    # The lost volume can have given the next versions to other contents.
    [ $(version) = 3 ]; echo more >>sibling; [ $(version) -gt 1000000000 ]
    cd /; works /dev/newmeta /dev/newdata`);
});

/** The targets, and what the new host does before the recovery. */
const SITES = {
  'an encrypted bucket, after the loss of the other target':
    [WITH_BUCKET, 'rm -r /backup/near; LOST="--lost-target near" STATUS=4'],
  tape: [WITH_TAPE, ''],
};

for (const [name, [targets, preparation]] of Object.entries(SITES)) {
  t.test(`inodes keep their numbers with ${name}`, { skip: skipUnlessNightly() || skip },
    async (t) => {
      passes(t, String.raw`${targets}
        numbers() { find $DIR -name .scoutfs-archive -prune -o -printf '%i %p\n' | sort; }
        create; late_files; archive; remember; numbers >/scratch/numbers
        lose_host; LOST= STATUS=3; ${preparation}
        recover $STATUS --yes --no-dump --original-gone $LOST $KIT $NEW $DIR
        numbers | diff /scratch/numbers -; same_files`);
    });
}
