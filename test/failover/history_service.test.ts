/**
 * scoutfs-history@.service on a stock Debian, set up with the lines of docs/history.md. The view
 * follows the volume, and never keeps it from unmounting, restarting or shutting down.
 */
import t from 'tap';
import { manualBlock } from '../lib/doc_examples.js';
import { skipUnlessNightly } from '../lib/mounted.js';
import { SingleHost, sparseDevices } from '../lib/single_host.js';
import { skipWithoutStock, stockContainer } from '../lib/stock.js';

const UNIT = 'scoutfs-history@mnt-archive.service';
const VIEW = '/mnt/archive-history';

const SET_UP = `mkdir /backup
scoutfs setup ${sparseDevices('volume')} --target /backup/near /mnt/archive
systemctl mask --now scoutfs-doctor.timer
echo archived >/mnt/archive/file; scoutfs archive copy /mnt/archive/file
systemctl stop scoutfs-archive@mnt-archive; scoutfs archive run --once -p /mnt/archive
systemctl start scoutfs-archive@mnt-archive`;

const READ = `cat ${VIEW}/latest/file`;
const DOCTOR = 'scoutfs doctor --json || :';
const AS_USER = 'setpriv --reuid=1000 --regid=1000 --clear-groups';
const VIEW_MOUNTS = `grep -c ' ${VIEW} ' /proc/1/mounts || :`;
const KILL_DAEMON = 'kill -KILL $(cut -d " " -f 1 /run/scoutfs/.mounts/*/pid)';
/** Neither has an open file on the volume, but both keep the view busy. */
const USE_VIEW = `systemd-run -p WorkingDirectory=${VIEW}/latest/ sleep inf
systemd-run -p StandardInput=file:${VIEW}/latest/file sleep inf`;

const property = (name: string): string => `systemctl show --value -p ${name} ${UNIT}`;

t.test('the history service', { skip: skipUnlessNightly() || skipWithoutStock() }, async (t) => {
  const host = new SingleHost(t, stockContainer);
  await host.boot();
  await host.run('apt-get install -y /dev/mapper/*.deb');
  await host.run(SET_UP);

  const stateOfView = (): Promise<string> =>
    host.run(`{ ${property('ActiveState')}; ${VIEW_MOUNTS}; } | xargs`);

  /** Runs a script, and reads a file through the process that systemd starts afterwards. */
  const readAfterRestart = async (script: string): Promise<string> => {
    const earlier = await host.run(property('InvocationID'));
    await host.run(script);
    await host.until(`[ "$(${property('InvocationID')})" != '${earlier}' ] &&
      systemctl is-active ${UNIT}`);
    return host.run(READ);
  };

  await t.test('it has started only when the view is mounted', async (t) => {
    t.equal(await stateOfView(), 'inactive 0', 'setup does not enable it');

    t.equal(await host.run(manualBlock('history.md', 'systemctl enable') + READ), 'archived');
    await t.rejects(host.run(`${AS_USER} ${READ}`), /Permission denied/, 'it is private');
  });

  await t.test('a drop-in opens it to users', async (t) => {
    await host.run(`mkdir /etc/systemd/system/${UNIT}.d; cd /etc/systemd/system/${UNIT}.d
      echo '${manualBlock('history.md', '[Service]')}' >override.conf
      systemctl daemon-reload; systemctl restart ${UNIT}`);

    t.equal(await host.run(`${AS_USER} ${READ}`), 'archived');
  });

  await t.test('a crash of the view', async (t) => {
    t.equal(await readAfterRestart(`kill -KILL $(${property('MainPID')})`), 'archived');
    t.equal(await stateOfView(), 'active 1', 'the dead mount is gone');
  });

  await t.test('a restart of the daemon does not interrupt an open file', async (t) => {
    t.equal(await host.run(`{ scoutfs restart /mnt/archive >&2; cat; } <${VIEW}/latest/file`),
      'archived');
  });

  await t.test('a crash of the daemon', async (t) => {
    t.equal(await readAfterRestart(KILL_DAEMON), 'archived');
    t.equal(await host.run('cat /mnt/archive/file'), 'archived');
  });

  for (const [unmount, mount] of [['umount /mnt/archive', 'mount /mnt/archive'],
    ['systemctl stop mnt-archive.mount', 'systemctl start mnt-archive.mount']] as const) {
    await t.test(`${unmount}, while the view is in use`, async (t) => {
      await host.run(`${USE_VIEW}; ${unmount}`);
      await host.until(`${property('ActiveState')} | grep -xE 'inactive|failed'`);
      t.equal(await stateOfView(), 'inactive 0');
      t.equal(await host.run('ls /run/scoutfs/.mounts'), '', 'the daemon has exited');

      t.equal(await readAfterRestart(mount), 'archived', 'the view returns with the volume');
    });
  }

  await t.test('an unmounted view stays unmounted', async (t) => {
    await host.run(`umount ${VIEW}`);
    await host.until(`${property('SubState')} | grep -x dead`);

    t.equal(await stateOfView(), 'inactive 0');
  });

  await t.test('a target that returns after the start', async (t) => {
    await host.run('mv /backup/near /backup/away');
    await t.rejects(host.run(`systemctl start ${UNIT}`), /failed/);
    t.match(await host.run(DOCTOR), /its history view is down/);

    t.equal(await readAfterRestart('mv /backup/away /backup/near'), 'archived');
    t.notMatch(await host.run(DOCTOR), /history view/);
  });

  await t.test('a reboot while the view is in use', async (t) => {
    await host.run(`${USE_VIEW}; echo unsynced >/mnt/archive/last`);
    await host.shutDown();
    await host.boot();
    await host.until(`systemctl is-active ${UNIT}`);

    t.equal(await host.run(`${READ} /mnt/archive/last`), 'archived\nunsynced');

    const shutdown = await host.run(`journalctl -o cat | tac |
      sed -n '/Stopped scoutfs-shutdown/,/Stopping scoutfs-history/p'`);
    t.match(shutdown, /Unmounted mnt-archive.mount[^]*Stopped scoutfs-history/, 'it stops first');
    t.notMatch(shutdown, /timed out|SIGKILL|ordering cycle|scoutfs\S*: Failed/);
  });

  await t.test('removal of the package', async (t) => {
    await host.run('umount /mnt/archive; dpkg --purge scoutfs');

    t.equal(await stateOfView(), 'inactive 0');
    t.equal(await host.run("find /etc/systemd -type l -name 'scoutfs-history*'"), '');
  });
});
