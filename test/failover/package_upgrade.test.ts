/**
 * On a host that boots systemd, the .deb is upgraded to a new build, and the mount is
 * restarted, while pgbench, a copy over SMB and a reader of released files run.
 */
import { execFileSync } from 'node:child_process';
import { join } from 'node:path';
import t from 'tap';
import { INSTALLATIONS } from '../../host/env/os/installations.js';
import { skipUnlessNightly, skipWithout } from '../lib/mounted.js';
import { OTHER_NODE, buildPackage } from '../lib/packages.js';
import { SingleHost, skipWithoutSingleHost, sparseDevices } from '../lib/single_host.js';

const AGENT = 'scoutfs-archive@mnt-archive.service';
const SUPERVISOR = 'scoutfs-supervisor@mnt-archive.service';
const DAEMON = '$(cut -d " " -f 1 /run/scoutfs/.mounts/*/pid)';
const OUTDATED = 'scoutfs doctor --json | grep -o "[^\\"]*outdated installation" || true';
const RESTART = 'scoutfs restart --json /mnt/archive';
const DATABASE = '-h /tmp -U postgres postgres';

const SERVERS = `cd /mnt/archive; chmod 755 .; install -d -o postgres pg; mkdir share
bin=$(ls -d /usr/lib/postgresql/*/bin | tail -n 1)
setpriv --reuid postgres $bin/initdb --no-sync --data-checksums pg
systemd-run -u database --uid postgres $bin/postgres -D $PWD/pg -k /tmp -c listen_addresses=
cat >/etc/samba/smb.conf <<END
[global]
interfaces = 127.0.0.1
bind interfaces only = yes
map to guest = bad user
load printers = no
[share]
path = /mnt/archive/share
guest ok = yes
force user = root
read only = no
END
mkdir -p /run/samba; systemd-run -u share smbd --foreground --no-process-group
seq 500000 | tee cold >/root/cold; scoutfs archive copy cold`;

/** Each runs until the file `stop` exists, and adds a line to `NAME.rounds` as it progresses. */
const LOADS = {
  pgbench: `until [ -e stop ]; do pgbench -n -c 2 -R 50 -T 5 ${DATABASE}; echo >&3; done`,
  smb: `until [ -e stop ]; do head -c 256K /dev/urandom; echo >&3; sleep 0.2; done | tee sent |
    smbclient -N //127.0.0.1/share -c "put - copy"; cmp sent /mnt/archive/share/copy`,
};

const background = (name: string, script: string): string => `(set +e
  bash -e -o pipefail -c '${script}'; echo $? >${name}.status) &>${name}.log 3>>${name}.rounds &`;

async function awaitProgress(host: SingleHost): Promise<void> {
  await host.run('truncate -s 0 {pgbench,smb}.rounds');
  for (const name of Object.keys(LOADS)) {
    await host.until(`[ -s ${name}.rounds ] || [ -e ${name}.status ]`);
  }
}

async function startLoads(host: SingleHost): Promise<void> {
  await host.run(`mkdir /backup
    scoutfs setup ${sparseDevices('volume')} --target /backup/near /mnt/archive; ${SERVERS}`);
  await host.until('pg_isready -h /tmp && smbclient -N //127.0.0.1/share -c ls');
  await host.run(`pgbench -i ${DATABASE}`);

  for (const [name, script] of Object.entries(LOADS)) await host.run(background(name, script));
  await awaitProgress(host);
}

/** The agent is stopped until systemd terminates it, so the reader waits during both restarts. */
async function startReader(host: SingleHost): Promise<void> {
  await host.run(`scoutfs archive release /mnt/archive/cold
    kill -STOP $(systemctl show --value -p MainPID ${AGENT})
    ${background('reader', 'cmp cold /mnt/archive/cold')}`);
  await host.until('grep -w read /run/scoutfs/*/waiting_threads');
}

const skip = skipUnlessNightly() || skipWithoutSingleHost() || skipWithout('pgbench') ||
  skipWithout('smbd') || skipWithout('smbclient');

t.test('a package upgrade under load', { skip }, async (t) => {
  const node = execFileSync(OTHER_NODE, ['--version'], { encoding: 'utf8' }).trim();
  const host = new SingleHost(t);
  buildPackage(join(host.machine.root, 'root/new'), 'deb');
  await host.install();
  await startLoads(host);
  const pid = await host.run(`echo ${DAEMON}`);
  const nodeOfDaemon = `$(readlink /proc/${pid}/exe) --version`;

  t.match(await host.run('dpkg -i new/*.deb'), 'scoutfs restart /mnt/archive', 'the next step');
  await host.run('/usr/libexec/scoutfs/update-installations prune');
  t.equal(await host.run(nodeOfDaemon), node, 'the daemon keeps its installation');
  const outdated = await host.run(OUTDATED);
  for (const name of ['its daemon', 'scoutfs archive', 'scoutfs supervise']) {
    t.match(outdated, name, `doctor names ${name}`);
  }

  await startReader(host);
  const result = await host.run(RESTART);
  t.comment(result);
  t.hasStrict(JSON.parse(result), { node, restarted_units: [AGENT, SUPERVISOR] }, 'the restart');
  await host.run(`test /proc/${pid}/exe -ef /usr/libexec/scoutfs/node`);
  t.equal(await host.run(OUTDATED), '', 'nothing is outdated');
  t.equal(await host.run(`ls -d ${INSTALLATIONS}/*-* | wc -l`), '1', 'one installation is left');

  await awaitProgress(host);
  await host.run('touch stop');
  for (const name of [...Object.keys(LOADS), 'reader']) {
    await host.until(`[ -s ${name}.status ]`);
    t.equal(await host.run(`cat ${name}.status`), '0', `${name} has had no error`,
      { output: await host.run(`tail ${name}.log`) });
  }
  t.notMatch(await host.run('journalctl -u database'), /ERROR|PANIC|WARNING/, 'nor has PostgreSQL');

  await host.run(`systemctl stop database share ${AGENT}
    ${background('agent', 'scoutfs archive run -p /mnt/archive')}`);
  await host.until('[ -s agent.log ]');
  t.match(JSON.parse(await host.run(`mount --bind -o ro /usr /usr; ${RESTART}; umount -l /usr`)),
    { restarted_units: [SUPERVISOR], warnings: [/archive agent .* still runs the old program/] },
    'a restart with a read-only /usr, and an agent outside systemd');
  await t.rejects(host.run('dpkg -r scoutfs'), /unmount all volumes/, 'removal is refused');
  t.equal(await host.run(`systemctl is-active ${AGENT} || true`), 'inactive', 'the stopped unit');

  await t.resolves(host.run(`umount /mnt/archive; scoutfs check /dev/mapper/volume.{meta,data}
    dpkg -r scoutfs; test ! -e /usr/libexec/scoutfs`), 'check and removal');
});
