/**
 * On a host that boots systemd, without `setup` and with no unit enabled: which mounts get an
 * archive agent (docs/archiver.md), a crash of a mount that is not the leader, and the package's
 * upgrade and removal. /mnt/b stands for the mount of a second host.
 */
import t from 'tap';
import { skipUnlessNightly } from '../lib/mounted.js';
import { SingleHost, skipWithoutSingleHost } from '../lib/single_host.js';

const PREPARE = `cd /dev/mapper; truncate -s 64G meta data; mkdir /mnt/{a,b}
scoutfs mkfs -Q 0,127.0.0.1,12345 meta data
cat >/etc/fstab <<END
$PWD/data /mnt/a scoutfs metadev_path=$PWD/meta,quorum_slot_nr=0,_netdev,nofail 0 0
$PWD/data /mnt/b scoutfs metadev_path=$PWD/meta,_netdev,nofail 0 0
END
systemctl daemon-reload; systemctl start mnt-a.mount; systemctl start mnt-b.mount
echo 'targets: {near: {folder: /root/near}}' >/root/policy; echo text >/mnt/a/file`;

const LOG = '/var/log/scoutfs/scoutfs.log';
/** Prints the rid. */
const CRASH_B = `cd $(dirname $(grep -lx /mnt/b /run/scoutfs/.mounts/*/mount_point))
cat rid; : >${LOG}; kill -KILL $(cut -d ' ' -f 1 pid)`;

const agentState = (name: string): string =>
  `systemctl show --value -p ActiveState scoutfs-archive@mnt-${name}`;
const hasLogged = (name: string, text: string): string => `journalctl _SYSTEMD_INVOCATION_ID=$(
  systemctl show --value -p InvocationID scoutfs-supervisor@mnt-${name}) | grep '${text}'`;

t.test('supervised mounts', { skip: skipUnlessNightly() || skipWithoutSingleHost() }, async (t) => {
  const host = new SingleHost(t);
  await host.install();
  await host.run(PREPARE);

  await t.test('a crashed mount returns only after it was fenced', async (t) => {
    await host.until(hasLogged('b', 'watching'));
    const rid = await host.run(CRASH_B);
    await host.until(hasLogged('b', 'mounted again'));
    t.match(await host.run(`cat ${LOG}`),
      new RegExp(`${rid} .*fencing[^]*mounted \\S+ at /mnt/b`));
  });

  await t.test('an unmount cancels the wait for fencing', async (t) => {
    const rid = await host.run(CRASH_B);
    await host.until(`journalctl -u mnt-b.mount | grep 'waiting for.*${rid}' ||
      grep '${rid} .*fencing' ${LOG}`);
    t.equal(await host.run(`systemctl stop mnt-b.mount; findmnt /mnt/b || :
      pgrep -fc '^[^ ]*node .*daemon_main'`), '1');
    await host.run('systemctl start mnt-b.mount');
  });

  await t.test('a new archive', async (t) => {
    t.equal(await host.run(agentState('a')), 'inactive', 'no agent without an archive');
    await host.run(`cd /mnt/a; scoutfs archive init /root/policy
      scoutfs archive copy file; scoutfs archive release file`);
    t.equal(await host.run(agentState('a')), 'active', 'init starts the agent');
    t.equal(await host.run('timeout 60 cat /mnt/b/file'), 'text', 'and a read on another mount');
    await host.run('umount /mnt/b');
  });

  await t.test('an upgrade', async (t) => {
    await t.rejects(host.run('dpkg -r scoutfs'), /unmount all volumes/, 'removal is refused');
    await host.run('umount /mnt/a; dpkg -i /dev/mapper/*.deb; mount /mnt/a');
    await t.resolves(host.until(`${agentState('a')} | grep -x active`), 'starts with the mount');
  });

  await t.test('a read-only mount', async (t) => {
    await host.run('mount -o ro /mnt/b');
    await host.until(hasLogged('b', 'read-only'));
    t.equal(await host.run(`${agentState('b')}; umount /mnt/b`), 'inactive');
  });

  await t.test('a loaded dump', async (t) => {
    await host.run(`umount /mnt/a; cd /dev/mapper; scoutfs dump-metadata meta dump
      rm meta data; truncate -s 64G meta data; scoutfs load-metadata --offline dump meta data
      mount /mnt/a`);
    await host.until(hasLogged('a', 'loaded'));
    t.equal(await host.run(agentState('a')), 'inactive', 'it does not take the archive unasked');
    await host.run('scoutfs archive takeover -p /mnt/a');
    await t.resolves(host.until(`${agentState('a')} | grep -x active`), 'takeover starts it');
    t.equal(await host.run('timeout 60 cat /mnt/a/file'), 'text');
  });

  await t.test('removal', async (t) => {
    await host.run('systemctl enable scoutfs-archive@mnt-a; umount /mnt/a; dpkg -r scoutfs');
    t.equal(await host.run(`find /etc/systemd -name 'scoutfs*'
      systemctl list-units --no-legend 'scoutfs*'`), '', 'leaves no unit and no link');
  });
});
