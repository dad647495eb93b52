/**
 * One host that boots systemd (machines.ts) and has the .deb installed. Its /dev/mapper is a
 * directory on this machine's disk, for image files.
 */
import * as fs from 'node:fs';
import { basename, join } from 'node:path';
import type { Test } from 'tap';
import type { Machine, SystemMaker } from './machines.js';
import { endMachines, makeMachines } from './machines.js';
import { skipWithout } from './mounted.js';
import { NetHosts, havePacketFilter, skipWithoutNetns } from './netns.js';
import { buildPackage } from './packages.js';
import { forwardPort } from './port_forward.js';
import { tempDir } from './shared.js';
import { skipWithoutSystemd } from './systemd.js';

const WAIT_SEC = 90;

export function skipWithoutSingleHost(): false | string {
  return skipWithoutNetns() || skipWithoutSystemd() || skipWithout('apt-get') ||
    (havePacketFilter() ? false : 'no nftables in this kernel');
}

/** Shell words that give `setup` two sparse files. `--images` would reserve 8 GiB or more. */
export function sparseDevices(name: string): string {
  const stem = `/dev/mapper/${name}`;
  return `$(truncate -s 64G ${stem}.{meta,data}) --meta ${stem}.meta --data ${stem}.data`;
}

export class SingleHost {
  readonly machine: Machine;
  /** The host's /dev/mapper. */
  readonly devices: string;
  private readonly dir: string;
  private readonly net: NetHosts;
  private readonly deb: string;

  constructor(private readonly t: Test, makeSystem?: SystemMaker) {
    const { dir, remove } = tempDir('scoutfs-host');
    const [devices, disks] = [join(dir, 'devices'), join(dir, 'disks')];
    this.dir = dir;
    this.devices = devices;
    fs.mkdirSync(devices);
    this.deb = basename(buildPackage(devices, 'deb'));
    this.net = new NetHosts(dir, 1, '10.0.0');
    const system = makeSystem?.(dir, this.net);
    this.machine = makeMachines(disks, devices, this.net, system)[0] as Machine;
    t.teardown(async () => {
      if (!t.passing()) {
        console.error(await this.run('journalctl -n 60; tail -n 30 /var/log/scoutfs/*.log')
          .catch(String));
      }
      endMachines(disks, [this.machine]);
      this.net.end();
      remove();
    });
  }

  /** @returns the output without its last newline */
  async run(script: string): Promise<string> {
    return (await this.machine.run(script)).trimEnd();
  }

  /** Waits until a shell condition holds. */
  async until(condition: string): Promise<void> {
    await this.run(`until { ${condition}; } &>/dev/null; do
      ((SECONDS < ${WAIT_SEC})) || exit 1; sleep 0.2; done`);
  }

  boot(): Promise<void> {
    return this.machine.boot();
  }

  async install(): Promise<void> {
    await this.boot();
    await this.run(`dpkg -i /dev/mapper/${this.deb}`);
  }

  shutDown(): Promise<void> {
    return this.machine.shutDown();
  }

  /** Makes a port of this process's loopback interface reachable on the host's. */
  forward(port: number): Promise<void> {
    return forwardPort(this.t, port, this.net.hosts, this.dir);
  }
}
