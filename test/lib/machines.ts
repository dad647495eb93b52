/**
 * Hosts that boot, lose power and boot again: node1.example.com, node2.example.com and so on.
 *
 * Each runs systemd as process 1 in namespaces of its own, on the network of `NetHosts`, with
 * shared mount propagation. Its disk is an overlay, and survives a power cut; /run, /tmp and /dev
 * do not. /sys and /proc/sys are read-only, so a host cannot reconfigure the machine.
 *
 * The default system is this machine's, without Node. It starts only journald, a sandboxed service
 * and the units that a test enables. stock.ts has a whole distribution.
 *
 * Three things are substitutes: the shared devices are image files; there is no udev, so
 * dependencies on device units are dropped; and `scp` copies between the hosts' /etc directly.
 */
import { execFileSync, spawn, spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { Background } from './background.js';
import { mountsBelow } from './clustermounts.js';
import type { NetHosts } from './netns.js';
import { SYSTEMD, controlGroups } from './systemd.js';
import { until } from './until.js';

const PATH = '/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin';
const COMMAND_TIMEOUT_MS = 240_000;

/** The operating system of a machine. */
export interface System {
  tree: string;
  /** Runs chrooted into a new disk. $1 is the host name, and $2 the address. */
  prepare: string;
  /** The words that run one command line in a login. Without them, tests enter the namespaces. */
  login?: (address: string) => string[];
}

/** @param dir a temporary directory */
export type SystemMaker = (dir: string, net: NetHosts) => System;

/**
 * Shell code for `System.prepare`. It keeps the dump, the scrub and the system's own scheduled jobs
 * from starting, so that a test does not depend on the time of day. A test starts those it needs.
 */
export const POSTPONE_TIMERS = String.raw`
enabled=$(find /etc/systemd/system -name '*.timer' -printf '%f ')
for timer in scoutfs-{dump@,scrub}.timer $enabled; do
  dir=/usr/local/lib/systemd/system/$timer.d; mkdir -p $dir
  printf '[Timer]\nOnCalendar=\nOnCalendar=2199-01-01\n' >$dir/test.conf
done`;

const MINIMAL: System = { tree: '/', prepare: String.raw`set -e
rm -rf /{etc,lib}/systemd/system/*.wants /var/lib/apt/lists/* /etc/apt/sources.list{,.d/*} \
  /var/lib/man-db/auto-update /usr/{,local/}bin/node /etc/scoutfs /var/log/scoutfs
${POSTPONE_TIMERS}
mkdir -p /etc/systemd/system{/multi-user.target.wants,-generators}
printf '[Service]\nPrivateMounts=yes\nExecStart=tail -f /dev/null\n' \
  >/lib/systemd/system/sandboxed.service
ln -s /lib/systemd/system/{remote-fs.target,systemd-journald.service,sandboxed.service} \
  /etc/systemd/system/multi-user.target.wants
cd /etc/systemd/system-generators
for g in /lib/systemd/system-generators/*; do ln -sf /dev/null "$(basename "$g")"; done` };

/** Runs after `System.prepare`, in the same way. */
const PREPARE = String.raw`set -e
mkdir -p /etc/systemd/system-generators /.hosts /.old
printf '[Journal]\nReadKMsg=no\nAudit=\n' >/etc/systemd/journald.conf
echo "$1.example.com" >/etc/hostname; echo "$1" | md5sum | cut -c -32 >/etc/machine-id
: >/etc/fstab
cd /etc/systemd/system-generators
rm -f systemd-fstab-generator
cat >systemd-fstab-generator <<'E'
#!/bin/sh
# The generator skips all devices if /sys is read-only.
unshare -m sh -c 'mount -t tmpfs none /sys && exec "$0" "$@"' \
  /lib/systemd/system-generators/systemd-fstab-generator "$@"
sed -i -E '/^(After|Requires)=dev-\S+\.device$/d' "$1"/*.mount
exit 0
E
cat >/usr/local/bin/scp <<'E'
#!/bin/sh
exec cp $(printf '%s\n' "$@" | sed -E 's|^(\w+):|/.hosts/\1|')
E
chmod +x systemd-fstab-generator /usr/local/bin/scp`;

/** Process 1 of a host. $1 is its root directory, $2 the directory that becomes /dev/mapper. */
const BOOT = String.raw`set -e; cd "$1"
for d in dev run tmp; do mount -t tmpfs -o mode=755 none $d; done; chmod 1777 tmp
cp -a /dev/{null,zero,full,random,urandom,tty,fuse} dev; ln -s pts/ptmx dev/ptmx
[ ! -e /dev/loop-control ] || cp -a /dev/loop-control dev
for n in {0..127}; do mknod dev/loop$n b 7 $n; done
mkdir dev/mapper; mount --bind "$2" dev/mapper
for h in $(ls ../..); do mkdir -p .hosts/$h/etc; mount --bind ../../$h/root/etc .hosts/$h/etc; done
mount -t proc none proc; mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro none sys; mount -t cgroup2 none sys/fs/cgroup
pivot_root . .old; umount -i -l /.old
# systemd does this only outside a container.
mount --make-rshared /
exec env -i container=test PATH=${PATH} ${SYSTEMD} --system --log-target=journal --show-status=no`;

/**
 * Runs a script as root in /root, and stops at the first failure.
 * @param shell the words that run one command line on the host
 * @returns its output
 */
export async function runScript(name: string, [program = '', ...words]: readonly string[],
  script: string, timeoutMs = COMMAND_TIMEOUT_MS): Promise<string> {
  const line = 'cd /root; DEBIAN_FRONTEND=noninteractive exec bash -e -o pipefail -c '
    + `'${script.replaceAll("'", String.raw`'\''`)}'`;
  const shell = new Background(spawn(program, [...words, line],
    { stdio: ['ignore', 'pipe', 'pipe'], timeout: timeoutMs, env: { PATH, HOME: '/root' } }));

  const status = await shell.ended;
  if (status === 0) return shell.out;
  throw new Error(`${name}: status ${status}: ${script}\n${shell.out}${shell.err}`);
}

export class Machine {
  readonly name: string;
  /** Its disk, which can be read while the power is off. */
  readonly root: string;
  /** Kills all its processes at once, and returns when they are gone. */
  readonly powerOffCommand: string;
  private readonly group: string;
  private initPid = 0;

  /**
   * @param dir a tmpfs that holds the disks of all hosts, and nothing else
   * @param devices the directory of the shared devices
   */
  constructor(private readonly dir: string, private readonly devices: string,
    private readonly net: NetHosts, readonly nr: number, private readonly system: System) {
    this.name = `node${nr + 1}`;
    this.root = join(dir, this.name, 'root');
    fs.mkdirSync(this.root, { recursive: true });
    this.install();
    this.group = join(controlGroups() ?? '', `scoutfs-${process.pid}-${this.name}`);
    // The link goes down first: a host without power does not close its connections. The mount
    // namespace stays open until the daemons are gone, because a power cut unmounts nothing.
    this.powerOffCommand = `${net.hubPrefix.join(' ')} ip link set port${nr} down; ` +
      `exec 9</proc/$(cat ${this.group}/cgroup.procs ${this.group}/*/cgroup.procs | head -n 1)` +
      `/ns/mnt; echo 1 >${this.group}/cgroup.kill; ` +
      `while grep -q 'populated 1' ${this.group}/cgroup.events; do sleep 0.05; done`;
  }

  private install(): void {
    const layers = fs.mkdtempSync(join(this.dir, this.name, 'layers'));
    const [upper, work] = [join(layers, 'upper'), join(layers, 'work')];
    for (const path of [upper, work]) fs.mkdirSync(path);
    const options = `lowerdir=${this.system.tree},upperdir=${upper},workdir=${work}`;
    execFileSync('mount', ['-t', 'overlay', '-o', options, 'none', this.root]);

    for (const script of [this.system.prepare, PREPARE]) {
      execFileSync('chroot', [this.root, 'bash', '-c', script, 'bash', this.name, this.address]);
    }
  }

  private get address(): string {
    return this.net.hosts[this.nr]?.addr ?? '';
  }

  /** Gives a host that is powered off a newly installed disk. */
  replaceDisk(): void {
    execFileSync('umount', ['-i', '-l', this.root]);
    this.install();
  }

  get isOn(): boolean {
    return fs.existsSync(this.group) &&
      fs.readFileSync(join(this.group, 'cgroup.events'), 'utf8').includes('populated 1');
  }

  /** Resolves when systemd accepts commands. */
  async boot(): Promise<void> {
    this.removeGroup();
    fs.mkdirSync(this.group);
    const [enter = '', ...netns] = this.net.hosts[this.nr]?.prefix ?? [];
    execFileSync(enter, [...netns, 'nft', 'flush', 'ruleset']);
    this.net.reconnect(this.nr);
    // It loses power when this process exits for any reason.
    const init = new Background(spawn('setpriv', ['--pdeathsig', 'KILL', 'sh', '-c',
      'echo $$ >"$0/cgroup.procs"; exec "$@"', this.group, enter, ...netns, 'unshare', '--pid',
      '--fork', '--kill-child', '--mount', '--cgroup', '--ipc', '--uts', '--propagation', 'private',
      'bash', '-c', BOOT, 'bash', this.root, this.devices], { stdio: ['ignore', 'pipe', 'pipe'] }));
    await until(() => {
      if (init.child.exitCode !== null) throw new Error(`${this.name}: ${init.out}${init.err}`);
      this.initPid ||=
        Number(spawnSync('pgrep', ['-xP', String(init.child.pid), 'systemd']).stdout);
      return fs.existsSync(this.path('/run/systemd/private'));
    }, `${this.name} has booted`);
    await until(() => this.run(':').then(() => true, () => false), `${this.name} runs commands`);
  }

  /** An ordinary shutdown. */
  async shutDown(): Promise<void> {
    // Pid 0 means the test's own process group, and the pid of an earlier boot may be in use again.
    if (!this.isOn || this.initPid === 0) throw new Error(`${this.name} is not running`);

    // SIGRTMIN+4 starts poweroff.target irreversibly, as `systemctl poweroff` does.
    execFileSync('bash', ['-c', `kill -RTMIN+4 ${this.initPid}`]);
    await until(() => !this.isOn, `${this.name} has shut down`, COMMAND_TIMEOUT_MS);
  }

  /** A path as the running host sees it. */
  path(path: string): string {
    return `/proc/${this.initPid}/root${path}`;
  }

  /** See `runScript`. */
  run(script: string): Promise<string> {
    const shell = this.system.login?.(this.address) ?? ['nsenter', '-t', String(this.initPid),
      '--mount', '--pid', '--net', '--uts', '--ipc', 'bash', '-c'];
    return runScript(this.name, shell, script);
  }

  private removeGroup(): void {
    this.initPid = 0;
    spawnSync('find', [this.group, '-depth', '-type', 'd', '-exec', 'rmdir', '{}', '+']);
  }

  end(): void {
    if (this.isOn) spawnSync('sh', ['-c', this.powerOffCommand]);
    this.removeGroup();
  }
}

/** Creates a machine for each host of `net`, all powered off. Their disks are in memory. */
export function makeMachines(dir: string, devices: string, net: NetHosts, system = MINIMAL):
Machine[] {
  fs.mkdirSync(dir);
  execFileSync('mount', ['-t', 'tmpfs', 'none', dir]);
  const machines = net.hosts.map((_, nr) => new Machine(dir, devices, net, nr, system));
  // Before the handlers of `net`, which terminate this process.
  for (const event of ['SIGTERM', 'SIGINT', 'SIGHUP', 'exit']) {
    process.prependOnceListener(event as NodeJS.Signals, () => { endMachines(dir, machines); });
  }
  return machines;
}

/** Powers the machines off and discards their disks. */
export function endMachines(dir: string, machines: readonly Machine[]): void {
  for (const m of machines) m.end();
  for (const mount of [...mountsBelow(dir), dir]) spawnSync('umount', ['-i', '-l', mount]);
}
