/**
 * One host that boots systemd (machines.ts) and has the .deb installed. Its /dev/mapper is a
 * directory on this machine's disk, for image files.
 */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { connect, createServer } from 'node:net';
import { basename, join } from 'node:path';
import { pipeline } from 'node:stream';
import type { Test } from 'tap';
import type { Machine, SystemMaker } from './machines.js';
import { endMachines, makeMachines } from './machines.js';
import { skipWithout } from './mounted.js';
import { NetHosts, havePacketFilter, skipWithoutNetns } from './netns.js';
import { buildPackage } from './packages.js';
import { tempDir } from './shared.js';
import { skipWithoutSystemd } from './systemd.js';

const WAIT_SEC = 90;
const RELAY = `const [path, port] = process.argv.slice(1);
net.createServer((c) => stream.pipeline(c, net.connect(path), c, () => {}))
  .listen(port, '127.0.0.1', () => console.log());`;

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
  async forward(port: number): Promise<void> {
    const path = join(this.dir, `port${port}`);
    const server = createServer((c) => {
      pipeline(c, connect(port, '127.0.0.1'), c, () => undefined);
    }).listen(path);
    const relay = spawn('setpriv', ['--pdeathsig', 'KILL', ...this.net.hosts[0]?.prefix ?? [],
      process.execPath, '-e', RELAY, path, String(port)]);
    this.t.teardown(() => {
      relay.kill();
      server.close();
    });
    await once(relay.stdout, 'data');
  }
}
