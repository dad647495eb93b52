/**
 * An unmodified Debian as the system of a test host. `scripts/stock-debian` installs the tree.
 *
 * It gets only what an installer would configure: a name, an address and root's ssh key. Each
 * command of a test is an ssh login, and ifupdown takes the network down at shutdown.
 */
import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { System } from './machines.js';
import { POSTPONE_TIMERS } from './machines.js';
import { skipWithout } from './mounted.js';
import type { NetHosts } from './netns.js';
import { skipWithoutSingleHost } from './single_host.js';

const TREE = process.env['SCOUTFS_TEST_STOCK'] ?? '';
const SSH_OPTIONS = ['BatchMode=yes', 'StrictHostKeyChecking=no', 'UserKnownHostsFile=/dev/null',
  'LogLevel=error', 'ConnectTimeout=60', 'KexAlgorithms=curve25519-sha256'];
/** In a container, these would act on the hardware and the kernel of this machine. */
const HARDWARE_UNITS = ['blk-availability.service', 'lvm2-monitor.service', 'apparmor.service',
  'e2scrub_reap.service', 'e2scrub_all.timer', 'fstrim.timer', 'ipmievd.service',
  'systemd-binfmt.service', 'systemd-modules-load.service', 'modprobe@.service', 'getty.target',
  'sys-kernel-{config,debug,tracing}.mount'];

export function skipWithoutStock(): false | string {
  return skipWithoutSingleHost() || skipWithout('ssh') || (TREE === '' && 'no SCOUTFS_TEST_STOCK');
}

export function skipWithoutFullStock(): false | string {
  return skipWithoutStock() ||
    (!fs.existsSync(join(TREE, 'vmlinuz')) && 'SCOUTFS_TEST_STOCK was made without --full');
}

/** @param link the host's network interface */
export function stockSystem(dir: string, net: NetHosts, link: string): Required<System> {
  const key = join(dir, 'ssh_key');
  execFileSync('ssh-keygen', ['-q', '-t', 'ed25519', '-N', '', '-C', 'test', '-f', key]);

  const [enter = '', ...hub] = net.hubPrefix;
  execFileSync(enter, [...hub, 'ip', 'address', 'add', '10.0.0.254/24', 'dev', 'br0']);

  const prepare = String.raw`set -e
    echo "$1" >/etc/hostname; : >/etc/resolv.conf
    printf '127.0.0.1 localhost\n%s %s.example.com %s\n' "$2" "$1" "$1" >/etc/hosts
    printf 'auto ${link}\niface ${link} inet static\naddress %s/24\n' "$2" \
      >/etc/network/interfaces.d/${link}
    ${POSTPONE_TIMERS}
    install -d -m 700 /root/.ssh
    echo '${fs.readFileSync(`${key}.pub`, 'utf8')}' >/root/.ssh/authorized_keys`;
  const login = (address: string): string[] => [...net.hubPrefix, 'ssh', '-F', 'none', '-i', key,
    ...SSH_OPTIONS.map((option) => `-o${option}`), `root@${address}`];
  return { tree: TREE, prepare, login };
}

/** The `SystemMaker` for machines.ts. */
export function stockContainer(dir: string, net: NetHosts): System {
  const system = stockSystem(dir, net, 'eth');
  // The network namespace outlives a boot. The second address is for the BMCs of cluster_site.ts.
  const prepare = String.raw`${system.prepare}
    printf 'pre-up ip address flush dev eth\nup ip address add 10.0.1.10%s/24 dev eth\n' \
      "$(echo "$2" | cut -d . -f 4)" >>/etc/network/interfaces.d/eth
    for unit in ${HARDWARE_UNITS.join(' ')}; do ln -s /dev/null /etc/systemd/system/$unit; done`;
  return { ...system, prepare };
}
