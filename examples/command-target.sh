#!/bin/bash
# A command target for `scoutfs archive` that keeps its objects in a directory. Use it as a
# template for tape or any other storage. SCOUTFS_TARGET is the name of the target in the policy.
#
# Exit status: 0 done, 66 no such key, 73 full, 75 try later, 77 access denied, 64 unknown verb.
set -u
umask 077
cd "${STORE_ROOT:-/srv/archive}/$SCOUTFS_TARGET" || exit 75
verb=$1 key=$2

# A lack of permission must not look like a missing or corrupt object.
top=${key%%/*}
[ ! -d "$top" ] || { [ -r "$top" ] && [ -x "$top" ]; } || exit 77

case $verb in
  put)
    # The object must appear completely or not at all, and be durable before the exit.
    dir=$(dirname "$key")
    mkdir -p "$dir" && partial=$(mktemp "$dir/.partial.XXXXXX") || exit 75
    cat >"$partial" && sync "$partial" && mv "$partial" "$key" && sync "$dir" . && exit 0
    rm -f "$partial"
    exit 75 ;;
  get)
    [ -f "$key" ] || exit 66
    [ -r "$key" ] || exit 77
    [ $# -eq 2 ] && exec cat "$key"
    exec dd if="$key" bs=1M iflag=skip_bytes,count_bytes skip="$3" count="$4" status=none ;;
  list)
    exec find . -name lost+found -prune -o -type f -path "./$key*" ! -name '.*' -printf '%P %s\n' ;;
  delete)
    exec rm -f "$key" ;;
  *)
    exit 64 ;;
esac
