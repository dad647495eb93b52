/**
 * Shell functions for the tests of `scoutfs recover`, on a disposable host without systemd.
 *
 * The oracle is a manifest from find, sha256sum and getfattr, taken before the disaster.
 */
import { spawnSync } from 'node:child_process';
import { realpathSync } from 'node:fs';
import { dirname } from 'node:path';
import type { Test } from 'tap';
import { block, runPage, skipWithoutHost } from './example_host.js';
import { skipWithout } from './mounted.js';
import { repoDir } from './shared.js';

const TIMEOUT_MS = 900_000;

export const moduleAt = (path: string): string =>
  `(await import("${new URL(path, import.meta.url).href}"))`;

export const PRELUDE = String.raw`
DIR=/mnt/archive CONFIG=/etc/scoutfs/mnt-archive KIT=/root/scoutfs-mnt-archive.kit
OLD="--meta /dev/meta --data /dev/data" NEW="--meta /dev/newmeta --data /dev/newdata"
TARGETS="--target /backup/near"
# By default, the route depends on the time between the dump and the last catalogue part.
DUMP="--dump /scratch/latest.dump"

# Arguments: the expected exit status, and a command. Without systemd, 3 means success.
exits() {
  local want=$1 status=0; shift
  "$@" >out 2>&1 </dev/null || status=$?
  cat out; [ $status = $want ] || { echo "status $status, not $want: $*"; false; }
}
recover() { local want=$1; shift; exits $want scoutfs recover "$@"; }
says() { grep -qE -- "$1" out || { echo "missing: $1"; false; }; }
omits() { ! grep -qE -- "$1" out || { echo "unexpected: $1"; false; }; }
reports() { grep -qE -- "$1" $CONFIG/recovery-*.txt || { echo "not reported: $1"; false; }; }
blank() { for d; do truncate -s 0 /scratch/$d; truncate -s 64G /scratch/$d; done; }
fingerprint() { find "$@" -type f -printf '%p %s %T@\n' | sort; }

start_agent() {
  scoutfs archive run -p $DIR 2>>/scratch/agent.log &
  agent=$!
}
# An agent in another PID namespace is like one on another host: recover cannot see that its process
# has ended, and has only the lease to go by. Argument: a command that lists the leases.
start_remote_agent() {
  $1 >former_leases || :
  unshare --pid --fork --kill-child scoutfs archive run -p $DIR 2>>/scratch/agent.log &
  agent=$!
  until $1 | grep -qvxFf former_leases; do kill -0 $agent; sleep 0.2; done
}
stop_agent() { kill $agent; wait $agent || :; }

manifest() (
  cd $DIR
  list() { find . -path ./.scoutfs-archive -prune -o "$@"; }
  list -type d -printf '%p %U:%G %m\n' -o -printf '%p %y %U:%G %m %n %s %T@ %l\n' | sort
  list -type f -print0 | sort -z | xargs -0 timeout 300 sha256sum
  list -print0 | sort -z | xargs -0 getfattr -hd -m '^(user|system)'
)
# Reading offline files needs an agent.
remember() { start_agent; manifest >/scratch/manifest; stop_agent; }
same_files() { start_agent; manifest | diff /scratch/manifest -; stop_agent; }

archive() { scoutfs archive copy $DIR; scoutfs archive run --once -p $DIR; }
dump() { scoutfs dump-metadata -q --online --upload /dev/meta /scratch/latest.dump; }

early_files() (
  cd $DIR
  mkdir -p project/old private; chmod 700 private
  for name in project/{kept,rewritten,renamed,deleted,released} project/old/file private/key; do
    head -c 70001 /dev/urandom >$name
  done
  echo odd >"$(printf 'caf\351 x')"; : >empty
  ln project/kept link; ln -s project/kept symlink; mkfifo fifo
  chown 1234:56 project/kept; setfattr -n user.colour -v blue project/kept
)
# The new file can get the blocks that the others give up.
late_files() (
  cd $DIR
  scoutfs archive release project/released
  rm -r project/deleted project/old; mv project/renamed private/moved
  head -c 50001 /dev/urandom >project/rewritten; sync .
  head -c 300001 /dev/urandom >private/new; chmod 750 project
)
create() {
  exits 3 scoutfs setup $OLD $TARGETS $DIR | tail -n 5
  early_files; archive
}
# The dump lacks the later changes, which only the catalogue has.
history() { create; dump; late_files; archive; remember; }

# The padding keeps other inodes out of the file's btree leaf.
add_victim() {
  pad() {
    for i in 1 2 3; do
      touch $DIR/$1$i; setfattr -n user.pad -v $(printf 'p%.0s' $(seq 30000)) $DIR/$1$i
    done
  }
  pad a; echo data >$DIR/victim; setfattr -n user.mark -v ERASED-LEAF $DIR/victim; pad z
}
erase_victim() {
  node --input-type=module -e '${moduleAt('./image_faults.js')}
    .zeroMetadata("/scratch/meta", "ERASED-LEAF", 65536)'
  exits 1 scoutfs check -q /dev/meta /dev/data
}

lose_host() {
  scoutfs umount $DIR
  rm -r $CONFIG /var/lib/scoutfs/dumps; : >/etc/fstab
}

# The volume owns its archive, copies new files, and is consistent.
works() {
  echo more >$DIR/more; scoutfs archive copy $DIR/more; scoutfs archive release $DIR/more
  scoutfs archive takeover -p $DIR | grep 'This volume owns its archive'
  [ ! -e $CONFIG/recovery.json ]
  scoutfs umount $DIR; scoutfs check -q "$@"
}

# Kills a recovery during each of its steps in turn, and lets the last run finish.
recover_with_kills() {
  local want=$1 step; shift
  for step in '(Load|Format|Repair|Reserve the)' 'Mount it' '(Roll|Rebuild|Restore|Check|Keep)' \
    Verify Make '(Mount /|Unmount)'; do
    : >out; scoutfs recover "$@" >out 2>&1 </dev/null &
    until grep -qE "^\[[0-9/]+\] $step" out; do
      kill -0 $! || { cat out; echo "it has ended before: $step"; return 1; }
      sleep 0.01
    done
    sleep 0.0$((RANDOM % 10)); kill -9 $! || :; wait $! || :
    # It has finished in the meantime.
    if grep -q 'is recovered' out && [ ! -e $CONFIG/recovery.json ]; then return; fi
  done
  recover $want "$@"
}
`;

/** Adds an encrypted bucket. Garage listens on the loopback address of the host's own network. */
export const WITH_BUCKET = String.raw`
node --input-type=module -e 'const g = await ${moduleAt('./garage.js')}.startGarage();
  console.log(g.endpoint + "/" + g.bucket, g.region, g.keysFile)' >/scratch/garage &
until [ -s /scratch/garage ]; do kill -0 $!; sleep 0.1; done
read -r url region keys </scratch/garage
TARGETS="$TARGETS --target $url --region $region --s3-keys $keys --encrypt"
`;

/**
 * Replaces the directory with a bucket. While /scratch/deny-writes exists, the bucket denies writes
 * to the keys that begin with that file's contents.
 */
export const WITH_MOCK_BUCKET = String.raw`
node --input-type=module -e 'import * as fs from "node:fs";
  const mock = ${moduleAt('../archiver/mock_s3.js')};
  const s3 = await new mock.MockS3().start();
  const isDenied = (key) => fs.existsSync("/scratch/deny-writes") &&
    key.startsWith(fs.readFileSync("/scratch/deny-writes", "utf8"));
  s3.fault = ({ op, key }, serve) => /^(Get|Head|List)/.test(op) || !isDenied(key)
    ? serve() : mock.errorReply(403, "AccessDenied");
  fs.writeFileSync("/scratch/keys", "aws_access_key_id = " + mock.MOCK_KEY_ID +
    "\naws_secret_access_key = " + mock.MOCK_SECRET + "\n", { mode: 0o600 });
  console.log("http://127.0.0.1:" + s3.port + "/bucket")' >/scratch/url &
until [ -s /scratch/url ]; do kill -0 $!; sleep 0.1; done
TARGETS="--target $(cat /scratch/url) --region test --s3-keys /scratch/keys --no-encrypt"
`;

/** Replaces the directory with a fake tape library, whose program is $TAPE. */
export const WITH_TAPE = String.raw`
TAPE=/scratch/tape/scoutfs-tape; mkdir -p /scratch/tape /etc/scoutfs/tape
(cd ${repoDir}; node --input-type=module -e 'await ${moduleAt('../archiver/tape/bundle.js')}
  .bundleProgram(new ${moduleAt('../archiver/tape/rig.js')}.TapeRig("/scratch/tape"))')
sed -i 's/^SCOUTFS_TAPE_CONFIG=[^ ]*//' $TAPE
sed 's|^index.*|index: /var/lib/tape-index\nlinger: 1s|' /scratch/tape/tape.yaml \
  >/etc/scoutfs/tape/tape.yaml
$TAPE label A00001
echo "targets: {tape: {command: $TAPE, sequential: true}}" >policy
TARGETS="--policy policy"
`;

export const skipWithoutRecoverHost = (): false | string =>
  skipWithoutHost() || skipWithout('setfattr');

/** The directory of Garage's program and libraries, which the host has to show. */
export function garagePrefix(): string {
  const { stdout } = spawnSync('sh', ['-c', 'command -v garage'], { encoding: 'utf8' });
  return dirname(dirname(realpathSync(stdout.trim())));
}

export function passes(t: Test, script: string): void {
  const prefixes = script.includes(WITH_BUCKET) ? [garagePrefix()] : [];
  const path = prefixes.map((prefix) => `PATH=$PATH:${prefix}/bin\n`).join('');
  const exposed = prefixes.filter((prefix) => !/^\/usr(\/local)?$/.test(prefix));

  const { status, output } = runPage(block(path + PRELUDE + script), exposed, TIMEOUT_MS);
  t.equal(status, 0, 'the script succeeds', { output });
}
