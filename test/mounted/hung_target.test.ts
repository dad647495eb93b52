/** Directory targets on file systems that never reply, or that acknowledge writes too early. */
import { fileURLToPath } from 'node:url';
import t from 'tap';
import { skipUnlessNightly, skipWithout } from '../lib/mounted.js';
import { passes, skipWithoutRecoverHost } from '../lib/recover_host.js';

const HUNG_FUSE = fileURLToPath(new URL('../lib/hung_fuse.js', import.meta.url));

const FUNCTIONS = String.raw`
WAIT_S=150
# timeout(1) would wait for a process that cannot be killed. It has to release its pipe and lock too.
start() {
  local name=$1; shift
  {
    { set +e; flock 200; scoutfs "$@" 2>&1 & echo $! >$name.pid; wait $!; echo status $?
    } 200>$name.lock | cat >$name.partial
    mv $name.partial $name.out
  } </dev/null &>/dev/null &
}
ends() {
  timeout $WAIT_S sh -c "until [ -e $1.out ]; do sleep 0.2; done" ||
    { cat $1.partial; echo "$1 has not exited"; return 1; }
  tee out <$1.out; says "^status $2"; flock -n $1.lock true
}
# Without a daemon, the wait ends with the process, as on a hard NFS mount with cached dentries.
hang_like_nfs() {
  exec 9<>/dev/fuse
  mount -i -t fuse -o fd=9,rootmode=100000,user_id=0,group_id=0 none $1/scoutfs-archive.json
}
`;

const skip = skipWithoutRecoverHost();
const skipBindfs = skip || skipWithout('bindfs');

t.test('two of three directory targets hang', { skip }, async (t) => {
  passes(t, FUNCTIONS + String.raw`
    mkdir -p /backup/remote; ln -s remote /backup/link
    TARGETS="--target /backup/link/store --target /backup/nfs --target /backup/good"
    create; sha256sum $DIR/link >sum; scoutfs archive release $DIR/link

    node ${HUNG_FUSE} /backup/remote &>/dev/null &
    until grep -q fuse.hung /proc/mounts; do kill -0 $!; sleep 0.1; done
    hang_like_nfs /backup/nfs

    start agent archive run -p $DIR
    start status archive status -p $DIR
    start drill recover --drill $KIT
    start policy archive policy -p $DIR $CONFIG/policy.yaml
    start kit archive kit -p $DIR /root/new.kit
    start setup setup --policy $CONFIG/policy.yaml $DIR

    ends status 0; says 'target near: .*does not respond'
    for name in drill policy kit setup; do
      ends $name 1; says 'target near: /backup/link/store does not respond'
    done

    timeout 150 sha256sum -c sum
    kill $(cat agent.pid); ends agent 0

    # The way out that the refusals name.
    umount -lc /backup/remote
    start detached archive kit -p $DIR /root/new.kit; ends detached 0
    scoutfs umount $DIR`);
});

t.test('a FUSE mount hangs while in use, and is replaced', { skip: skipBindfs },
  async (t) => {
    passes(t, FUNCTIONS + String.raw`
      mount_remote() {
        bindfs -f -o attr_timeout=600,entry_timeout=600 /backup/{disk,remote} &>/dev/null &
        daemon=$!
        until grep -q /backup/remote /proc/mounts; do kill -0 $daemon; sleep 0.1; done
      }

      # Like an automount, the outer mount stays.
      mkdir -p /backup /scratch/outer/{disk,remote}; bindfs /scratch/outer /backup; mount_remote
      TARGETS="--target /backup/remote/store"
      create; sha256sum $DIR/link >sum
      start agent archive run -p $DIR

      scoutfs archive release $DIR/link; timeout $WAIT_S sha256sum -c sum
      kill -9 $(pgrep -P $(cat agent.pid) -f directory_child_main)
      scoutfs archive release $DIR/link; timeout $WAIT_S sha256sum -c sum
      scoutfs archive release $DIR/link

      stat /backup/remote/store; kill -STOP $daemon
      timeout 200 sha256sum -c sum & reader=$!
      start kit archive kit -p $DIR /root/new.kit
      ends kit 1; says 'does not respond'

      kill -0 $reader; umount -lc /backup/remote; mount_remote
      wait $reader

      pgrep -f directory_child_main; kill -9 $(cat agent.pid)
      timeout $WAIT_S sh -c 'while pgrep -f "directory_child_mai[n]"; do sleep 0.2; done'`);
  });

t.test('recover exits after the timeout of a target', { skip: skip || skipUnlessNightly() },
  async (t) => {
    passes(t, FUNCTIONS + String.raw`
      create; hang_like_nfs /backup/near
      start drill recover --drill $KIT
      WAIT_S=420 ends drill 1; says 'target near: .*no progress for 300 s'`);
  });

t.test('commands leave one process on a hung mount', { skip: skipBindfs }, async (t) => {
  passes(t, FUNCTIONS + String.raw`
    mkdir -p /backup/remote; TARGETS="--target /backup/remote/store"; create
    node ${HUNG_FUSE} /backup/remote &>/dev/null &
    until grep -q fuse.hung /proc/mounts; do kill -0 $!; sleep 0.1; done

    for name in first second third; do
      start $name archive status -p $DIR; ends $name 1; says 'target near: .*does not respond'
    done
    [ $(grep -lsa 'directory_child_mai[n]' /proc/[0-9]*/task/*/cmdline | cut -d/ -f3 | sort -u |
      wc -l) = 1 ]

    # That process is still blocked, but on a mount that is gone.
    umount -lc /backup/remote; mv /backup/{remote,disk}; mkdir /backup/remote
    bindfs /backup/{disk,remote}
    scoutfs archive release $DIR/link`);
});

t.test('a write cache that cannot be observed', { skip: skipBindfs },
  async (t) => {
    passes(t, String.raw`
      mkdir -p /backup/{disk,remote}; bindfs -o subtype=rclone /backup/{disk,remote}
      TARGETS="--target /backup/remote/store"; create
      exits 1 scoutfs archive release $DIR/link; says "mount it with '--vfs-cache-mode off'"

      start_agent
      timeout 100 sh -c 'until scoutfs doctor | grep "target near has an rclone write cache"
        do sleep 1; done'
      stop_agent

      umount /backup/remote; bindfs /backup/{disk,remote}
      scoutfs archive release $DIR/link`);
  });
