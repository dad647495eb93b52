/**
 * The less common cases of docs/mounting.md, "Shutdown", in a stock Debian container. The oldest
 * supported release sets the host up and mounts the volume. stock_guide.ts has the common cases.
 */
import { join } from 'node:path';
import t from 'tap';
import { skipUnlessNightly } from '../lib/mounted.js';
import { buildReleasePackage } from '../lib/packages.js';
import { SingleHost, sparseDevices } from '../lib/single_host.js';
import { skipWithoutFullStock, stockContainer } from '../lib/stock.js';
import { OLDEST_RELEASE, skipWithoutCommit } from '../release/build.js';
import { FAILURES, MOUNTED, compareSaved, release, saveFiles, startJob } from './stock_jobs.js';

const READ_RELEASED = 'seq 100000 | cmp - cold';
const FORGET_LOGS = 'journalctl -q --rotate --vacuum-size=1; : >/var/log/scoutfs/scoutfs.log';
const OTHER = '/dev/mapper/other';
const OTHER_OPTIONS = `metadev_path=${OTHER}.meta,quorum_slot_nr=0`;
const DEPENDENT_OPTIONS = '_netdev,nofail,x-systemd.requires-mounts-for=/mnt/archive';

/** The target is a FUSE mount whose daemon belongs to its mount unit. */
const SET_UP = `apt-get install -y ./old/*.deb; mkdir /nas /backup /mnt/{other,client,bound,image}
echo /nas /backup fuse.bindfs _netdev,nofail >>/etc/fstab
systemctl daemon-reload; systemctl start backup.mount
scoutfs setup ${sparseDevices('volume')} --target /backup/near /mnt/archive
systemctl mask --now scoutfs-doctor.timer
seq 100000 >/mnt/archive/cold
truncate -s 64G ${OTHER}.{meta,data}; scoutfs mkfs -Q 0,127.0.0.1,12400 ${OTHER}.{meta,data}`;

/** A local mount, which systemd would stop after the network, and a client that fstab lacks. */
const MORE_MOUNTS = `echo ${OTHER}.data /mnt/other scoutfs ${OTHER_OPTIONS},noauto >>/etc/fstab
systemctl daemon-reload; systemctl start mnt-other.mount
scoutfs mount -o metadev_path=${OTHER}.meta ${OTHER}.data /mnt/client
mkdir /mnt/archive/inner; mount -t tmpfs none /mnt/archive/inner
mount --bind /mnt/archive /mnt/bound`;

/** Each records the mounted volumes when it stops. Like an NFS server, `share` precedes a mount. */
const SERVICES = `service() {
  systemd-run -u "$@" -p ExecStop="sh -c 'ls /run/scoutfs/.mounts >/root/$1.saw'" sleep inf
}
service vpn; service store -p Before=scoutfs-shutdown.service
service share -p Before=backup.mount -p RequiresMountsFor=/mnt/archive \\
  -p ExecStop='cp /mnt/archive/cold /root/share.read'
sed -i '/archive scoutfs/s/nofail/&,x-systemd.after=vpn.service/' /etc/fstab
systemctl daemon-reload; systemctl restart mnt-archive.mount; ${MOUNTED}; rm share.read`;

const STACKED = `cd /mnt/archive; mkdir -p stacked; [ -e up.meta ] ||
  { truncate -s 9G up.{meta,data}; scoutfs mkfs -A -Q 0,127.0.0.1,12500 up.{meta,data} >&2; }
scoutfs mount -o metadev_path=up.meta,quorum_slot_nr=0 up.data stacked`;

const skip = skipUnlessNightly() || skipWithoutFullStock() || skipWithoutCommit(OLDEST_RELEASE);

t.test('shutdown', { skip }, async (t) => {
  const host = new SingleHost(t, stockContainer);
  buildReleasePackage(OLDEST_RELEASE, join(host.machine.root, 'root/old'));
  await host.boot();
  await host.run(SET_UP);

  const reboot = async (): Promise<void> => {
    await host.run(FORGET_LOGS);
    await host.shutDown();
    await host.boot();
    await host.run(MOUNTED);
  };
  const startReader = (kind: 'login' | 'ordered', stem: string): Promise<string> =>
    host.run(`${release('cold')}\n${startJob(kind, `${READ_RELEASED}; ${saveFiles(stem)}`)}`);

  await t.test('a mount that was made by hand is protected after a package upgrade', async (t) => {
    await host.run(`umount /mnt/archive; mount /mnt/archive; ${MOUNTED}`);
    await host.run('dpkg -i /dev/mapper/*.deb');
    await startReader('login', 'upgraded');
    await reboot();

    await t.resolves(host.run(compareSaved('upgraded')));
    t.equal(await host.run(FAILURES), '');
  });

  await t.test('a stop of the mount unit keeps the agent for its dependents', async (t) => {
    await startReader('ordered', 'stopped');
    await host.run(`systemctl stop mnt-archive.mount; systemctl start mnt-archive.mount
      ${MOUNTED}`);

    await t.resolves(host.run(compareSaved('stopped')));
  });

  await t.test('a stop of the shutdown unit unmounts nothing', async (t) => {
    await host.run('systemctl stop scoutfs-shutdown');
    await t.resolves(host.run(`cd /mnt/archive; ${READ_RELEASED}`));

    t.match(await host.run('scoutfs doctor || :'), 'a shutdown can lose recent changes');
    t.equal(await host.run('scoutfs setup /mnt/archive >&2; systemctl is-active scoutfs-shutdown'),
      'active');
  });

  await t.test('a change of the runlevel keeps the agent and the supervisor', async (t) => {
    await host.run(`${release('cold')}; systemctl isolate multi-user.target`);

    const states = 'systemctl is-active scoutfs-{archive,supervisor}@mnt-archive || :';
    t.equal(await host.run(states), 'active\nactive');
    await t.resolves(host.run('seq 100000 | timeout 60 cmp - /mnt/archive/cold'));
  });

  await t.test('a forking service keeps its daemon', async (t) => {
    await host.run(`systemd-run -u own -p Type=forking \\
      scoutfs mount -o ${OTHER_OPTIONS} ${OTHER}.data /mnt/other; mountpoint /mnt/other`);

    t.equal(await host.run('systemctl stop own; findmnt /mnt/other || :'), '');
  });

  await t.test('several volumes, a bind mount and an inner mount', async (t) => {
    await host.run(`${MORE_MOUNTS}
      ${startJob('unordered', `${saveFiles('/mnt/bound/bound')}; echo last >/mnt/client/file`)}`);
    await reboot();

    await t.resolves(host.run(compareSaved('bound')));
    t.equal(await host.run('mount /mnt/other; cat /mnt/other/file; umount /mnt/other'), 'last');
    // systemd reports a cycle for any local mount inside a network mount.
    t.equal(await host.run(`{ ${FAILURES}; } | sed '/ordering cycle/d'`), '');
  });

  await t.test('a mount point that is too long for the name of a unit', async (t) => {
    const dir = `/mnt/${'é'.repeat(40)}`;
    const mount = `mkdir -p ${dir}; scoutfs mount -o ${OTHER_OPTIONS} ${OTHER}.data ${dir}`;
    t.notMatch(await host.run(`${mount} 2>&1`), 'shutdown');
    await host.run(startJob('leftover', `echo long >${dir}/file`));
    await reboot();

    t.equal(await host.run(`${mount}; cat ${dir}/file; umount ${dir}`), 'long');
    t.equal(await host.run(FAILURES), '');
  });

  await t.test('a volume in files of another', async (t) => {
    await host.run(`${STACKED}\n${startJob('login', saveFiles('stacked/file'))}`);
    await reboot();

    await t.resolves(host.run(`${STACKED}; ${compareSaved('stacked/file')}
      umount stacked; rm up.{meta,data}`));
    t.notMatch(await host.run(FAILURES), /fenc|still busy|Failed/);
  });

  await t.test('services that are held back, and an image that keeps it busy', async (t) => {
    await host.run(`${SERVICES}; ${release('cold')}`);
    const mount = 'mount -o loop /mnt/archive/image /mnt/image';
    await host.run(`mkfs.ext4 -q /mnt/archive/image 16M; ${mount}
      ${startJob('leftover', 'echo last >/mnt/image/file')}`);
    await reboot();

    t.equal(await host.run(`${mount}; cat /mnt/image/file; umount /mnt/image`), 'last');
    t.notMatch(await host.run(FAILURES), /fenc/);
    t.equal(await host.run('cat vpn.saw store.saw'), '', 'what it needs stops after the volume');
    await t.resolves(host.run('seq 100000 | cmp - share.read'), 'a dependent has had the agent');
  });

  await t.test('an image in fstab, with the options that the manual gives', async (t) => {
    await host.run(`echo /mnt/archive/listed /mnt/image ext4 loop,${DEPENDENT_OPTIONS} >>/etc/fstab
      mkfs.ext4 -q /mnt/archive/listed 16M; systemctl daemon-reload; systemctl start mnt-image.mount
      ${startJob('login', 'echo last >/mnt/image/file')}`);
    await reboot();

    await host.until('mountpoint /mnt/image');
    t.equal(await host.run('cat /mnt/image/file'), 'last');
    t.equal(await host.run(FAILURES), '');
    await host.run(`systemctl stop mnt-image.mount
      sed -i /listed/d /etc/fstab; systemctl daemon-reload`);
  });

  await t.test('a dead target', async (t) => {
    await host.run(`${startJob('login', `${saveFiles('dead')}; mv cold moved`)}
      pkill -STOP -x bindfs`);
    await reboot();

    await t.resolves(host.run(compareSaved('dead')));
    t.match(await host.run('journalctl -t scoutfs-archive'), 'cannot write the last catalogue');
    t.notMatch(await host.run(FAILURES), /fenc|still busy|mnt-archive\.mount|scoutfs-shutdown/);
  });
});
