/**
 * Makes a disposable host (example_host.ts) a member of a cluster, with a fake systemd.
 *
 * The script needs $DEVICES, and a function `setup` that writes its output and status to `out`.
 */

/** Every unit is active, but a dump fails. The test's shell stands for the fencing daemon. */
const SYSTEMCTL = String.raw`#!/bin/bash
case "$*" in
  *LoadState,*) shift 4; for unit; do
    [[ $unit = *dump@*timer && -e /run/no-dumps ]] && echo LoadState=masked
    printf '%s\n' LoadState=loaded UnitFileState=enabled ActiveState=active Result=success ''
  done;;
  *MainPID*fenced*) cat /run/fenced.pid;;
  show*fenced*|*UnitFileState*setup@*) echo enabled;;
  disable*setup@*) touch /run/setup-disabled;;
  reload*fenced*) cp /etc/scoutfs/fence-agents.conf /run/loaded;;
  start*dump@*service) exit 1;;
  start*archive.mount) mount /mnt/archive &>/run/mount.log;;
  stop*archive.mount) scoutfs umount /mnt/archive;;
  *ExecMainStatus*) echo 1;;
  *NeedDaemonReload*) echo no;;
  *LoadState*) echo loaded;;
esac`;

/** The only member of a cluster, whose table also lists 10.0.0.4. */
export const MEMBER = String.raw`
scoutfs mkfs -Q 0,10.0.0.1,12345 /dev/meta /dev/data
setup $DEVICES --target /backup/near; grep 'status 3' out
scoutfs archive run -p /mnt/archive >/dev/null 2>&1 &

TABLE=/etc/scoutfs/fence-agents.conf
echo SCOUTFS_FENCED_AGENTS=$TABLE >/etc/scoutfs/scoutfs-fenced.conf
touch /etc/scoutfs/mnt-archive/cluster.join
mkdir -p /run/systemd/system; trap : HUP; echo $$ >/run/fenced.pid
echo ${btoa(SYSTEMCTL)} | base64 -d >/.bin/systemctl
printf '#!/bin/sh\n! grep -qxFf /root/off || exit 2\n' >/root/agent
chmod +x /root/agent /.bin/systemctl
for n in 1 4; do echo "10.0.0.$n /root/agent plug=$n"; done >$TABLE
`;
