/**
 * A private host for tests of mount(8) and umount(8): a mount namespace with our helpers installed
 * in /sbin, and a private utab. As under systemd, its mounts are shared, and a sandboxed process
 * has copies of them. Everything disappears with the namespace.
 */
import { spawn, spawnSync } from 'node:child_process';
import type { ChildProcess } from 'node:child_process';
import { mkdirSync, readFileSync, readlinkSync } from 'node:fs';
import { join } from 'node:path';
import type { Test } from 'tap';
import { pidPath, readSafe } from '../../host/env/os/proc.js';
import type { Result } from './mounted.js';
import { Rig, sleepMs } from './mounted.js';
import { repoDir } from './shared.js';
import { until } from './until.js';

const TIMEOUT_MS = 240_000;
/**
 * The copies of other tests' mounts are detached, because they would keep those daemons alive.
 * As those of `install-helpers`, the helpers name their Node, because mount(8) clears PATH.
 */
const SETUP = `set -e; sbin=$(realpath /sbin)
mkdir -p /run/mount; mount -t tmpfs none /run/mount
umount -a -c -i -l -t fuse.scoutfs,fuseblk.scoutfs,fuse.scoutfs-control 2>/dev/null || true
mount -t tmpfs none "$1"; mkdir "$1/new" "$1/work"
mount -t overlay -o "lowerdir=$sbin,upperdir=$1/new,workdir=$1/work" none "$sbin"
node=$2; shift 2
while [ $# -gt 0 ]; do
  rm -f "$sbin/$1"
  printf '#!/bin/sh\\nexec "%s" "%s" "$@"\\n' "$node" "$2" >"$sbin/$1"; chmod +x "$sbin/$1"; shift 2
done
mount --make-rshared /`;

export class PrivateHost {
  private readonly holder: ChildProcess;
  private readonly holderPid: number;
  private readonly sandboxed: ChildProcess;

  constructor(private readonly rig: Rig) {
    this.holder = spawn('unshare', ['-m', '--propagation', 'private', 'sleep', '3600'],
      { stdio: 'ignore' });
    this.holder.unref();
    this.holderPid = this.holder.pid ?? 0;
    while (readlinkSync(`/proc/${this.holderPid}/ns/mnt`) === readlinkSync('/proc/self/ns/mnt')) {
      sleepMs(5);
    }
    const { bin } = JSON.parse(readFileSync(join(repoDir, 'package.json'), 'utf8')) as
      { bin: Record<string, string> };
    const sbin = join(rig.dir, 'sbin');
    mkdirSync(sbin);
    const r = this.sh(SETUP, sbin, process.execPath, ...Object.entries(bin)
      .filter(([name]) => /^u?mount\./.test(name))
      .flatMap(([name, path]) => [name, join(repoDir, path)]));
    if (r.status !== 0) throw new Error(`no private /sbin: ${r.err}`);

    this.sandboxed = spawn('nsenter', ['-t', String(this.holderPid), '-m',
      'unshare', '-m', '--propagation', 'slave', 'sleep', '3600'], { stdio: 'ignore' });
    this.sandboxed.unref();
  }

  /** Runs a script in the namespace. */
  sh(script: string, ...args: string[]): Result {
    const r = spawnSync('nsenter', ['-t', String(this.holderPid), '-m',
      'bash', '-c', script, 'bash', ...args],
    { encoding: 'utf8', env: this.rig.env, timeout: TIMEOUT_MS });
    return { status: r.status ?? -1, out: r.stdout, err: r.stderr };
  }

  /** Like `sh`, but throws if the script fails. @returns its output */
  must(script: string, ...args: string[]): string {
    const r = this.sh(script, ...args);
    if (r.status !== 0) throw new Error(`${script}: ${r.status}: ${r.err}${r.out}`);
    return r.out;
  }

  /** Runs `PREFIX sleep 900` in the background, and waits until it sleeps. @returns its pid */
  async sleeper(prefix: string, ...args: string[]): Promise<number> {
    const pid = Number(this.must(`(${prefix} sleep 900) >/dev/null 2>&1 & echo $!`, ...args));
    await until(() => readSafe(pidPath(pid, 'comm')) === 'sleep\n', 'sleep(1)');
    return pid;
  }

  /** Mounts the rig's volume with mount(8). */
  mount(options = '', dir = this.rig.mnt): void {
    const more = options === '' ? '' : `,${options}`;
    this.must('mount -t scoutfs -o "$1" "$2" "$3"',
      `metadev_path=${this.rig.meta},quorum_slot_nr=0${more}`, this.rig.data, dir);
  }

  end(): void {
    this.rig.kill();
    this.sandboxed.kill('SIGKILL');
    this.holder.kill('SIGKILL');
  }
}

/** A new volume and a private host, both removed when the test ends. */
export async function volumeOnHost(tt: Test, name: string, metaBytes?: number):
Promise<{ rig: Rig; host: PrivateHost }> {
  const rig = new Rig(name);
  tt.teardown(() => { rig.end(); });
  await rig.mkfs(metaBytes);
  const host = new PrivateHost(rig);
  tt.teardown(() => { host.end(); });
  return { rig, host };
}
