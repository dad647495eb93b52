/**
 * Hosts that boot systemd (machines.ts) for the manual's example cluster: addresses from 10.0.0.1,
 * simulated BMCs from 10.0.1.1, blank shared devices, a shared /backup, and the .deb in /root.
 */
import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import { basename, join } from 'node:path';
import type { Test } from 'tap';
import type { Bmc } from './ipmi.js';
import { skipWithoutIpmi, startBmc } from './ipmi.js';
import type { Machine, SystemMaker } from './machines.js';
import { endMachines, makeMachines } from './machines.js';
import { NetHosts } from './netns.js';
import { buildPackage } from './packages.js';
import { tempDir } from './shared.js';
import { skipWithoutSingleHost } from './single_host.js';

const IPMI_PORT = 623;
export const LOG = '/var/log/scoutfs/scoutfs.log';

export interface Site {
  dir: string;
  net: NetHosts;
  machines: Machine[];
  bmcs: Bmc[];
  /** They are stopped after the test. */
  services: { stop(): Promise<void> }[];
  /** Boots a machine that has only the package file, with a BMC at this address. */
  deliver: (m: Machine, address: string) => Promise<Bmc>;
}

export const skipWithoutSite = (): false | string => skipWithoutSingleHost() || skipWithoutIpmi();

export function textOn(m: Machine, path: string): string {
  return fs.existsSync(join(m.root, path)) ? fs.readFileSync(join(m.root, path), 'utf8') : '';
}

export async function leaderOf(members: readonly Machine[]): Promise<Machine> {
  const flags =
    await Promise.all(members.map((m) => m.run('cat /run/scoutfs/f.*/quorum/is_leader')));
  const [leader, ...more] = members.filter((_, i) => flags[i]?.trim() === '1');
  if (leader === undefined || more.length > 0) throw new Error(`leaders: ${flags.join(' ')}`);
  return leader;
}

/** Waits until the hosts have run the steps that `setup` has left until after the mount. */
export async function backgroundSetup(machines: readonly Machine[]): Promise<void> {
  await Promise.all(machines.map((m) => m.run(`unit=scoutfs-setup@mnt-archive
    while systemctl -q is-enabled $unit || systemctl -q is-active $unit; do sleep 1; done`)));
}

function addAddress([enter = '', ...words]: readonly string[], address: string, link: string):
void {
  execFileSync(enter, [...words, 'ip', 'address', 'add', `${address}/24`, 'dev', link]);
}

export async function makeSite(t: Test, hostsNr: number, makeSystem?: SystemMaker): Promise<Site> {
  const { dir, remove } = tempDir('scoutfs-site');
  const devices = join(dir, 'devices');
  const disks = join(dir, 'disks');
  const net = new NetHosts(dir, hostsNr, '10.0.0');
  const services: Site['services'] = [];
  let machines: Machine[] = [];
  t.teardown(async () => {
    for (const m of t.passing() ? [] : machines) {
      const journal = await m.run('journalctl -n 60').catch(String);
      console.error(`${m.name}:\n${textOn(m, LOG)}${journal}`);
    }
    endMachines(disks, machines);
    await Promise.all(services.map((s) => s.stop()));
    net.end();
    remove();
  });

  fs.mkdirSync(join(devices, 'backup'), { recursive: true });
  execFileSync('truncate', ['-s', '64G', 'scoutfs-meta', 'scoutfs-data'], { cwd: devices });
  execFileSync('chmod', ['600', 'scoutfs-meta', 'scoutfs-data'], { cwd: devices });
  const deb = basename(buildPackage(devices, 'deb'));
  machines = makeMachines(disks, devices, net, makeSystem?.(dir, net));

  const deliver = async (m: Machine, address: string): Promise<Bmc> => {
    fs.mkdirSync(join(m.root, 'root', 'new'));
    for (const place of ['root', 'root/new']) {
      fs.symlinkSync(`/dev/mapper/${deb}`, join(m.root, place, deb));
    }
    fs.rmSync(join(m.root, 'backup'), { recursive: true, force: true });
    fs.symlinkSync('/dev/mapper/backup', join(m.root, 'backup'));

    addAddress(net.hubPrefix, address, 'br0');
    const bmc = await startBmc({ dir, address, port: IPMI_PORT, prefix: net.hubPrefix,
      onPowerOff: m.powerOffCommand });
    services.push(bmc);
    await m.boot();
    return bmc;
  };
  const bmcs = await Promise.all(machines.map((m) => {
    addAddress(net.hosts[m.nr]?.prefix ?? [], `10.0.1.${m.nr + 101}`, 'eth');
    return deliver(m, `10.0.1.${m.nr + 1}`);
  }));
  return { dir, net, machines, bmcs, services, deliver };
}
