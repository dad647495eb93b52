#!/bin/sh
# Maintains the installations from which the programs of the scoutfs package run. An installation
# is a hard-linked copy of the package and its Node, so an upgrade does not change it.
#
#   add VERSION   copies the installed files, and makes the copy current
#   prune         removes the installations that no process uses
#
# Invariants
#   - `current` points only to a complete installation
#   - an installation is removed only if two complete scans of /proc have found no user
set -eu
umask 022
base=/usr/libexec/scoutfs
all=$base/installations

# A restarting daemon may fall back to a program that its command line no longer names.
is_restarting() {
  for record in /run/scoutfs/.mounts/* "${SCOUTFS_RUN_DIR:-/run/scoutfs}"/.mounts/*; do
    if grep -qsvE '"step":"(done|refused|fell_back|failed)"' "$record/restart" &&
      [ -d "/proc/$(cut -d ' ' -f 1 "$record/pid")" ]; then return 0; fi
  done
  return 1
}

# Prints the installations in all command lines. Fails unless it finds its own marker there.
scan() {
  [ -r /proc/1/cmdline ] && ! is_restarting || return 1
  # Reading the command line of a blocked process can block.
  found=$(timeout 20 sh -c 'printf "%s\n" /proc/[0-9]*/cmdline |
    LC_ALL=C xargs grep -zhos "^$1/[^/]*/" | tr "\0" "\n"' "$all/marker/" "$all") || return 1
  case $found in *"$all/marker/"*) echo "$found" ;; *) return 1 ;; esac
}

prune() {
  # One scan can miss a process that is in execve(2), or that starts a child and exits.
  used=$(scan && scan && ! is_restarting) || return 0
  for dir in "$all"/*-*; do
    case "$used $(readlink "$all/current")/" in *"$dir/"*) ;; *) rm -rf "$dir" ;; esac
  done
}

copy() {
  cp -al "$1" "$2" 2>/dev/null || { rm -rf "$2"; cp -a "$1" "$2"; }
}

add() {
  new=$(mktemp -d "$all/$1-XXXXXX")
  copy /usr/lib/scoutfs "$new/package"
  for name in node lib; do
    [ ! -e "$base/$name" ] || copy "$base/$name" "$new/$name"
  done
  [ -e "$new/node" ] || ln -s /usr/bin/node "$new/node"
  chmod 755 "$new"
  sync -f "$new"

  ln -sfn "$new" "$all/next"
  mv -T "$all/next" "$all/current"
  sync "$all"
}

mkdir -p "$all"
# Any user who could open the lock file could block an upgrade.
(umask 077; : >>"$all/lock")
exec 9>>"$all/lock"
flock 9

case ${1:-} in
  # Pruning comes first, because a start script may just have resolved `current`.
  add) prune; add "$2" ;;
  prune) prune ;;
  *) echo "usage: $0 add VERSION | prune" >&2; exit 2 ;;
esac
