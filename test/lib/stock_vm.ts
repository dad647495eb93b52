/**
 * The system of stock.ts in a virtual machine, with its own kernel, udev and LVM. It needs no KVM.
 *
 * The guest has the .deb in /root, and two blank disks: /dev/vdb and /dev/vdc. Its clock follows
 * its instructions, so load on this machine causes no timeouts there.
 */
import { execFileSync, spawn } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { Test } from 'tap';
import { Background } from './background.js';
import type { System } from './machines.js';
import { runScript } from './machines.js';
import { skipWithout } from './mounted.js';
import { NetHosts } from './netns.js';
import { buildPackage } from './packages.js';
import { tempDir } from './shared.js';
import { skipWithoutFullStock, stockSystem } from './stock.js';
import { until } from './until.js';

const QEMU = 'qemu-system-x86_64';
const ADDRESS = '10.0.0.1';
const TIMEOUT_MS = 1_800_000;
const DISKS = ['vda', 'vdb', 'vdc'];
const DISK_BYTES = 300 * 2 ** 30;
const HARDWARE = '-machine q35 -accel tcg -icount shift=0 -cpu Westmere -smp 1 -m 4096 -nodefaults '
  + '-display none -serial stdio -device virtio-rng-pci -device virtio-net-pci,netdev=n,romfile= '
  + '-netdev tap,id=n,ifname=tap0,script=no,downscript=no';
/** Fixed addresses let the emulator reuse translated code. */
const KERNEL_OPTIONS = 'root=LABEL=root console=ttyS0 net.ifnames=0 norandmaps nokaslr '
  + 'mitigations=off tsc=reliable tsc_early_khz=1000000';

/** Arguments: the tree, its `prepare` script, and the package. */
const INSTALL = `set -e; cp -a "$0" root; cp "$2" root/root
chroot root bash -c "$1" bash node1 ${ADDRESS}
echo 'LABEL=root / ext4 defaults 0 1' >root/etc/fstab
mke2fs -q -t ext4 -L root -d root vda 30G; rm -r root
ip tuntap add tap0 mode tap; ip link set tap0 master br0 up`;

export function skipWithoutVm(): false | string {
  return (process.arch !== 'x64' && 'the guest needs x86-64') || skipWithoutFullStock() ||
    skipWithout(QEMU);
}

export class StockVm {
  private readonly dir: string;
  private readonly net: NetHosts;
  private readonly system: Required<System>;
  private qemu: Background | null = null;

  constructor(t: Test) {
    const { dir, remove } = tempDir('scoutfs-vm');
    this.dir = dir;
    this.net = new NetHosts(dir, 0);
    t.teardown(async () => {
      if (!t.passing()) console.error(await this.run('journalctl -n 100').catch(String));
      this.qemu?.child.kill('SIGKILL');
      this.net.end();
      remove();
    });

    this.system = stockSystem(dir, this.net, 'eth0');
    const [enter = '', ...hub] = this.net.hubPrefix;
    const { tree, prepare } = this.system;
    execFileSync(enter, [...hub, 'bash', '-c', INSTALL, tree, prepare, buildPackage(dir, 'deb')],
      { cwd: dir });
    this.replaceDisk('vdb');
    this.replaceDisk('vdc');
  }

  replaceDisk(name: string): void {
    fs.writeFileSync(join(this.dir, name), '');
    fs.truncateSync(join(this.dir, name), DISK_BYTES);
  }

  async boot(): Promise<void> {
    const { tree } = this.system;
    const drives = DISKS.flatMap((name) =>
      ['-drive', `file=${name},format=raw,if=virtio,cache=unsafe,discard=unmap`]);
    const qemu = new Background(spawn('setpriv', ['--pdeathsig', 'KILL', ...this.net.hubPrefix,
      QEMU, ...HARDWARE.split(' '), ...drives, '-kernel', join(tree, 'vmlinuz'),
      '-initrd', join(tree, 'initrd.img'), '-append', KERNEL_OPTIONS], { cwd: this.dir }));
    this.qemu = qemu;

    await until(() => {
      if (qemu.child.exitCode !== null) throw new Error(`${QEMU}: ${qemu.err}${qemu.out}`);
      return qemu.out.includes('login:') && this.run(':').then(() => true, () => false);
    }, 'the guest has booted', TIMEOUT_MS);
  }

  /** @returns the output without its last newline */
  async run(script: string): Promise<string> {
    return (await runScript('guest', this.system.login(ADDRESS), script, TIMEOUT_MS)).trimEnd();
  }

  async shutDown(): Promise<void> {
    // The shutdown can end the login before that has reported its status.
    await this.run('systemctl poweroff').catch(() => undefined);
    await until(() => this.qemu?.child.exitCode === 0, 'the guest has shut down', TIMEOUT_MS);
  }
}
