#!/bin/bash
# Runs a command in the guest of machine.sh, with this script's input, output and exit status.
# Input and output pass through files: the command starts after EOF on standard input.
#
#   relay.sh WORK-DIR COMMAND [ARGUMENT...]
set -eu
work=$1
shift
request=$(mktemp -d "$work/shared/request.XXXXXX")
trap 'rm -rf "$request"' EXIT
cat >"$request/stdin"
echo "${*@Q}" >"$request/script"
echo "${request##*/}" 1<>"$work/requests.in"
until [ -s "$request/status" ]; do
  [ -e "$work/shared/ready" ] || { echo 'the virtual machine has stopped' >&2; exit 69; }
  sleep 0.1
done
status=$(<"$request/status")
echo "$SECONDS s, status $status: $* $(head -c 500 "$request/stderr")" >>"$work/requests.log"
cat "$request/stderr" >&2
cat "$request/stdout"
exit "$status"
