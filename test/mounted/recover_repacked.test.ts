/**
 * Real programs repack archived data, and devices are lost before the result has a copy. After
 * `scoutfs recover`, each program reads its earlier data, at worst after its own index repair.
 * SQLite also gets no journal of another state.
 *
 * The policy's default `after` keeps `run --once` from copying the new files. Each program has a
 * tree of its own, so that one program's lost file cannot bring back another's originals.
 */
import t from 'tap';
import { skipUnlessNightly, skipWithout } from '../lib/mounted.js';
import { passes, skipWithoutRecoverHost } from '../lib/recover_host.js';

const PROGRAMS = ['git', 'restic', 'borg', 'sqlite3', 'rsync'];

const skip = skipWithoutRecoverHost() ||
  (PROGRAMS.map((program) => skipWithout(program)).find(Boolean) ?? false);
const nightly = { skip: skipUnlessNightly() || skip };

const PRELUDE = String.raw`
GIT=$DIR/git/repo LAB=$DIR/lab/run INBOX=$DIR/transfer/inbox
export RESTIC_REPOSITORY=$DIR/restic/repo RESTIC_PASSWORD=test BORG_REPO=$DIR/borg/repo
export BORG_BASE_DIR=/scratch/borg BORG_UNKNOWN_UNENCRYPTED_REPO_ACCESS_IS_OK=yes
ROWS='insert into t select hex(randomblob(20)) from generate_series(1, 2000)'

git() { command git --git-dir $GIT -c user.name=a -c user.email=a@example.org "$@"; }
restic() { command restic --no-cache -q "$@"; }
sql() { sqlite3 -bail $LAB/db "$@"; }
commit() { git --work-tree input add -A; git --work-tree input commit -qm $1; }

# The two backups share a pack with data that only the first one needs.
fill() {
  exits 3 scoutfs setup $OLD $TARGETS $DIR | tail -n 5
  mkdir -p input outbox $GIT $LAB $INBOX $BORG_REPO
  for name in kept dropped; do head -c 200K /dev/urandom >input/$name; done

  git init -q --bare -b main; commit first; git gc -q
  restic init; restic backup input
  borg init -e none; borg create ::first input

  rm input/dropped; seq 1000 >input/added
  commit second; restic backup input; borg create ::second input

  cp input/kept $LAB/results
  sql 'pragma journal_mode=wal' 'create table t(a primary key)' "$ROWS"
  sql '.dbconfig no_ckpt_on_close on' "insert into t values ('one')"
  [ -s $LAB/db-wal ]
  rows='200[01]'

  archive
}

# Arguments: a directory, and a command that must delete a file of 200 KiB or more from it.
replaces() {
  find $1 -type f -size +199k >originals; shift
  "$@"
  ! xargs ls <originals &>/dev/null || { echo "nothing was repacked: $*"; false; }
}
repack() {
  replaces $GIT git gc -q
  replaces $RESTIC_REPOSITORY restic forget --keep-last 1 --prune --max-unused 0
  borg delete ::first; replaces $BORG_REPO borg compact
  replaces $LAB gzip $LAB/results

  sql "$ROWS"; [ ! -e $LAB/db-wal ]
  cp input/kept outbox/upload; rsync -a outbox/ $INBOX
}

# The archived write-ahead log would corrupt this version of the database.
catalogue() {
  scoutfs archive copy $LAB/db "$@"; rows=4001
  scoutfs archive run --once -p $DIR
}

has_input() { diff -r input $1/input; }
git_reads() {
  git fsck --full && mkdir -p from-git/input && git archive main | tar -xC from-git/input &&
    has_input from-git
}
restic_reads() { restic restore latest --target from-restic && has_input from-restic; }
borg_reads() { mkdir -p from-borg && (cd from-borg; borg extract ::second) && has_input from-borg; }
gzip_reads() {
  for file in $LAB/results*; do zcat -f $file | cmp - input/kept || return; done
}
sqlite_reads() {
  sql 'pragma integrity_check' 'select count(*) from t' | xargs | grep -x "ok $rows"
}
# rsync skips a file that has the size and mtime of its source.
rsync_repeats() {
  rsync -a --remove-source-files outbox/ $INBOX && cmp input/kept $INBOX/upload
}

programs_work() {
  local failed=
  scoutfs archive stage $DIR
  rm -r $BORG_BASE_DIR

  git_reads || failed+=' git'
  restic_reads || { restic rebuild-index && restic_reads; } || failed+=' restic'
  borg_reads || { echo YES | borg check --repair --repository-only && borg_reads; } ||
    failed+=' borg'
  gzip_reads || failed+=' gzip'
  sqlite_reads || failed+=' sqlite'
  rsync_repeats || failed+=' rsync'

  [ -z "$failed" ] || { echo "these programs lack their data:$failed"; false; }
}

recovers_with_losses() {
  recover 4 $KIT "$@" $DIR
  programs_work

  reports '^loss: /?lab/run/results\.gz'; reports '^loss: /?transfer/inbox/upload'
  reports 'lab/run/results: .*is put back'
}
`;

const LOSS_POINTS: readonly [title: string, options: { skip: false | string }, script: string][] = [
  ['the dump and the catalogue have the deletions', { skip }, `
    repack; catalogue; dump; lose_host
    recovers_with_losses $NEW; says 'Load the dump'`],

  ['only the catalogue has the deletions, and no dump is used', nightly, `
    repack; catalogue; lose_host
    recovers_with_losses $NEW --no-dump; says 'Rebuild the files'`],

  ['only the dump has the deletions', nightly, `
    repack; dump; lose_host
    recovers_with_losses $NEW; says 'Load the dump'
    reports '^loss: /?lab/run/db:'`],

  ['the dump is older than the deletions', nightly, `
    dump; repack; catalogue; lose_host
    recovers_with_losses $NEW $DUMP; says 'Load the dump'`],

  ['the new indexes have a copy, and the packs do not', nightly, `
    dump; repack
    catalogue $GIT/objects/pack/*.idx $GIT/packed-refs $RESTIC_REPOSITORY/index $BORG_REPO/index.*
    lose_host; recovers_with_losses $NEW $DUMP`],

  ['the new packs have a copy, and the indexes do not', nightly, `
    dump; repack
    catalogue $GIT/objects/pack/*.pack $RESTIC_REPOSITORY/data $BORG_REPO/data
    lose_host; recovers_with_losses $NEW $DUMP`],

  ['the data device is lost before the catalogue has the deletions', { skip }, `
    repack; scoutfs umount $DIR; blank data
    recovers_with_losses`],

  ['the data device is lost after the catalogue has the deletions', nightly, `
    repack; catalogue; scoutfs umount $DIR; blank data
    recovers_with_losses`],

  ['the metadata device is lost', nightly, `
    dump; repack; catalogue; scoutfs umount $DIR; blank meta
    recovers_with_losses; says 'check for reused blocks'`],
];

for (const [title, options, script] of LOSS_POINTS) {
  void t.test(title, options, async (t) => {
    passes(t, `${PRELUDE}\nfill${script}`);
  });
}

/** Only `archive copy` copies a file, so each database comes back in its first version. */
const DATABASES = String.raw`
ROWS='insert into t select hex(randomblob(100)) from generate_series(1, 2000)'
KEEP_WAL='.dbconfig no_ckpt_on_close on'
sql() { sqlite3 -bail $DIR/app/$1 "${'$'}{@:2}"; }
has_rows() { sql $1 'pragma integrity_check' 'select count(*) from t' | xargs | grep -x "ok $2"; }
# Leaves a hot journal, and a database that is corrupt without it.
crash() {
  ! sql $1 'pragma cache_size=1' begin "$ROWS" '.system kill -9 $PPID' || false
  [ -s $DIR/app/$1-journal ]
}

exits 3 scoutfs setup $OLD $TARGETS $DIR | tail -n 5
mkdir $DIR/app
for db in wal rollback hot merged; do sql $db 'create table t(a primary key)' "$ROWS"; done
for db in wal merged; do sql $db 'pragma journal_mode=wal'; done
sql merged "$KEEP_WAL" "$ROWS"
crash hot
archive; dump

sql wal "$ROWS"; sql wal "$KEEP_WAL" "$ROWS"
sql rollback "$ROWS"; crash rollback
has_rows hot 2000; crash hot
has_rows merged 4000; [ ! -e $DIR/app/merged-wal ]
scoutfs archive copy $DIR/app/{wal-wal,wal-shm,rollback-journal}
chattr +i $DIR/app/wal-wal
scoutfs archive run --once -p $DIR

exits 1 scoutfs archive restore $DIR/app --to /scratch/restored
says 'wal: wal-wal was written after'; says 'rollback: rollback-journal was written after'
omits 'hot.* was written after'

databases_work() {
  scoutfs archive stage $DIR/app
  for db in wal rollback hot; do has_rows $db 2000; done
  for journal in wal-wal rollback-journal; do
    kept=$(sed -n "s|^loss: app/$journal: .* moved to \([^;]*\);.*|\1|p" $CONFIG/recovery-*.txt)
    scoutfs archive stage $DIR/$kept; cmp $DIR/$kept /scratch/restored/$journal
    ! grep "^loss: app/$journal: the catalogue" $CONFIG/recovery-*.txt || false
  done

  command=$(sed -n "s|^loss: app/merged-wal: .* get it with '\(.*\)'$|\1|p" $CONFIG/recovery-*.txt)
  command=${'$'}{command/NEW_PATH/$DIR/app/merged-wal}
  ${'$'}{command/PATH/app/merged-wal}
  has_rows merged 4000
}
`;

const withSqlite =
  { skip: skipWithoutRecoverHost() || skipWithout('sqlite3') || skipWithout('chattr') };
const nightlyWithSqlite = { skip: skipUnlessNightly() || withSqlite.skip };

const DATABASE_ROUTES: typeof LOSS_POINTS = [
  ['SQLite gets no journal of another state from a dump', withSqlite, `
    lose_host; recover 4 $DUMP $KIT $NEW $DIR; says 'Load the dump'; databases_work`],

  ['SQLite gets no journal of another state from a rebuild', nightlyWithSqlite, `
    lose_host; recover 4 $KIT $NEW --no-dump $DIR; databases_work`],

  ['SQLite gets no journal of another state on a new data device', nightlyWithSqlite, `
    scoutfs umount $DIR; blank data; recover 4 $KIT $DIR; databases_work`],

  ['SQLite gets no journal of another state on its old data device', nightlyWithSqlite, `
    scoutfs umount $DIR; blank meta; recover 4 $KIT $DIR; databases_work`],

  ['a rebuild on an ordinary mount reports a journal under retention', withSqlite, `
    scoutfs archive policy -p $DIR >policy; scoutfs umount $DIR
    scoutfs mkfs -Q 0,127.0.0.1,42999 /dev/newmeta /dev/newdata
    scoutfs mount -o quorum_slot_nr=0,metadev_path=/dev/newmeta /dev/newdata $DIR
    exits 1 scoutfs archive rebuild -p $DIR policy
    says 'app/wal-wal: .* it cannot be moved'; says 'app/rollback-journal: .* it is moved'`],
];

for (const [title, options, script] of DATABASE_ROUTES) {
  void t.test(title, { ...options }, async (t) => { passes(t, DATABASES + script); });
}
