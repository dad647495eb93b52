/**
 * A stored site is what a real release has left on a disposable host (lib/example_host.ts): images,
 * targets, keys and configuration, with the manifests that were taken at that time. Every such host
 * has the same paths and its own network, so stored paths and ports are valid in any checkout.
 */
import { join } from 'node:path';
import { fixturesDir } from '../../lib/shared.js';

/** Oldest first. The first two have no version of their own, and are named by commit. */
export const RELEASES =
  ['4731f81', 'c3a9274', '0.2.0', '0.3.0', '0.4.0', '0.5.0', '0.6.0', '0.7.0'] as const;
export type Release = typeof RELEASES[number];

export interface SiteTest {
  title: string;
  /** Runs with this build as `scoutfs`, on its own copy of the site. */
  script: string;
  /** The first release whose site has the data, if that is not the site's first. */
  since?: Release;
  /** Limits the cost of a CI run: all other releases are tested only nightly. */
  inCi?: readonly Release[];
}

/** Its scripts have the functions of lib/recover_host.ts and of `shellOf`. */
export interface Site {
  name: string;
  /** The first release that can write it. */
  since: Release;
  /** The last one, if later releases cannot leave this state. */
  until?: Release;
  /** Runs once, with the release as `scoutfs`. It leaves nothing mounted. */
  write: string;
  tests: readonly SiteTest[];
}

export const isAtLeast = (release: Release, other: Release): boolean =>
  RELEASES.indexOf(release) >= RELEASES.indexOf(other);

export const isWrittenBy = ({ since, until }: Site, release: Release): boolean =>
  isAtLeast(release, since) && isAtLeast(until ?? release, release);

export const fixtureOf = (site: Site, release: Release): string =>
  join(fixturesDir, 'sites', release, `${site.name}.tar.zst`);

/** The stored manifests have the output format of these functions, so it must never change. */
const MANIFESTS = String.raw`
list() { find . -path ./.scoutfs-archive -prune -o "$@"; }
# Arguments: a command, and tests of find.
each() { local command=$1; shift; list "$@" -print0 | sort -z | xargs -0r timeout 300 $command; }
metadata() (
  cd $DIR
  list -type d -printf '%p %U:%G %m\n' -o -type l -printf '%p %U:%G %T@ -> %l\n' \
    -o -printf '%p %y %U:%G %m %n %s %T@\n' | sort
  each 'stat -c %n=%t:%T' -type b,c
  each 'getfattr -hd -e hex -m ^(user|trusted|system)'
)
manifest() (metadata; cd $DIR; each sha256sum -type f)
`;

/** The contents compress well, which keeps the fixtures small. Every line of a file differs. */
const TREE = String.raw`
# Arguments: a path and a number of lines, each of 1000 bytes.
put() { seq -f "$1 %g" $2 | xargs -d '\n' printf '%-999s\n' >"$1"; }

early_files() (
  cd $DIR
  mkdir -p project/old private shared; chmod 700 private; chgrp 56 shared; chmod 3775 shared
  for name in project/{kept,rewritten,renamed,deleted,released} project/old/file private/key; do
    put $name 70
  done
  for name in $'caf\351 x' $'new\nline' $(printf 'n%.0s' {1..255}); do echo odd >"$name"; done
  : >empty; put sparse 5; truncate -s 3M sparse; echo end >>sparse
  ln project/kept link; ln -s project/kept symlink; mkfifo fifo; mknod null c 1 3
  chown 1234:56 project/kept; chown -h 7:8 symlink; chmod 4750 project/kept
  touch -d '1999-12-31 23:59:59.123456789 UTC' project/kept
  setfattr -n user.colour -v blue project/kept; setfattr -n trusted.bytes -v 0x00ff0a private
  setfacl -m u:2001:rw private/key; setfacl -m d:u:2002:rx shared
)
# The new file can get the blocks that the others give up.
late_files() (
  cd $DIR
  [ ! -d .scoutfs-archive ] || scoutfs archive release project/released
  rm -r project/deleted project/old; mv project/renamed private/moved
  put project/rewritten 50; sync .
  put private/new 300; chmod 750 project
)
`;

const VOLUMES = String.raw`
# Arguments: the two devices, and more options of mkfs.
format() { scoutfs mkfs -Q 0,127.0.0.1,12345 "$@"; }
# Arguments: the two devices, and more mount options after a comma.
mount_volume() { scoutfs mount -o metadev_path=$1,quorum_slot_nr=0$3 $2 $DIR; }
new_volume() { format /dev/newmeta /dev/newdata; mount_volume /dev/newmeta /dev/newdata; }
# Arguments: the two devices.
is_consistent() { scoutfs umount $DIR; scoutfs check -q "$@"; }
# Prints the ids of this host's processes that have a metadata device open.
daemons() { find /proc/[0-9]*/fd -lname '/scratch/*meta' 2>/dev/null | cut -d/ -f3 | uniq || :; }
equal() { [ "$1" = "$2" ] || { echo "\"$1\", not \"$2\""; false; }; }
now() { date -u +%FT%T.%3NZ; }
`;

/** In these functions, `since RELEASE` tests the release that writes or has written the site. */
export function shellOf(release: Release): string {
  const reached = RELEASES.filter((other) => isAtLeast(release, other));
  return `since() { [[ ' ${reached.join(' ')} ' = *" $1 "* ]]; }${MANIFESTS}${TREE}${VOLUMES}`;
}
