/**
 * What `scoutfs setup` refuses before it changes a host: members, fence tables, joins and the files
 * of an S3 target; and how a member records and repairs its fencing. The host has no systemd, or a
 * mock of it; failover/setup_cluster.test.ts builds real clusters.
 */
import type { Test } from 'tap';
import t from 'tap';
import { encodeKit } from '../../host/admin/kit/kit_format.js';
import { encodeJoinFile } from '../../host/admin/setup/join_file.js';
import { readPolicy } from '../../host/archiver.js';
import { parseIpv4 } from '../../host/env/net.js';
import { MEMBER } from '../lib/cluster_member.js';
import { block, runPage, skipWithoutHost } from '../lib/example_host.js';

const skip = skipWithoutHost();

const PRELUDE = String.raw`
umask 077; rm -rf /etc/scoutfs; for n in 2 3; do ip address del 10.0.0.$n/32 dev lo; done
DEVICES='--meta /dev/meta --data /dev/data'
# Arguments: a pattern for the error, and those of setup.
refuses() {
  local pattern=$1 status=0; shift
  scoutfs setup "$@" >out 2>&1 || status=$?; cat out
  [ $status = 1 ] && grep -qE -- "setup: .*$pattern" out && [ ! -e /etc/scoutfs -a ! -s /etc/fstab ]
}
setup() { scoutfs setup "$@" /mnt/archive >out 2>&1 || echo "status $?" >>out; cat out; }
`;

/** An S3 server that wants another region, and records the signature's key. */
const S3_SERVER = `http.createServer((request, response) => {
  fs.appendFileSync("requests", request.headers.authorization);
  response.writeHead(400)
    .end("<Error><Code>AuthorizationHeaderMalformed</Code><Region>eu-9</Region></Error>");
}).listen(9000, "127.0.0.1", () => fs.writeFileSync("requests", ""))`;

/** `node4 SCRIPT` runs on a blank host at 10.0.0.4, with the same devices and working directory. */
const NODE4 = String.raw`
mkdir -p /run/netns /scratch/node4/{run,var/lib}; cp -a /etc /scratch/node4; ip netns add node4
ip link add eth type veth peer eth netns node4; ip link set eth up; ip route add 10.0.0.4 dev eth
ip -n node4 address add 10.0.0.4/24 dev eth; for l in lo eth; do ip -n node4 link set $l up; done
export -f refuses setup; export DEVICES
node4() {
  nsenter --net=/run/netns/node4 unshare -mpf --mount-proc bash -ec "umount -il /mnt/archive
    for d in etc run var/lib; do mount --bind /scratch/node4/\$d /\$d; done; $1"
}
`;

function passes(t: Test, script: string): void {
  const { status, output } = runPage(block(PRELUDE + script));
  t.equal(status, 0, 'the script succeeds', { output });
}

t.test('--members', { skip }, async (t) => {
  passes(t, String.raw`
    NEW='--target /backup/near --members 10.0.0.1,10.0.0.2,10.0.0.3 /mnt/archive'
    printf '#!/bin/sh\n! tee -a /root/calls | grep -q password=wrong\n' >/root/agent
    chmod +x /root/agent; for n in 1 2 3; do echo "10.0.0.$n /root/agent plug=$n"; done >table

    refuses 'none of the addresses' $DEVICES --members 10.0.0.9 /mnt/archive
    refuses 'file on a local disk' --images /archive $NEW --fence table
    truncate -s 9G /scratch/small; refuses '3 hosts need 12' $DEVICES --meta /scratch/small $NEW
    refuses 'give --fence FILE' $DEVICES $NEW
    sed 3d table >short; refuses 'no line for 10.0.0.3' $DEVICES $NEW --fence short
    sed '2s/$/ password=wrong/' table >bad
    refuses 'cannot fence.*10.0.0.2: .*bad: line 2' $DEVICES $NEW --fence bad
    ip address add 10.0.0.7/32 dev lo; ip route add 10.0.0.3 dev lo src 10.0.0.7
    refuses 'connects from 10.0.0.7, which' $DEVICES $NEW --fence table
    sed -i '1s/ /,10.0.0.7 /' table
    refuses 'systemd is not running' $DEVICES $NEW --fence table
    [ $(grep action= /root/calls | sort -u) = action=status ]; [ $(stat -Lc %b /dev/meta) = 0 ]`);
});

t.test('--join', { skip }, async (t) => {
  const policy = readPolicy(Buffer.from('targets: {near: {folder: /backup/near}}\n'), 'policy');
  const file = encodeJoinFile({ fsid: 'abc', dir: '/mnt/archive', meta: '/dev/meta',
    data: '/dev/elsewhere', options: [], clusterKey: '', fenceTable: '',
    hosts: [parseIpv4('10.0.0.2')],
    kit: encodeKit({ ...policy, archiveId: null, createdMs: 0, files: [], spare: [] }) });

  passes(t, String.raw`
    echo '${file}' >join
    refuses 'none of the addresses that the cluster can fence' --join join
    ip address add 10.0.0.2/32 dev lo
    refuses 'is not the metadata device' --join join --force; [ $(stat -Lc %b /dev/meta) = 0 ]

    fsid=$(scoutfs mkfs -Q 0,10.0.0.2,1 -Q 1,10.0.0.3,1 -Q 2,10.0.0.4,1 /dev/meta /dev/data |
      sed -n 's/^ *fsid: *0*//p')
    refuses 'if the volume has been replaced' --join join
    payload=$(grep -v ' ' join | base64 -d | sed "1s/abc/$fsid/" | base64 -w 0)
    echo "scoutfs join file 1 $payload sha256: $(printf %s $payload | sha256sum)" >join

    ip address del 10.0.0.2/32 dev lo
    refuses 'members .10.0.0.2, 10.0.0.3, 10.0.0.4.*mistyped.* --members A,B,C' --join join
    ip address add 10.0.0.2/32 dev lo

    refuses 'elsewhere does not exist.* --data' --join join
    refuses 'mount the same storage at /backup/near' --join join --data /dev/data
    refuses 'volume of a cluster.* --join FILE' $DEVICES /mnt/archive

    ip route add 10.0.0.3 dev lo src 10.0.0.1
    refuses 'connects from 10.0.0.1, which the cluster cannot' --join join --data /dev/data
    ip route del 10.0.0.3

    # A line in fstab supplies the other device, and does not show that the host has joined.
    echo /dev/data /mnt/archive scoutfs metadev_path=/dev/meta,cluster_key=/root/key >/etc/fstab
    scoutfs setup --join join --data /dev/data >out 2>&1 || cat out
    grep 'mount the same storage' out`);
});

t.test('the fencing of a mounted member', { skip }, async (t) => {
  passes(t, MEMBER + String.raw`
    # The daemon has the table that was recorded, although a later step fails.
    echo plug=4 >/root/off
    setup; grep '^\[.*Record in the volume' out; grep 'setup: step' out; cmp $TABLE /run/loaded

    # The record has the hosts that were off, so it is renewed once they are on.
    setup -n; grep 'done Record in the volume' out
    : >/root/off; setup -n; grep '[0-9]\. Record in the volume' out

    # doctor reports a failed background setup only while its unit is enabled.
    touch /run/no-dumps; echo 10.0.0.5 /bin/false >>$TABLE
    setup; grep 'this host cannot fence' out; [ ! -e /run/setup-disabled ]
    scoutfs doctor -q >out || cat out; grep 'test of the fence devices has failed on 10.0.0.1' out
    sed -i 3d $TABLE; setup; grep 'is ready' out; [ -e /run/setup-disabled ]

    # A blocked cluster gets the new table, and nothing else.
    echo 'fence secs_since 1.0 rid 0a' >pending; mount --bind pending /run/scoutfs/f.*/debug/pending
    sed 's/agent plug=4/agent plug=5/' $TABLE >new; setup --fence new
    grep 'was blocked' out; grep 'status 5' out; grep '^\[1/1\] Install' out; cmp new /run/loaded`);
});

t.test('a new host that a member cannot fence does not stay mounted', { skip }, async (t) => {
  passes(t, NODE4 + MEMBER + String.raw`
    touch /root/off /run/no-dumps; setup; cp /etc/scoutfs/mnt-archive/cluster.join old.join
    sed -i 2d $TABLE; setup; grep 'is ready' out

    node4 'mkdir -p /run/systemd/system; setup --join old.join
      grep "fencing of this host (10.0.0.4) is not verified on 10.0.0.1.*was unmounted" out
      grep "status 1" out; grep "^#.* /mnt/archive " /etc/fstab; [ -z "$(findmnt /mnt/archive)" ]'

    # The host gets the member's capacity.
    grep capacity=1P /scratch/node4/etc/fstab

    # A host that was mounted by hand stays mounted, and doctor finds it.
    node4 'sed -i "s/^#//" /etc/fstab; mount /mnt/archive
      scoutfs setup --dry-run /mnt/archive >plan; grep "done Mount" plan
      [ -z "$(grep "members can fence" plan)" ]; touch mounted; sleep infinity' &
    until [ -e mounted ]; do kill -0 $!; sleep 0.2; done
    scoutfs doctor -q >out || cat out; grep 'has no line for 10.0.0.4' out`);
});

t.test('a stored notification program that no longer works', { skip }, async (t) => {
  passes(t, MEMBER + String.raw`
    touch /root/off /run/no-dumps; PROGRAM='/root/a "%n"'
    install /bin/true "$PROGRAM"; setup --notify "$PROGRAM"; grep 'is ready' out
    install /bin/false "$PROGRAM"; setup --notify "$PROGRAM"; grep 'exited with status 1' out

    rm "$PROGRAM"; setup; grep "$PROGRAM is missing" out
    scoutfs doctor -q >out || cat out; grep "$PROGRAM is missing" out`);
});

t.test('the volume of another single host', { skip }, async (t) => {
  passes(t, NODE4 + String.raw`
    setup --members 10.0.0.1; grep 'setup --join FILE' out; grep 'status 2' out

    setup $DEVICES --target /backup/near; grep 'status 3' out
    node4 'refuses "in use by another host.* --join FILE" $DEVICES /mnt/archive'

    # The line of a former member.
    sed s/slot_nr=0/slot_nr=1/ /etc/fstab >/scratch/node4/etc/fstab
    node4 'setup; grep "volume of a single host.*setup --remove" out; [ ! -e /etc/scoutfs ]'`);
});

t.test('a mount that is cancelled without a quorum logs no error', { skip }, async (t) => {
  passes(t, String.raw`
    scoutfs mkfs -Q 0,127.0.0.1,7000 -Q 1,127.0.0.2,7000 -Q 2,127.0.0.3,7000 /dev/meta /dev/data
    scoutfs mount --log log -o metadev_path=/dev/meta,quorum_slot_nr=0 /dev/data /mnt/archive &
    until grep -s ^server /run/scoutfs/f.*/debug/pending; do sleep 0.2; done

    kill $!; wait $! || cat log
    grep 'cancelled by SIGTERM' log; [ $(grep -c ' error ' log) = 0 ]`);
});

t.test('the files and the region of an S3 target', { skip }, async (t) => {
  passes(t, String.raw`
    S3="$DEVICES --target http://127.0.0.1:9000/bucket --s3-keys keys /mnt/archive"
    printf '[%s]\naws_access_key_id = %s\naws_secret_access_key = dummy\n' a ADMIN b BACKUP >keys
    chown 1234 keys; node -e '${S3_SERVER}' &

    SUDO_UID=99 refuses 'belongs to user 1234' $S3
    export SUDO_UID=1234
    refuses 'select one with --profile NAME' $S3
    truncate -s 8G big; refuses 'ca file .*at most 1 MiB' $S3 --profile b --ca big

    until [ -e requests ]; do sleep 0.1; done
    refuses 'give --region eu-9' $S3 --profile b; grep Credential=BACKUP/ requests`);
});
