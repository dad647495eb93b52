/**
 * Whatever an inode can hold comes back from the catalogue: through `restore`, the offline rebuild
 * and the rebuild on the mount. What cannot come back is named, and is never released.
 *
 * The oracle is the tree itself, as system calls show it before the disaster (`extremes/tree.ts`).
 */
import t from 'tap';
import { nightly } from '../lib/mounted.js';
import { passes, skipWithoutRecoverHost } from '../lib/recover_host.js';
import { SEEDED, seedRange } from '../lib/seeds.js';
import { fixturesDir } from '../lib/shared.js';

const skip = skipWithoutRecoverHost();

const STEPS = String.raw`
tree() { node ${new URL('./extremes/tree.js', import.meta.url).pathname} "$@"; }
as_user() { setpriv --reuid 2001 --regid 2001 --clear-groups "$@"; }

# Argument: a command that checks the volume after each route.
both_routes() {
  cp -a /backup/near /scratch/near
  recover 3 --yes --no-dump --original-gone $KIT $NEW $DIR; says 'from the catalogue, offline'
  $1; lose_host; scoutfs check -q /dev/newmeta /dev/newdata

  rm -r /backup/near; cp -a /scratch/near /backup/near; blank newmeta newdata
  # An empty volume is filled on its mount.
  scoutfs mkfs -A -Q 0,127.0.0.1,17000 /dev/newmeta /dev/newdata
  recover 3 --yes --force --original-gone $KIT $NEW $DIR
  $1
}
`;

for (const seed of seedRange(nightly() ? 20 : 1)) {
  t.test(`the extremes of every field: seed ${seed}`, { skip, ...SEEDED }, async (t) => {
    passes(t, String.raw`${STEPS}
      exits 3 scoutfs setup $OLD $TARGETS $DIR | tail -n 1
      tree create $DIR/tree ${seed}
      tree describe $DIR/tree contents >contents
      exits 1 scoutfs archive run --once -p $DIR >/dev/null; says 'larger than 8 PiB'
      scoutfs archive copy $DIR/tree/copied; scoutfs archive release $DIR/tree/copied

      # Copies and stages can change the ctime, so it is set and compared between them.
      tree set-ctimes $DIR/tree ${seed}
      tree describe $DIR/tree attributes >attributes
      echo data >$DIR/last; scoutfs archive copy $DIR/last

      scoutfs archive restore --to $DIR/restored $DIR/tree
      tree describe $DIR/restored contents | diff contents -
      lose_host

      same_tree() {
        tree describe $DIR/tree attributes | diff attributes -
        scoutfs archive stage $DIR/tree
        tree describe $DIR/tree contents | diff contents -
      }
      both_routes same_tree`);
  });
}

t.test('an archive with lines that release 0.7.0 wrote and rejected', { skip }, async (t) => {
  passes(t, String.raw`${STEPS}
    tar -xzf ${fixturesDir}/archive-extremes/site.tar.gz -C /
    is_whole() {
      scoutfs archive stage $DIR/office; scoutfs archive restore --to $DIR/restored $DIR/office
      for d in office restored; do
        seq 999 | cmp - $DIR/$d/undated; seq 99 | cmp - $DIR/$d/report
        [ $(stat -c %Y $DIR/$d/undated) = -9223372036854775808 ]
        [ $(stat -c %s $DIR/$d/largest) = 9223372036854775807 ]
      done
    }
    both_routes is_whole`);
});

t.test('a file beyond the limits is named, and stays online', { skip }, async (t) => {
  passes(t, String.raw`${STEPS}
    archived; mkdir -m 777 $DIR/d
    as_user sh -ec "cd $DIR/d; echo data | tee plain huge >names; truncate -s 9P huge"
    { echo "# file: $DIR/d/names"; seq -f 'user.%0250g="1"' 260; } | as_user setfattr --restore=-

    for command in copy release; do
      exits 1 scoutfs archive $command $DIR/d; says "d/huge'?: "; says "d/names'?: "; omits plain
    done
    for name in huge names; do [ $(scoutfs stat -s offline_blocks $DIR/d/$name) = 0 ]; done
    [ $(scoutfs stat -s offline_blocks $DIR/d/plain) = 1 ]

    exits 1 scoutfs archive restore --to restored $DIR/d
    says 'huge: its 10133099161583616 bytes had not been copied'; says 'names: .* lacks some'
    echo data | cmp - restored/names`);
});
