/**
 * The promises of docs/mounting.md, "After a daemon crash", for a plain fstab entry on a host that
 * boots systemd. The mount point needs escaping in fstab and in unit names.
 */
import t from 'tap';
import { isLinuxAtLeast } from '../../host/env/fuse/device.js';
import { skipUnlessNightly } from '../lib/mounted.js';
import { SingleHost, skipWithoutSingleHost } from '../lib/single_host.js';

const DIR = "'/mnt/my data-1'";
const NAME = String.raw`mnt-my\x20data\x2d1`;
const MOUNT = `'${NAME}.mount'`;
const SUPERVISOR = `'scoutfs-supervisor@${NAME}.service'`;
const AGENT = `'scoutfs-archive@${NAME}.service'`;
const DAEMON = "pgrep -of '^[^ ]*node .*daemon_main'";
const READABLE = `ls ${DIR}/file && stat -f ${DIR}`;
const state = (unit: string): string => `systemctl show --value -p ActiveState ${unit}`;
const is = (unit: string, wanted: string): string => `[ $(${state(unit)}) = ${wanted} ]`;

const PREPARE = String.raw`cd /dev/mapper; truncate -s 64G meta.img data; ln -s meta.img meta
scoutfs mkfs -Q 0,127.0.0.1,12345 meta data; mkdir ${DIR} /mnt/bound /mnt/parent
cat >/etc/fstab <<'END'
/dev/mapper/data /mnt/my\040data-1 scoutfs metadev_path=/dev/mapper/meta,quorum_slot_nr=0,${
  ['quorum_heartbeat_timeout_ms=2000', 'syncfs', '_netdev', 'nofail'].join()} 0 0
/mnt/my\040data-1 /mnt/bound none bind,noauto,_netdev 0 0
END
cat >/etc/systemd/system/app.service <<'END'
[Unit]
RequiresMountsFor="/mnt/my data-1"
[Service]
WorkingDirectory=/mnt/my data-1
ExecStart=sleep infinity
END
systemctl daemon-reload; systemctl start app mnt-bound.mount
echo 'targets: {near: {folder: /root/near}}' >/root/policy; cd ${DIR}; echo text >file
scoutfs archive init /root/policy; scoutfs archive copy file; scoutfs archive release file; sync .
systemctl enable --now ${AGENT}`;

async function crash(host: SingleHost, signal = 'KILL'): Promise<void> {
  await host.until(`${is(SUPERVISOR, 'active')} && journalctl _SYSTEMD_INVOCATION_ID=$(
    systemctl show --value -p InvocationID ${SUPERVISOR}) | grep "watching process $(${DAEMON})$"`);
  await host.run(`pid=$(${DAEMON}); kill -${signal} $pid; tail -s 0.1 --pid $pid -f /dev/null`);
}

/** Once the supervisor has exited and no job is queued, nothing is left that could mount. */
async function leftovers(host: SingleHost): Promise<string> {
  await host.until(`! ${state(`${SUPERVISOR} ${MOUNT} ${AGENT}`)} | grep -Ex 'active|.*ing' &&
    [ -z "$(systemctl list-jobs --no-legend)" ]`);
  return host.run(`${DAEMON} || true; findmnt ${DIR} || true`);
}

t.test('supervision', { skip: skipUnlessNightly() || skipWithoutSingleHost() }, async (t) => {
  const host = new SingleHost(t);
  await host.install();
  await host.run(PREPARE);

  await t.test('a crash with processes inside the mount', async (t) => {
    await host.run(`systemd-run -u writer bash -c "cd ${DIR}
      while :; do echo >${DIR}/written; sleep 0.005; done 2>/dev/null"`);
    await crash(host);
    await host.until(READABLE);
    await host.run('systemctl stop writer');
    t.equal(await host.run(`timeout 60 cat ${DIR}/file`), 'text', 'the agent stages again');
    t.match(await host.run(`journalctl -u ${SUPERVISOR}`), /daemon has died[^]*Failed with result/);
    t.equal(await host.run(`findmnt -n ${DIR} | wc -l`), '1', 'the dead mount is gone');
    t.equal(await host.run(`mount --bind --make-private / /mnt/parent; ls /mnt/parent${DIR}
      umount /mnt/parent`), '', 'no file has gone to the parent file system',
    { skip: !isLinuxAtLeast(6, 5) && 'needs Linux 6.5' });
    await t.resolves(host.until(`stat -f /mnt/bound/file && cat /mnt/bound/file &&
      cat /proc/$(systemctl show --value -p MainPID app)/cwd/file`), 'dependents are restarted');
    t.notMatch(await host.run(`systemctl show -p Before ${MOUNT}`), 'local-fs', 'still _netdev');
    await host.run('systemctl stop app mnt-bound.mount');
  });

  await t.test('an agent that exits comes back', async (t) => {
    const pid = `$(systemctl show --value -p MainPID ${AGENT})`;
    await host.until(`grep scoutfs-archive /proc/${pid}/comm`);
    t.equal(await host.run(`scoutfs archive release ${DIR}/file >/dev/null; pid=${pid}; kill $pid
      tail -s 0.1 --pid $pid -f /dev/null; timeout 60 cat ${DIR}/file`), 'text');
  });

  await t.test('an unmounted volume stays unmounted', async (t) => {
    for (const command of ['umount', 'scoutfs umount -f']) {
      await host.run(`${command} ${DIR}`);
      t.equal(await leftovers(host), '', command);
      await host.run(`mount ${DIR}`);
      await host.until(`${is(AGENT, 'active')} && ${is(SUPERVISOR, 'active')}`);
    }
  });

  await t.test('an unmount cancels the recovery', async (t) => {
    for (const command of [`umount ${DIR}`, `systemctl stop ${MOUNT}`]) {
      await crash(host);
      await host.until(DAEMON);
      await host.run(command);
      t.equal(await leftovers(host), '', command);
      await host.run(`systemctl start ${MOUNT}`);
    }
  });

  await t.test('an abort, and a missing device', async (t) => {
    await host.run(`systemctl stop ${AGENT}; mount -o remount,ro ${DIR}; mv /dev/mapper/meta{,.x}`);
    await crash(host, 'USR1');
    await host.until(`journalctl -u ${SUPERVISOR} | grep 'next attempt in 5 s'`);
    await t.rejects(host.run(`touch ${DIR}/new`), /not connected/);
    t.match(await host.run(`journalctl -u ${MOUNT}; mv /dev/mapper/meta{.x,}`), 'meta: No such');
    await host.until(READABLE);
    await t.rejects(host.run(`touch ${DIR}/new`), /Read-only/, 'it comes back as it was');
    t.equal(await host.run(state(AGENT)), 'inactive', 'a stopped agent stays stopped');
  });

  await t.test('the sixth crash leaves a failed unit', async (t) => {
    await host.run(`systemctl restart ${MOUNT}`);
    for (let i = 0; i < 6; i++) await crash(host);
    await host.until(is(SUPERVISOR, 'failed'));
    await t.rejects(host.run(READABLE), /not connected/);
    await host.run(`systemctl restart ${MOUNT}`);
    await t.resolves(host.until(`${READABLE} && ${is(SUPERVISOR, 'active')}`));
  });
});
