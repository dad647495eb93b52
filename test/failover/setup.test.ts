/**
 * Follows the guide's `setup` and docs/reference/setup.md on a host that boots systemd, with the
 * installed .deb and an encrypted Garage bucket: one `setup`, a killed daemon, a reboot whose first
 * mount fails, and a blank host that has only the kit. setup_cluster.test.ts covers clusters.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { parseExamples } from '../lib/doc_examples.js';
import { GARAGE_KEY_ID, GARAGE_SECRET, skipWithoutGarage, startGarage } from '../lib/garage.js';
import { repoDir } from '../lib/shared.js';
import { SingleHost, skipWithoutSingleHost } from '../lib/single_host.js';
import { until } from '../lib/until.js';

const KIT = '/root/scoutfs-mnt-archive.kit';
const SECRETS = `AGE-SECRET-KEY-1|${GARAGE_SECRET}`;
const READ = 'cd /mnt/archive; timeout 90 sha256sum dir/*';
const RELEASE = `cd /mnt/archive; scoutfs archive copy dir; scoutfs archive release dir; sync .
  [ $(scoutfs stat -s online_blocks dir/numbers) = 0 ]`;
const APP = `[Unit]
RequiresMountsFor=/mnt/archive
[Service]
ExecStart=sleep infinity
[Install]
WantedBy=multi-user.target`;

const blankDevices = (names: string): string =>
  `for d in ${names}; do truncate -s 64G /dev/mapper/$d; ln -s mapper/$d /dev/$d; done`;

/** The first block of the guide, which other tests skip, and the reference page of `setup`. */
function setupPages(): string {
  const read = (page: string): string => fs.readFileSync(join(repoDir, 'docs', page), 'utf8');
  const [firstBlock = ''] = /```sh\n.*?```\n/s.exec(read('guide.md')) ?? [];
  return firstBlock + read('reference/setup.md');
}

t.test('one host', { skip: skipWithoutSingleHost() || skipWithoutGarage() }, async (t) => {
  const garage = await startGarage();
  t.teardown(() => garage.stop());
  const host = new SingleHost(t);
  await host.forward(Number(new URL(garage.endpoint).port));
  const page = parseExamples(setupPages()
    .replace('https://s3.example.org/bucket', `${garage.endpoint}/${garage.bucket}`)
    .replace('eu-1', garage.region).replace('= ID', `= ${GARAGE_KEY_ID}`)
    .replace('= SECRET', `= ${GARAGE_SECRET}`)
    .replace('aws_access_key_id', '[default]\naws_access_key_id = UNUSED\n[archive]\n$&')
    .replace('--s3-keys s3.keys', '$& --profile archive'));
  const [setup = '', images = '', again = '', recover = '', takeover = '', undo = '', ...rest] =
    page.steps.map((step) => step.shell);
  t.strictSame([...page.errors, ...rest], [], 'every block runs');

  await host.install();
  await host.run(blankDevices('meta data'));
  await t.rejects(host.run(setup.replace(GARAGE_SECRET, 'wrong')), /setup: target far/);
  t.equal(await host.run('ls /etc/scoutfs; cat /etc/fstab; stat -Lc %b /dev/meta'), '0',
    'a wrong key leaves nothing behind');
  const output = await host.run(`exec 2>&1\n${setup}`);
  t.match(output, '/mnt/archive is ready');
  t.match(await host.run('findmnt --fstab -no OPTIONS /mnt/archive'), ',capacity=1P,data_wait=hard,');
  t.notMatch(await host.run(setup), '[1/', 'a second run has nothing to do');
  t.match(await host.run('scoutfs doctor || :'), /^note +setup .*no notifications(?![^]*^\w+ +setup )/m,
    'doctor misses only the notifications');
  // The faults below would fail its service on a slow machine.
  await host.run('systemctl mask --now scoutfs-doctor.timer');
  t.notMatch(output + await host.run('journalctl; cat /var/log/scoutfs/*'), new RegExp(SECRETS));
  t.equal(await host.run(`rm s3.keys; grep -rlE '${SECRETS}' /etc/{scoutfs,systemd,fstab} ${KIT} |
    xargs stat -c %a`), '600\n600\n600', 'secrets are in three private files');
  const kit = await host.run(`cat ${KIT}; rm ${KIT}`);
  t.notMatch(kit, 'UNUSED', 'the kit has only the keys of the profile');

  const sums = await host.run(`mkdir /mnt/archive/dir; cd /mnt/archive/dir; seq 500000 >numbers
    head -c 3M /dev/urandom >random; chown 1234:56 random; chmod 640 random; ${READ}`);
  await host.run(RELEASE);
  await host.run('kill -KILL $(cut -d " " -f 1 /run/scoutfs/.mounts/*/pid)');
  await host.until('journalctl -u scoutfs-supervisor@mnt-archive | grep "mounted again"');
  t.equal(await host.run(READ), sums, 'released files are readable after a crash');

  await host.run(`${RELEASE}; echo unsynced >last; : >/var/log/scoutfs/scoutfs.log`);
  await host.run(`echo '${APP}' >/etc/systemd/system/app.service; systemctl enable app
    mv /dev/mapper/{data,late}`);
  await host.shutDown();
  await host.boot();
  await host.until('systemctl is-failed mnt-archive.mount');
  await host.run('mv /dev/mapper/{late,data}');
  await host.until('mountpoint /mnt/archive && systemctl is-active app');
  t.equal(await host.run(READ), sums, 'and after a reboot');
  t.equal(await host.run('cd /mnt/archive; scoutfs archive copy last >&2; cat last'), 'unsynced');
  t.notMatch(await host.run('cat /var/log/scoutfs/*'), /fenc|recover/i, 'the shutdown was clean');
  t.notMatch(await host.run('scoutfs setup /mnt/archive'), '[1/', 'all services have started');

  await host.run(`mkdir -p /backup /{srv,dev/mapper}/scoutfs; mount --bind /{dev/mapper,srv}/scoutfs
    ${images}\necho kept >/mnt/projects/file; umount /mnt/projects; ${again}`);
  t.equal(await host.run('cat /mnt/projects/file'), 'kept', 'a second volume, on images');
  t.equal(await host.run(`umount /mnt/projects; scoutfs supervise --retry-mount /mnt/projects
    ls /mnt/projects; ${again.trim()} >&2`), '', 'the retry does not undo an unmount');
  t.notMatch(await host.run(`{ ${undo}\n} >&2; cat /etc/fstab /proc/mounts; systemctl list-timers`),
    /projects|meta\.img/, 'undone');
  await host.run(`echo SCOUTFS_FENCED_RUN=/bin/false >/etc/scoutfs/scoutfs-fenced.conf
    systemctl start scoutfs-fenced`);
  await host.until('journalctl -q -t scoutfs-fenced | grep watching');
  t.equal(await host.run('systemctl is-active scoutfs-fenced'), 'active', 'the fencing unit runs');
  t.equal(await host.run('systemctl --failed --no-legend --plain list-units "scoutfs*" "mnt*"'),
    '', 'no unit has failed');

  // The agent of the crashed daemon counts as running for about a minute, and keeps the lease.
  await until(async () => {
    const status = await host.run('sleep 2; scoutfs archive status --json -p /mnt/archive');
    const { agents } = JSON.parse(status) as { agents: { alive: boolean }[] };
    return agents.filter(({ alive }) => alive).length === 1;
  }, 'one agent is left', 180_000);
  await host.shutDown();
  host.machine.replaceDisk();
  await host.install();
  await host.run(`rm /dev/mapper/{meta,data}; ${blankDevices('newmeta newdata')}`);
  fs.writeFileSync(join(host.machine.root, KIT), `${kit}\n`, { mode: 0o600 });
  t.match(JSON.parse(await host.run(`scoutfs archive dumps --json --policy ${KIT}`)),
    { dumps: [{ targets: ['far'] }] }, 'the first dump is in the bucket');
  await host.run(recover);
  t.equal(await host.run(READ), sums, 'the kit alone brings the files back');
  t.equal(await host.run('stat -c %u:%g:%a /mnt/archive/dir/random'), '1234:56:640');
  t.match(await host.run('scoutfs archive status --json -p /mnt/archive'), /"recipients":\["age1/,
    'the objects are encrypted');
  t.notMatch(await host.run(recover), '[1/', 'a second recovery has nothing to do');
  t.match(await host.run(takeover), 'now owns the archive', 'setup had not taken it over');
});
