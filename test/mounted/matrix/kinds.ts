/**
 * The kinds of state that a site can have. A new feature adds one row.
 *
 * Each kind has a directory of its name in every tree, where its snippets run with the functions
 * of shell.ts. $NR is the tree's number, for ids that must differ between trees. The matrix
 * observes every aspect of every file there (facts.ts), so most kinds need no `observe`.
 */

export interface Kind {
  name: string;
  /** Rules of the policy, for patterns below the kind. `copies` defaults to all targets. */
  rules?: { match: string; more: string }[];
  /** Top-level lines of the policy. */
  policy?: string;
  create?: string;
  /** Continues `create` when all files have their copies, while an agent runs. */
  archived?: string;
  /** Runs while an agent runs. */
  change?: string;
  /** Prints more state of one tree. */
  observe?: string;
  /** Prints state of the whole volume, in which it runs. A line can begin with a path and a tab. */
  observeVolume?: string;
  /** Releases files of all trees, in the root of the volume, after their contents were observed. */
  release?: string;
  /**
   * Must succeed in the changed tree after each recovery, while an agent and the users' $VIEW run.
   * $EARLIER is a time before the change, and $REPORT the recovery's report.
   */
  works?: string;
}

/** Hidden xattrs are not listed, so the matrix asks each file for these. */
export const HIDDEN_XATTRS = ['note', 'srch.red', 'totl.t.1.2.3', 'indx.i.5.6', 'indx.i.5.7',
  'sam_flags'].map((name) => `scoutfs.hide.${name}`);

/** The first copy is made by `archive copy`. Later contents stay without a copy. */
const slowly = (match: string): NonNullable<Kind['rules']> => [{ match, more: 'after: 12h' }];

const NEW_DATABASE = `sql app.db 'pragma journal_mode=wal' 'create table t(a primary key)' \\
  "$(rows 1 200)" 'pragma wal_checkpoint(truncate)'`;

export const KINDS: readonly Kind[] = [
  {
    name: 'contents',
    create: 'files kept appended rewritten truncated saved deleted; : >empty; : >filled',
    change: `append appended filled; echo other >rewritten; truncate -s 100 truncated
      sed -i s/saved/SAVED/ saved; rm deleted; put added`,
  },
  {
    name: 'names',
    create: String.raw`mkdir -p a/b/c gone/sub
      files $'new\nline' $'latin\xe9' ./-dash a/b/c/f gone/sub/f left right becomes-directory
      put $(printf 'n%.0s' {1..255})`,
    change: String.raw`mv $'latin\xe9' $'latin\xe8'; mv a/b moved; rm -r gone
      mv left swap; mv right left; mv swap right; rm becomes-directory; mkdir becomes-directory`,
  },
  {
    name: 'hard-links',
    create: 'mkdir a b; files a/f a/g; ln a/f b/f; ln a/g b/g',
    change: 'mv b/f b/moved; ln a/f third; append a/f; rm a/g',
  },
  {
    name: 'symlinks',
    create: `ln -s nowhere kept; ln -s kept chowned; ln -s one retargeted
      chown -h 2001:2002 kept; tag kept trusted.note 1`,
    change: 'chown -h 2002 chowned; ln -sfn two retargeted',
  },
  {
    name: 'special-files',
    create: `mkfifo fifo; ln fifo fifo2; mknod null c 1 3; mknod disk b 7 99
      python3 -c 'import socket; socket.socket(socket.AF_UNIX).bind("socket")'`,
    change: 'chmod 600 fifo; mv disk disk2',
  },
  {
    name: 'overlay-layer',
    create: 'mknod whiteout c 0 0; mkdir opaque; tag opaque trusted.overlay.opaque y',
    change: 'mv whiteout whiteout2',
  },
  {
    name: 'permissions',
    create: `files setuid chowned; chown 2001:2002 setuid; chmod 6755 setuid
      mkdir shared; chgrp 3000 shared; chmod 3775 shared; put shared/f; mkdir -m 700 private`,
    change: 'chmod 755 setuid; chmod 775 shared; chown 2002:3000 chowned private',
  },
  {
    name: 'times',
    create: `files old future touched; touch -d '1969-07-20 20:17:40.5' old
      touch -d '2200-01-01 00:00:00.000000001' future`,
    change: 'touch -d 2001-01-01 touched',
  },
  {
    name: 'acls',
    create: `mkdir a b; put a/older; setfacl -m u:2001:rwx,d:u:2002:rx a
      files a/inherits a/own; setfacl -m u:2001:rw a/own; mkdir a/sub`,
    change: 'setfacl -k a; setfacl -b a/inherits; setfacl -m d:u:2001:r b; put b/inherits',
  },
  {
    name: 'xattrs',
    create: `files f capable; for name in user.{a,b} trusted.a security.a; do tag f $name 1; done
      tag f user.empty; tag . user.binary 0x00ff0a; setcap cap_net_raw+p capable`,
    change: 'untag f user.b; tag f trusted.a 2; tag f user.c 3; setcap -r capable',
  },
  {
    name: 'root-directory',
    create: 'chgrp 3000 $DIR',
    change: 'tag $DIR user.note $NR',
    observeVolume: 'stat -c "%a %u:%g" .; getfattr -d .',
  },
  {
    name: 'holes',
    create: `put sparse; truncate -s 40M sparse; append sparse; truncate -s 1M hollow
      put punched 300000; fallocate -p -o 8192 -l 200000 punched
      put preallocated; fallocate -n -l 1M preallocated`,
    change: 'fallocate -p -o 0 -l 4096 punched; append sparse',
  },
  {
    name: 'copies',
    create: 'files kept appended',
    change: 'append appended',
    observeVolume: String.raw`scoutfs archive ls */copies |
      sed -nE 's|^[a-z]+ +([a-z]+) .*B +([a-z,]+) +([a-z]+/copies/[a-z]+)$|\3\t\1 on \2|p'`,
  },
  {
    name: 'released-files',
    create: 'files released renamed; put partly 9M',
    change: 'mv renamed renamed2; chmod 600 released',
    release: 'scoutfs archive release */released-files',
    works: 'scoutfs archive release partly; timeout 60 tail -n 2 partly | grep -q partly',
  },
  {
    name: 'hidden-xattrs',
    create: `files grows deleted retagged; mkdir dir
      for f in grows deleted retagged dir; do
        tag $f scoutfs.hide.note 1; tag $f scoutfs.hide.srch.red 1
        tag $f scoutfs.hide.totl.t.1.2.3 10; tag $f scoutfs.hide.indx.i.5.6
      done`,
    change: `rm deleted; append grows; tag dir scoutfs.hide.totl.t.1.2.3 8
      for name in note srch.red indx.i.5.6; do untag retagged scoutfs.hide.$name; done
      tag retagged scoutfs.hide.totl.t.1.2.3 1000; tag retagged scoutfs.hide.indx.i.5.7`,
    observeVolume: `scoutfs read-xattr-totals -p . | grep '^1[.]2[.]'
      scoutfs read-xattr-index -p . | grep '^5[.]' | paths`,
  },
  {
    name: 'hidden-xattrs-of-symlinks',
    create: `ln -s a kept; ln -s b retagged; mkfifo fifo
      for f in *; do tag $f scoutfs.hide.note 1; tag $f scoutfs.hide.srch.red 1; done`,
    change: 'untag retagged scoutfs.hide.srch.red; tag retagged scoutfs.hide.note 2',
    observeVolume: 'scoutfs search-xattrs -p . scoutfs.hide.srch.red | paths',
  },
  {
    name: 'immutable-files',
    rules: slowly('uncopied'),
    create: `files kept appended deleted renamed unprotected uncopied protected-later
      chattr +i kept appended deleted renamed unprotected uncopied`,
    change: `chattr -i appended deleted renamed unprotected uncopied
      append appended uncopied; rm deleted; mv renamed renamed2
      chown 2002 uncopied; chmod 600 uncopied
      chattr +i appended renamed2 uncopied protected-later`,
    works: 'exits 1 rm -f appended',
  },
  {
    name: 'projects',
    create: `mkdir film; put film/older; scoutfs set-attr-x -p 42 film
      mkdir film/sub; files film/{leaves,sub/f} joins; ln -s sub film/link`,
    change: `mv film/leaves .; mv joins film; append film/older leaves
      scoutfs set-attr-x -p 43 film/sub`,
  },
  {
    name: 'project-at-its-quota',
    policy: 'quotas: on',
    rules: slowly('uncopied'),
    create: `scoutfs set-attr-x -p $((100 + NR)) .; files kept appended uncopied
      scoutfs quota set -p . --project $((100 + NR)) --files 4`,
    change: 'append appended uncopied; chown 2002 uncopied; chmod 600 uncopied',
    works: "prints 'quota exceeded' touch over",
  },
  {
    name: 'user-at-the-quota',
    rules: slowly('uncopied'),
    create: `files kept truncated uncopied; chown $((2100 + NR)) . *
      scoutfs quota set -p . --user $((2100 + NR)) --files 4 --bytes 16K`,
    change: 'truncate -s 4500 truncated uncopied; chgrp 3000 uncopied; chmod 600 uncopied',
    works: "prints 'quota exceeded' as $((2100 + NR)) touch over",
  },
  {
    name: 'quota-rules',
    create: `echo "50 7435631,L,- $((2200 + NR)),U,S 0,L,- I 1000 C
      50 7435632,L,- $((3200 + NR)),G,S 0,L,- I 1000 C" | scoutfs quota-restore -p .`,
    change: `scoutfs quota-del -p . -r "50 7435631,L,- $((2200 + NR)),U,S 0,L,- I 1000 C"
      scoutfs quota set -p . --group $((3200 + NR)) --bytes 1G`,
    observeVolume: 'scoutfs quota-list -p .',
  },
  {
    name: 'quota-usage',
    observeVolume: "scoutfs read-xattr-totals -p . | grep '^743563'",
  },
  {
    // The mount can check `early` only with the piece hashes in its container's ledger.
    name: 'conflicts',
    create: 'put early 9M; put late',
    archived: 'decay early',
    change: 'decay late',
    observeVolume: String.raw`scoutfs archive ls */conflicts |
      sed -nE 's|.* ([a-z]+/conflicts/[a-z]+) .*conflict.*|\1\tlisted|p'`,
    works: `for f in early late; do
        prints 'Input/output error' head -c 1 $f
        scoutfs archive resolve $f --to /scratch/good; head -n 1 /scratch/good | grep -x ".*/$f"
        rm /scratch/good
      done
      tail -n 2 early | grep -q /early`,
  },
  {
    name: 'pins',
    create: `mkdir root user; files by-root root/f unpinned
      files user/f by-user for-days appended later
      chown -R 2001 user by-user for-days appended later`,
    archived: `scoutfs archive pin by-root root unpinned
      as 2001 scoutfs archive pin by-user appended
      as 2001 scoutfs archive pin --for 20d for-days user`,
    change: `scoutfs archive unpin unpinned; as 2001 scoutfs archive pin later; append appended
      files root/inherits user/inherits; chown 2001 user/inherits`,
    observeVolume: String.raw`scoutfs archive pins --files -p . |
      sed -nE "s|.* $DIR/([^ ]*[^/ ])/? +(.*)|\1\t\2|p"`,
    works: 'prints pinned scoutfs archive release by-root',
  },
  {
    name: 'release-never',
    rules: [{ match: '**', more: 'release: never' }],
    create: 'files kept appended',
    change: 'append appended',
  },
  {
    name: 'no-copies',
    rules: [{ match: 'scratch', more: 'copies: []' }],
    create: 'files scratch flagged; tag flagged scoutfs.hide.sam_flags 4; chown 2301 .',
  },
  {
    // The directory has its own owner, or deleted files of other kinds would return too.
    name: 'replaced-by-a-lost-file',
    rules: slowly('log.gz'),
    create: 'put log; chown 2302 .',
    change: 'gzip log',
  },
  {
    name: 'replaced-by-hard-links',
    rules: slowly('**'),
    create: 'mkdir a b; files a/uncopied b/uncopied',
    change: 'put new; ln -f new a/uncopied; mv new b/uncopied',
  },
  {
    name: 'newer-journal',
    rules: slowly('app.db'),
    create: NEW_DATABASE,
    change: `sql app.db "$(rows 201 1400)" 'pragma wal_checkpoint(truncate)' "$(rows 1401 1420)"`,
    observe: 'inspect_database',
  },
  {
    name: 'older-journal',
    rules: slowly('app.db-wal'),
    create: `${NEW_DATABASE} "$(rows 201 220)"`,
    change: `sql app.db "$(rows 221 1400)" 'pragma wal_checkpoint(truncate)' "$(rows 1401 1420)"`,
    observe: 'inspect_database',
  },
  {
    name: 'merged-increment',
    rules: slowly('full'),
    create: 'files full increment',
    change: 'cat increment >>full; rm increment',
    works: `grep -q '/increment$' full || {
        line=$(grep -a "^loss: $TREE/$KIND/increment: " $REPORT)
        command=$(grep -oE "scoutfs archive restore [^']*" <<<$line)
        eval "$(sed "s| PATH| $DIR/$TREE/$KIND/increment|; s|NEW_PATH|/scratch/increment|" \\
          <<<$command)"
        grep -q '/increment$' /scratch/increment; rm /scratch/increment
      }`,
  },
  {
    // The route `repair` loses these files. The padding keeps other inodes out of their btree leaf.
    name: 'in-one-leaf',
    rules: [{ match: 'never-released', more: 'release: never' }],
    create: `pad() {
        for f in $1{1..3}; do : >$f; tag $f scoutfs.hide.pad $(printf %030000d 0); done
      }
      pad before; files plain sparse pinned never-released immutable; ln -s plain symlink; pad after
      for f in plain sparse pinned never-released immutable symlink; do
        tag $f trusted.marker $TREE-marker; tag $f scoutfs.hide.note 1
      done
      ln plain link; chown 2002 plain; setfacl -m u:2001:r plain
      truncate -s 1M sparse; append sparse; chattr +i immutable`,
    archived: 'scoutfs archive pin pinned',
  },
  {
    name: 'history',
    create: 'echo first >thesis; files deleted; chown -R 2001:2001 .; chmod 700 .',
    change: 'echo second >thesis; rm deleted',
    works: `as 2001 scoutfs archive restore deleted; rm deleted
      as 2001 scoutfs archive restore --at $EARLIER thesis --to old; grep -x first old; rm old
      want='^first$'; [ ! -d /scratch/tape ] || want='No medium found'
      prints "$want" as 2001 cat $VIEW/$EARLIER/$TREE/$KIND/thesis
      prints 'Permission denied' as 2002 cat $VIEW/$EARLIER/$TREE/$KIND/thesis`,
  },
  {
    name: 'purged-files',
    create: 'put secret',
    // On tape, the data remains, and the command therefore exits with 1. Otherwise it exits with 4
    // if the deletions of other kinds are in the same catalogue part.
    change: `rm secret
      want='[04]'; [ ! -d /scratch/tape ] || want=1
      status=0; scoutfs archive purge --confirm secret || status=$?; [[ $status == $want ]]`,
    works: 'exits 1 scoutfs archive restore --at $EARLIER secret; [ ! -e secret ]',
  },
  {
    name: 'policy',
    policy: 'keep: 30d\nrecall: range\nusers: {pin_for: forever}',
    change: `scoutfs archive policy | sed -E 's/^keep: ([0-9]+)d/keep: \\10d/' >/scratch/edited
      scoutfs archive policy /scratch/edited; scoutfs archive kit $KIT`,
    observeVolume: 'scoutfs archive policy --json',
  },
  {
    name: 'state-directory',
    works: `ls -A $DIR/.scoutfs-archive | diff /dev/null -
      prints 'not permitted' chmod 755 $DIR/.scoutfs-archive`,
  },
  {
    name: 'mount-options',
    observeVolume: `awk '{print $4}' /etc/fstab | tr , '\\n' | sort
      findmnt -no VFS-OPTIONS $DIR | sort -u`,
  },
  {
    name: 'volume-format',
    observeVolume: 'cat /run/scoutfs/f.*/{format_version,sync_log} | sort -u',
  },
];
