#!/usr/bin/env bash
# The steps of docs/migrate.md, from a local source to a volume on image files with one directory
# target. Prints the CPU time of each command together with the daemon's, including the start of the
# command, and the command's peak memory. Run it as root, after a build.
#
#   [FILES=20000] [MIB=1024] bench/migrate.sh
#
# One tree has FILES files of 4 KiB, 100 to a directory, and the other has MIB in four files.
set -euo pipefail
FILES=${FILES:-20000} MIB=${MIB:-1024}
scoutfs=(node "$(dirname "$(realpath "$0")")/../dist/program/lib/scoutfs.js")

work=$(mktemp -d)
cd "$work"
export SCOUTFS_RUN_DIR=$work/run
trap '"${scoutfs[@]}" umount mnt; rm -rf --one-file-system "$work"' EXIT

mkdir run mnt small large
for ((dir = 0; dir < FILES / 100; dir++)); do
  mkdir "small/$dir"
  head -c 400K /dev/urandom | split -b 4K - "small/$dir/file-"
done
head -c "${MIB}M" /dev/urandom | split -b "$((MIB / 4))M" - large/file-

truncate -s 9G meta
truncate -s "$((2 * MIB + FILES / 64 + 1024))M" data
"${scoutfs[@]}" mkfs -A -Q "0,127.0.0.1,$((20000 + RANDOM % 10000))" meta data >/dev/null
MIGRATE_BENCH=$work "${scoutfs[@]}" mount -o metadev_path=meta,quorum_slot_nr=0 data mnt
daemons=$(grep -lzxsF "MIGRATE_BENCH=$work" /proc/[0-9]*/environ | cut -d/ -f3 || true)
[ -n "$daemons" ]
echo "targets: {near: {folder: $work/near}}" >policy
"${scoutfs[@]}" archive init -p mnt policy >/dev/null 2>&1

daemon_ticks() {
  for pid in $daemons; do sed 's/.*) //' "/proc/$pid/stat"; done |
    awk '{ ticks += $12 + $13 } END { print ticks }'
}

# measure TITLE COMMAND...
measure() {
  local before user system kib
  before=$(daemon_ticks)
  /usr/bin/time -f '%U %S %M' -o usage "${@:2}" >/dev/null
  read -r user system kib <usage
  awk -v title="$1" "BEGIN { printf \"%-28s %6.2f CPU s %5d MiB\n\", title,
    $user + $system + ($(daemon_ticks) - $before) / $(getconf CLK_TCK), $kib / 1024 }"
}

for tree in small large; do
  pass=(rsync -aHAXW --delete --numeric-ids --modify-window=-1 "$tree/" "mnt/$tree/")
  measure "$tree: first rsync" "${pass[@]}"
  measure "$tree: archive copy" "${scoutfs[@]}" archive copy "mnt/$tree"
  "${scoutfs[@]}" archive release "mnt/$tree" >/dev/null
  measure "$tree: rsync, no changes" "${pass[@]}"
  "${scoutfs[@]}" archive run --once -p mnt >/dev/null 2>&1
  measure "$tree: verify --source" "${scoutfs[@]}" archive verify --source "$tree" "mnt/$tree"
done
