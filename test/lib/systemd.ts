/**
 * A host that boots and shuts down: systemd as process 1 in private namespaces, on an overlay of
 * this machine's files, so that installed units and programs leave no trace. It shares this
 * machine's network. Its target ends with `systemctl poweroff`, which kills all its processes like
 * a power switch. systemd needs a terminal as its console; script(1) provides one and records the
 * output.
 */
import { spawnSync } from 'node:child_process';
import { existsSync, mkdirSync, readFileSync, rmdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { skipWithoutFuse } from './mounted.js';

export const SYSTEMD = '/lib/systemd/systemd';
const TIMEOUT_MS = 600_000;

/** Runs in the new namespaces: $1 is the directory that both sides see. */
const BOOT = `set -e; W=$1; O=$W/overlay; R=$O/root; mkdir "$O"
mount -t tmpfs none "$O"; mkdir "$O"/{up,work,root}
mount -t overlay -o "lowerdir=/,upperdir=$O/up,workdir=$O/work" none "$R"
mount --rbind /dev "$R/dev"; mount -t proc proc "$R/proc"; mount -t sysfs sys "$R/sys"
mount --bind "$(tty)" "$R/dev/console"
mount -t tmpfs tmpfs "$R/run"; mount -t tmpfs tmpfs "$R/tmp"
mount -t cgroup2 none "$R/sys/fs/cgroup"
mkdir -p "$R/$W"; mount --bind "$W" "$R/$W"
rm -f "$R"/etc/systemd/system/*.wants/*; : >"$R/etc/fstab"
cp "$W"/units/* "$R/etc/systemd/system/"; chroot "$R" bash "$W/prepare"
cd "$R"; mkdir -p old; pivot_root . old; umount -l /old
mount --make-rshared /; setsid -f unshare --mount --propagation slave tail -f /dev/null
exec env -i container=test PATH=/usr/sbin:/usr/bin:/sbin:/bin ${SYSTEMD} --system \\
  --unit=test.target --log-target=console </dev/null`;

/** The version 2 hierarchy of control groups, which systemd needs to itself. */
export function controlGroups(): string | null {
  return /^cgroup2 (\S+) /m.exec(readFileSync('/proc/self/mounts', 'utf8'))?.[1] ?? null;
}

/** For tap's `skip`: false when systemd can be booted here, else the reason. */
export function skipWithoutSystemd(): false | string {
  const fuse = skipWithoutFuse();
  if (fuse !== false) return fuse;
  if (!existsSync(SYSTEMD)) return 'no systemd';
  const groups = controlGroups();
  if (groups === null) return 'no control groups of version 2';
  const group = join(groups, `scoutfs-${process.pid}`);
  try {
    mkdirSync(group);
    rmdirSync(group);
    return false;
  } catch {
    return 'no control group can be made here';
  }
}

/**
 * Boots into `test.target` and returns when the host is down, with what its console showed.
 * @param dir seen by both sides under the same path
 * @param units by their names
 * @param prepare a script that is run on the host's files before it boots
 */
export function boot(dir: string, units: Readonly<Record<string, string>>, prepare: string):
string {
  mkdirSync(join(dir, 'units'));
  for (const [name, text] of Object.entries(units)) writeFileSync(join(dir, 'units', name), text);
  writeFileSync(join(dir, 'prepare'), prepare);
  const group = join(controlGroups() ?? '', `scoutfs-${process.pid}`);
  mkdirSync(group);
  const command = 'echo $$ >"$GROUP/cgroup.procs"; exec unshare --pid --fork --kill-child ' +
    '--mount --cgroup --ipc --uts --propagation private bash -c "$BOOT" bash "$DIR"';
  const r = spawnSync('script', ['-qefc', command, '/dev/null'], {
    // The runner's leak guard is in /tmp, which the host does not share.
    env: { ...process.env, NODE_OPTIONS: '', SHELL: '/bin/bash', GROUP: group, BOOT, DIR: dir },
    encoding: 'utf8', timeout: TIMEOUT_MS, maxBuffer: 1 << 26,
  });
  spawnSync('find', [group, '-depth', '-type', 'd', '-exec', 'rmdir', '{}', ';']);
  return r.stdout + r.stderr;
}
