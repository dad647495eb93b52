#!/bin/bash
# The CPU time from a fresh clone to the demo's first archived file, for each of some commits:
#
#   bench/first_minute.sh 46bc6e6 HEAD
#
# It runs `npm ci && npm start` and the first command that the demo prints. The shell is the init of
# a PID namespace, so the time includes the daemon and the agent. Needs root and a warm npm cache.
set -eu
repo=$(cd "$(dirname "$0")/.." && pwd)
for commit; do
  dir=$(mktemp -d)
  git clone -q "$repo" "$dir/clone"
  git -C "$dir/clone" checkout -q "$(git -C "$repo" rev-parse "$commit")"
  SCOUTFS_RUN_DIR=$dir/run unshare --mount --pid --fork --mount-proc bash -ec '
    cd "$0/clone"
    npm ci --no-audit --no-fund >&2
    npm start >"$0/start"
    eval "$(grep "npx scoutfs archive copy" "$0/start")" >&2
    read -r _ _ _ _ mount < <(grep "^Stop:" "$0/start")
    node dist/program/lib/scoutfs.js umount "$mount" >&2
    sleep 1
    read -ra stat </proc/1/stat
    echo "$1: $(((stat[15] + stat[16]) / $(getconf CLK_TCK))) s of CPU time"
  ' "$dir" "$commit"
  rm -rf "$dir"
done
