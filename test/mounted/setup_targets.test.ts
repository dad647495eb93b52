/** `scoutfs setup` does not accept a host that could not read the released files. */
import t from 'tap';
import { block, runPage, skipWithoutHost } from '../lib/example_host.js';

const skip = skipWithoutHost();

/** Every unit is active, and dumps are off. The test's shell stands for the fencing daemon. */
const SYSTEMCTL = String.raw`#!/bin/bash
case "$*" in
  *LoadState,*) shift 4; for unit; do
    [[ $unit = *dump@*timer ]] && echo LoadState=masked
    printf '%s\n' LoadState=loaded UnitFileState=enabled ActiveState=active Result=success ''
  done;;
  *MainPID*fenced*) cat /run/fenced.pid;;
  show*fenced*) echo enabled;;
  *LoadState*) echo loaded;;
esac`;

/** A host with a running agent, whose only quorum slot has this address. */
const hostAt = (addr: string): string => String.raw`
  umask 077; rm -rf /etc/scoutfs; CONFIG=/etc/scoutfs/mnt-archive
  setup() { scoutfs setup "$@" /mnt/archive >out 2>&1 || echo "status $?" >>out; cat out; }
  scoutfs mkfs -Q 0,${addr},12345 /dev/meta /dev/data
  setup --meta /dev/meta --data /dev/data --target /backup/near --encrypt; grep 'status 3' out
  scoutfs archive run -p /mnt/archive >/dev/null 2>&1 &

  mkdir -p /run/systemd/system; trap : HUP; echo $$ >/run/fenced.pid
  echo ${btoa(SYSTEMCTL)} | base64 -d >/.bin/systemctl; chmod +x /.bin/systemctl`;

t.test('a single host without its encryption key', { skip }, async (t) => {
  const { status, output } = runPage(block(`${hostAt('127.0.0.1')}
    mv $CONFIG/archive.age .
    setup; grep 'status 1' out; grep 'archive.age.*scoutfs archive kit --install' out

    scoutfs archive kit --install /root/scoutfs-mnt-archive.kit
    setup; grep 'is ready' out`));
  t.equal(status, 0, 'the script succeeds', { output });
});

t.test('a join with a copy of a directory target', { skip }, async (t) => {
  const { status, output } = runPage(block(String.raw`${hostAt('10.0.0.1')}
    printf '#!/bin/sh\ncat >/dev/null\n' >/root/agent; chmod +x /root/agent
    echo 10.0.0.1 /root/agent plug=1 >table; touch $CONFIG/cluster.join
    setup --fence table; grep 'is ready' out; cp $CONFIG/cluster.join join

    # An outage of the target does not spoil the join file.
    mv /backup/{near,away}; setup; cmp $CONFIG/cluster.join join; mv /backup/{away,near}

    # A later target reaches the join file, and a host that lacks its storage is not ready.
    setup --target /backup/more; grep 'other host, mount .* --target near2=/backup/more' out
    grep -v ' ' $CONFIG/cluster.join | base64 -d | grep -q /backup/more
    mv /backup/{more,away}
    setup --target near2=/backup/more; grep 'mount the same storage' out; grep 'status 1' out
    sleep 2; cp -a /backup/{away,more}
    setup --target near2=/backup/more; grep 'near2: .* is a copy' out; grep 'status 1' out
    rm -r /backup/more; mv /backup/{away,more}
    setup --target near2=/backup/more; grep 'is ready' out
    mv /backup/{more,away}
    scoutfs umount /mnt/archive; : >/etc/fstab; sleep 2

    mv /backup/{near,original}; cp -a /backup/{original,near}
    setup -n --join join; grep 'target near: .* is a copy' out; grep 'status 1' out
    setup -n --join join --force; grep 'is a copy' out; grep 'status 1' out

    rm -r /backup/near
    setup -n --join join --force; grep 'Dry run' out
    mv /backup/{original,near}
    setup -n --join join; grep 'Dry run' out

    # A cloned disk has the same ctimes, under another kernel.
    echo other >boot_id; mount --bind boot_id /proc/sys/kernel/random/boot_id
    setup -n --join join; grep 'is a copy.* local disk' out`));
  t.equal(status, 0, 'the script succeeds', { output });
});
