/**
 * Follows docs/guide.md on a stock Debian, from the installation to the recovery, and checks the
 * promises of docs/mounting.md, "Shutdown". A container and a virtual machine run the same steps.
 *
 * The oracle is a manifest from find and sha256sum.
 */
import type { Test } from 'tap';
import { FAILURES, JOB_KINDS, MOUNTED, compareSaved, release, saveFiles, startJob }
  from './stock_jobs.js';

interface Host {
  boot(): Promise<void>;
  shutDown(): Promise<void>;
  run(script: string): Promise<string>;
}

interface Storage {
  deb: string;
  /** Shell code that adds /backup to fstab. */
  makeTarget: string;
  /** Shell code that creates two blank devices. */
  makeDevices: string;
  /** The options that name them. */
  devices: string;
  /** Called while the host is off. */
  loseDevices(): void;
}

const FILL = `cd /mnt/archive; cp -a /usr/share/common-licenses /etc/pam.d .
  head -c 3M /dev/urandom >random; chown 1234:56 random; ln random link
  mkdir cold; for name in ${JOB_KINDS.join(' ')}; do seq 100000 >cold/$name; done`;
const MANIFEST = String.raw`cd /mnt/archive
  list() { find . -path ./.scoutfs-archive -prune -o "$@"; }
  list -type d -printf '%p %U:%G %m\n' -o -printf '%p %y %U:%G %m %n %s %T@ %l\n'
  list -type f -exec sha256sum {} +`;
const TIMED_JOBS = String.raw`timers=$(systemctl list-timers | grep -oE 'scoutfs-dump\S*service')
  systemctl start $timers scoutfs-scrub plocate-updatedb logrotate fstrim systemd-tmpfiles-clean`;
/** No unmount reaches the copy of recover's own mount that this namespace gets. */
const LATE_CONTAINER = `systemd-run -u late sh -c '
  until grep -q "/[.]recover/.* rw," /proc/mounts; do sleep 0.2; done; exec unshare -m sleep inf'`;
const READ_RELEASED = 'seq 100000 | cmp - cold/$name';
const WRITE = 'echo $round >>/mnt/archive/$name.log';

const sortedLines = (text: string): string[] => text.split('\n').sort();

async function rebootUnderJobs(t: Test, host: Host): Promise<void> {
  const atStop = `${READ_RELEASED}; ${saveFiles('$name')}`;
  await host.run(JOB_KINDS.map((kind) => startJob(kind, atStop, WRITE)).join('\n'));
  await host.shutDown();
  await host.boot();
  await host.run(MOUNTED);

  for (const kind of JOB_KINDS) {
    await t.resolves(host.run(`seq $(cat ${kind}.done) | cmp - /mnt/archive/${kind}.log
      ${compareSaved(kind)}`), `the ${kind} job has read a released file, and lost nothing`);
  }
  t.match(await host.run('journalctl -q --merge -o cat'), new RegExp(['the agent has stopped',
    'Unmounted mnt-archive', 'Stopping networking'].join('[^]*')), 'the order of the shutdown');
  t.equal(await host.run(FAILURES), '', 'the reboot was clean');
}

async function upgrade(t: Test, host: Host, deb: string): Promise<void> {
  await host.run(`exec 3>/mnt/archive/open; echo before >&3
    apt-get install -y --reinstall ${deb} 3>&-
    scoutfs restart /mnt/archive 3>&-; echo after >&3
    scoutfs setup /mnt/archive; ${MOUNTED}`);

  t.equal(await host.run('cat /mnt/archive/open'), 'before\nafter', 'a file stays open');
  t.equal(await host.run('scoutfs doctor --quiet || echo "status $?"'), '', 'the host is healthy');
}

async function mountByHand(t: Test, host: Host): Promise<void> {
  t.equal(await host.run("umount /mnt/archive 2>&1; pgrep -f '^[^ ]*node .*daemon_main' || :"),
    'umount: /mnt/archive: stopped the archive agent', 'umount waits for the daemon');

  const session = await host.run(`mount /mnt/archive; ${MOUNTED}; echo $XDG_SESSION_ID`);
  t.match(session, /^\w+$/, 'the login is a session of logind');
  // The scope has ended already if no process is left in it.
  await host.run(`systemctl stop session-${session}.scope || :`);
  await t.resolves(host.run('cat /mnt/archive/open'), 'a mount outlives its login');
}

export async function followGuide(t: Test, host: Host, storage: Storage): Promise<void> {
  const { deb, devices, makeDevices } = storage;
  await host.boot();
  await host.run(`apt-get install -y ${deb}; ${makeDevices}
    mkdir /backup; ${storage.makeTarget}; systemctl daemon-reload; mount /backup`);
  t.match(await host.run(`scoutfs setup ${devices} --encrypt --target /backup/near /mnt/archive`),
    '/mnt/archive is ready');
  await host.run(`${FILL}; ${release('cold')}; ${TIMED_JOBS}`);

  await rebootUnderJobs(t, host);
  await upgrade(t, host, deb);
  await mountByHand(t, host);

  const manifest = await host.run(MANIFEST);
  await host.run(`${release('.')}\n${startJob('login', `${READ_RELEASED}; mv cold renamed`)}`);
  t.equal(await host.run(FAILURES), '', 'no unit has failed before the disaster');
  await host.shutDown();

  storage.loseDevices();
  await host.boot();
  await host.run(`${makeDevices}; ${LATE_CONTAINER}
    scoutfs recover --yes scoutfs-mnt-archive.kit ${devices} /mnt/archive`);

  t.strictSame(sortedLines(await host.run(MANIFEST)),
    sortedLines(manifest.replaceAll('./cold', './renamed')),
    'every file is back, with the rename that was made during the shutdown');
  t.equal(await host.run('systemctl start scoutfs-doctor; systemctl --failed --no-legend'), '',
    'no unit is failed after the recovery');
}
