/**
 * A tape library that tgt emulates, and a virtual machine with Linux's st driver to use it.
 *
 * The guest is emulated in software, so only what needs the drive runs there. It needs root, x86-64
 * and the Debian packages in PACKAGES. SCOUTFS_TEST_KERNEL names a linux-image package unpacked
 * with `dpkg-deb -x`; scripts/nightly downloads one, because tests have no network.
 */
import { execFileSync, spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join, resolve } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Test } from 'tap';
import type { Result } from './mounted.js';
import { skipWithout, skipWithoutFuse } from './mounted.js';
import { repoDir } from './shared.js';

const PACKAGES = { 'tgtd': 'tgt', 'qemu-system-x86_64': 'qemu-system-x86 and qemu-block-extra',
  'busybox': 'busybox-static', 'mt-st': 'mt-st', 'mtx': 'mtx', 'cpio': 'cpio', 'modinfo': 'kmod',
  'strace': 'strace' };
const KERNEL = process.env['SCOUTFS_TEST_KERNEL'] ?? '';
const SCRIPTS = join(repoDir, 'test', 'lib', 'tape_vm');
const BOOT_TIMEOUT_MS = 600_000;
const COMMAND_TIMEOUT_MS = 900_000;
const POLL_MS = 200;

/** For tap's `skip`. */
export function skipWithoutTapeVm(): false | string {
  const missing = Object.entries(PACKAGES).find(([program]) => skipWithout(program) !== false);
  return skipWithoutFuse() ||
    (process.arch !== 'x64' && 'the tape guest needs x86-64') ||
    (missing !== undefined && `no ${missing[0]} (package ${missing[1]})`) ||
    (KERNEL === '' && 'no guest kernel (SCOUTFS_TEST_KERNEL)');
}

export class TapeVm {
  private readonly dir = fs.mkdtempSync(join(tmpdir(), 'scoutfs-tape-vm-'));
  /** Writable on both sides, at the same path. */
  readonly shared = join(this.dir, 'shared');
  /** The start of a host command line that runs the rest in the guest. */
  readonly relay = [join(SCRIPTS, 'relay.sh'), this.dir] as const;

  /** Boots the guest. The cartridges TAPE01 and up are blank, and are in slots 1 and up. */
  static async start(t: Test, cartridges: number, cartridgeMiB: number): Promise<TapeVm> {
    const vm = new TapeVm();
    const { dir } = vm;
    const ready = join(vm.shared, 'ready');
    let stop = (): Promise<unknown> => Promise.resolve();
    t.teardown(async () => {
      await stop();
      fs.rmSync(dir, { recursive: true, force: true });
    });
    fs.mkdirSync(vm.shared);
    execFileSync('mkfifo', ['requests.in', 'requests.out'], { cwd: dir });
    const visible = [repoDir, join(repoDir, 'node_modules'), dirname(process.execPath)]
      .map((path) => fs.realpathSync(path));
    const log = fs.openSync(join(dir, 'machine.log'), 'w');
    // The parent-death signal ends the machine even if this process is killed.
    const machine = spawn('setpriv', ['--pdeathsig', 'KILL', 'unshare', '--net', '--pid', '--fork',
      '--kill-child', join(SCRIPTS, 'machine.sh'), dir, resolve(KERNEL), String(cartridges),
      String(cartridgeMiB), ...visible], { stdio: ['ignore', log, log] });
    fs.closeSync(log);
    const exited = once(machine, 'exit').then(() => { fs.rmSync(ready, { force: true }); });
    stop = () => {
      machine.kill('SIGKILL');
      return exited;
    };
    for (let waitedMs = 0; !fs.existsSync(ready); waitedMs += POLL_MS) {
      if (machine.exitCode !== null || waitedMs > BOOT_TIMEOUT_MS) {
        throw new Error(`the guest did not boot: ${vm.log('machine')}${vm.log('console')}`);
      }
      await sleep(POLL_MS);
    }
    return vm;
  }

  /** Runs a bash script in the guest. */
  run(script: string): Result {
    const [relay, dir] = this.relay;
    const { status, stdout, stderr } = spawnSync(relay,
      [dir, 'bash', '-e', '-o', 'pipefail', '-c', script],
      { encoding: 'utf8', input: '', timeout: COMMAND_TIMEOUT_MS });
    return { status: status ?? -1, out: stdout, err: stderr };
  }

  /** As `run`, but a failure is an error. @returns standard output */
  must(script: string): string {
    const { status, out, err } = this.run(script);
    if (status !== 0) throw new Error(`${script}: status ${status}: ${err}${out}`);
    return out;
  }

  /** The file in which tgt keeps a cartridge. */
  image(barcode: string): Buffer {
    return fs.readFileSync(join(this.dir, 'cartridges', barcode));
  }

  /** `requests` has one entry for each command that the guest has run. */
  log(name: 'machine' | 'console' | 'requests'): string {
    const path = join(this.dir, `${name}.log`);
    return fs.existsSync(path) ? fs.readFileSync(path, 'utf8') : '';
  }
}
