/**
 * Describes the user of a device, for "in use" messages.
 *
 * `userText` runs only after a failure, so it may be slow. It searches procfs and sysfs: first
 * descriptors with our locks (locks.ts), then kernel users of a block device (file systems, swap,
 * device mapper), then any process that has it open. It opens no file of another file system and
 * sends no request to a daemon.
 */
import * as fs from 'node:fs';
import { basename, join } from 'node:path';
import { hasLock } from './locks.js';
import { linkSafe, namesSafe, pidPath, processes, readSafe } from '../os/proc.js';

/** An open file of a process. */
export interface Descriptor {
  pid: number;
  fd: number;
  /** its fdinfo */
  info: string;
}

/** Open files whose name `wanted` accepts. Processes of other PID namespaces are not visible. */
export function descriptors(wanted: (name: string) => boolean): Descriptor[] {
  const found: Descriptor[] = [];
  for (const pid of processes()) {
    let fds: string[] = [];
    try {
      fds = fs.readdirSync(pidPath(pid, 'fd'));
    } catch {
      continue; // exited meanwhile, or not accessible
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

interface ProcessDescription {
  /** `the mount at /mnt (process 12)`, `scoutfs mkfs (process 12)`, `mkfs.ext4 (process 12)` */
  text: string;
  /** The same without the process id; '' if unknown. */
  program: string;
  isMount: boolean;
}

export function describeProcess(pid: number): ProcessDescription {
  const running = (program: string, isMount = false): ProcessDescription =>
    ({ text: `${program} (process ${pid})`, program, isMount });

  try {
    const args = fs.readFileSync(pidPath(pid, 'cmdline'), 'utf8').split('\0');
    const config = args.find((a) => a.startsWith('{'));
    const { dir } = JSON.parse(config ?? '{}') as { dir?: unknown };
    if (typeof dir === 'string') return running(`the mount at ${dir}`, true);
    const own = args.findIndex((a) => /^scoutfs(\.js)?$/.test(basename(a)));
    if (own >= 0) return running(`scoutfs ${args[own + 1] ?? ''}`);
    return running(fs.readFileSync(pidPath(pid, 'comm'), 'utf8').trim());
  } catch {
    return { text: `process ${pid}`, program: '', isMount: false };
  }
}

export const processText = (pid: number): string => describeProcess(pid).text;

/** The kernel's use of block device `major:minor`; null if none is listed. */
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

/** The kernel's use of an open image file through a loop device or its partitions, or null. */
export function loopUse(fd: number): string | null {
  const image = `${linkSafe(`/proc/self/fd/${fd}`)}\n`;
  const names = namesSafe('/sys/class/block').filter((name) => name.startsWith('loop') &&
    readSafe(`/sys/block/${name.replace(/(?<=\d)p\d+$/, '')}/loop/backing_file`) === image);
  return names
    .map((name) => kernelUse(`/dev/${name}`, readSafe(`/sys/class/block/${name}/dev`).trim()))
    .find((use) => use !== null) ?? null;
}

/** The user of the device or image file at `path`. `majMin` is null unless it is a block device. */
export function userText(path: string, majMin: string | null): string {
  const names = new Set([path]);
  try {
    names.add(fs.realpathSync(path));
  } catch {
    // use the name as given
  }
  const open = descriptors((name) => names.has(name)).filter((d) => d.pid !== process.pid);
  const ours = open.find((d) => hasLock(d.info));
  if (ours !== undefined) return processText(ours.pid);
  const kernel = majMin === null ? null : kernelUse(path, majMin);
  if (kernel !== null) return kernel;
  const [other] = open;
  return other === undefined ? 'a process that cannot be seen from here (another container?)'
    : processText(other.pid);
}
