/**
 * Who uses a device, in words: for messages that say "in use".
 *
 * Looked up when something was refused, so it may take a moment. It goes by what procfs and
 * sysfs show: descriptors with locks of ours (locks.ts), then what the kernel itself
 * does with a block device (file systems, swap, device mapper), then whoever has it open.
 * Nothing here opens a file of another file system or asks a daemon.
 */
import * as fs from 'node:fs';
import { basename, join } from 'node:path';
import { hasLock } from './locks.js';
import { pidPath, processes } from '../os/proc.js';

/** An open file of a process. */
export interface Descriptor {
  pid: number;
  fd: number;
  /** its fdinfo */
  info: string;
}

/** Open files whose name `wanted` accepts. Processes of other PID namespaces stay unseen. */
export function descriptors(wanted: (name: string) => boolean): Descriptor[] {
  const found: Descriptor[] = [];
  for (const pid of processes()) {
    let fds: string[] = [];
    try {
      fds = fs.readdirSync(pidPath(pid, 'fd'));
    } catch {
      continue; // ended meanwhile, or not ours to see
    }
    for (const fd of fds) {
      try {
        if (!wanted(fs.readlinkSync(pidPath(pid, `fd/${fd}`)))) continue;
        const info = fs.readFileSync(pidPath(pid, `fdinfo/${fd}`), 'utf8');
        found.push({ pid, fd: Number(fd), info });
      } catch {
        // closed meanwhile
      }
    }
  }
  return found;
}

/** `the mount at /mnt (process 12)`, `scoutfs mkfs (process 12)`, `mkfs.ext4 (process 12)` */
export function processText(pid: number): string {
  const at = `(process ${pid})`;
  try {
    const args = fs.readFileSync(pidPath(pid, 'cmdline'), 'utf8').split('\0');
    const config = args.find((a) => a.startsWith('{'));
    const { dir } = JSON.parse(config ?? '{}') as { dir?: unknown };
    if (typeof dir === 'string') return `the mount at ${dir} ${at}`;
    const own = args.findIndex((a) => /^scoutfs(\.js)?$/.test(basename(a)));
    if (own >= 0) return `scoutfs ${args[own + 1] ?? ''} ${at}`;
    return `${fs.readFileSync(pidPath(pid, 'comm'), 'utf8').trim()} ${at}`;
  } catch {
    return `process ${pid}`;
  }
}

/** What the kernel does with a block device, `major:minor`; null when it shows nothing. */
function kernelUse(path: string, majMin: string): string | null {
  const read = (file: string): string => {
    try {
      return fs.readFileSync(file, 'utf8');
    } catch {
      return '';
    }
  };
  try {
    const [holder] = fs.readdirSync(join('/sys/dev/block', majMin, 'holders'));
    if (holder !== undefined) return `the device ${holder}`;
  } catch {
    // no block device, or no sysfs
  }
  const mount = read('/proc/self/mountinfo').split('\n').map((l) => l.split(' '))
    .find((f) => f[2] === majMin);
  if (mount !== undefined) return `the file system at ${mount[4] ?? ''}`;
  return read('/proc/swaps').split('\n').some((l) => l.startsWith(`${path} `)) ? 'swap' : null;
}

/** Who uses the device or image file at `path`; `majMin` of a block device, else null. */
export function userText(path: string, majMin: string | null): string {
  const names = new Set([path]);
  try {
    names.add(fs.realpathSync(path));
  } catch {
    // the name has to do
  }
  const open = descriptors((name) => names.has(name)).filter((d) => d.pid !== process.pid);
  const ours = open.find((d) => hasLock(d.info));
  if (ours !== undefined) return processText(ours.pid);
  const kernel = majMin === null ? null : kernelUse(path, majMin);
  if (kernel !== null) return kernel;
  const [other] = open;
  return other === undefined ? 'a program that cannot be seen from here (another container?)'
    : processText(other.pid);
}
