/**
 * Which size the kernel has for a file of the mount that this process serves, and who may be
 * setting one.
 *
 * FUSE has no message for that. But a reader has a descriptor of the file, procfs leads through it
 * to the inode without a lookup, and statx(2) with AT_STATX_DONT_SYNC asks no daemon.
 *
 * Procfs may wait for the process that it shows, and that one for us: so all of this happens in the
 * thread pool. What does make a request is left to another process, because a thread that waits
 * for its own daemon would keep a killed one from ever ending.
 */
import { promises as fsp } from 'node:fs';
import { runCommand } from '../os/run_command.js';
import { cachedStat } from '../os/syscalls.js';
import { pidPath } from '../os/proc.js';

export interface KernelSize {
  readonly size: bigint;
  /** Makes the kernel ask for attributes that are not valid any more. Never rejects. */
  refresh(): Promise<unknown>;
}

export interface KernelSizes {
  /** Null when the thread is not to be seen, or has no descriptor of the file. Never rejects. */
  look(tid: number, ino: number): Promise<KernelSize | null>;
  /** Whether a thread runs, could run, or waits as it does for a locked page. Never rejects. */
  isBusy(tid: number): Promise<boolean>;
}

/** Descriptors that are tried when the thread's system call names none of the file. */
const DESCRIPTORS_MAX = 1024;

const text = (path: string): Promise<string> => fsp.readFile(path, 'latin1').catch(() => '');

/** Those that a thread may be reading from, the likely ones first. */
async function* descriptors(tid: number): AsyncGenerator<number> {
  // read(2) and its kin have it as their first argument, sendfile(2) as the second
  yield* (await text(pidPath(tid, 'syscall'))).split(' ').slice(1, 3).map(Number);
  const all = await fsp.readdir(pidPath(tid, 'fd')).catch(() => []);
  yield* all.map(Number).sort((a, b) => b - a).slice(0, DESCRIPTORS_MAX);
}

/** @param device of the mount, as `major:minor` */
export function kernelSizes(device: string): KernelSizes {
  return {
    async look(tid, ino) {
      for await (const fd of descriptors(tid)) {
        // other file systems may hang: they are left alone
        if (!(await text(pidPath(tid, `fdinfo/${fd}`))).includes(`\nino:\t${ino}\n`)) continue;
        const path = pidPath(tid, `fd/${fd}`);
        const stat = await cachedStat(path).catch(() => null);
        if (stat?.device !== device || stat.ino !== BigInt(ino)) continue;
        return {
          size: stat.size,
          refresh: () => runCommand(['/bin/sh', '-c', 'test -s "$0"', path]).catch(() => null),
        };
      }
      return null;
    },
    isBusy: async (tid) => /^State:\s*[RD]/m.test(await text(pidPath(tid, 'status'))),
  };
}
