/**
 * The helper that umount(8) runs:
 *
 *   umount.fuse.scoutfs DIRECTORY [-flnrv] [-N NAMESPACE] [-t TYPE]
 *
 * It unmounts and waits for the daemon to leave its cluster and release the devices. If an absolute
 * path is not in mount(8)'s own table, for example after a parent directory was renamed, umount(8)
 * sees only the type `fuse` and runs umount.fuse. We install that helper too. It passes foreign
 * mounts on to `umount -i`, which is what umount(8) would have done without it. Both helpers also
 * exist for the type `fuseblk`, which is the default.
 *
 * Exit statuses are those of umount(8).
 */
import type { Clock } from '../../env/clock.js';
import { realMountPoint, remountFuse } from '../../env/fuse/mount.js';
import { isVolume, mountOn } from '../../env/os/mount_table.js';
import { runCommand } from '../../env/os/run_command.js';
import { mountAt } from '../../env/os/rundir.js';
import { asScoutfsError } from '../../observe/errors.js';
import { EXIT_FAILURE, EXIT_USAGE } from './mount_helper.js';
import { unmountDead, unmountVolume } from './unmounting.js';

/** `umount -f` is used on hung mounts, so its wait is limited. */
const FORCED_WAIT_MS = 30_000;

interface UmountWords {
  dir: string;
  flags: ReadonlySet<string>;
  /** flags to pass to `umount -i` */
  passed: readonly string[];
  namespace: boolean;
}

/** Parses the helper's arguments; null for invalid usage. */
function umountWords(argv: readonly string[]): UmountWords | null {
  const dirs: string[] = [];
  const flags = new Set<string>();
  const passed: string[] = [];
  const queue = [...argv];
  for (let arg = queue.shift(); arg !== undefined; arg = queue.shift()) {
    if (!arg.startsWith('-') || arg === '-') {
      dirs.push(arg);
      continue;
    }
    for (let i = 1; i < arg.length; i++) {
      const letter = arg.charAt(i);
      if (letter === 'N' || letter === 't') {
        const value = i + 1 < arg.length ? arg.slice(i + 1) : queue.shift();
        if (value === undefined) return null;
        if (letter === 'N') passed.push('-N', value);
        break;
      }
      if (!'flnrvc'.includes(letter)) return null;
      flags.add(letter);
      passed.push(`-${letter}`);
    }
  }
  const [dir, ...more] = dirs;
  if (dir === undefined || more.length > 0) return null;
  return { dir, flags, passed, namespace: passed.includes('-N') };
}

async function passOn(w: UmountWords, print: (line: string) => void): Promise<number> {
  const { status, stderr } = await runCommand(['umount', '-i', ...w.passed, '--', w.dir]);
  if (stderr !== '') print(stderr.replace(/^umount: /, ''));
  return status < 0 ? EXIT_FAILURE : status;
}

async function unmount(clock: Clock, w: UmountWords, print: (line: string) => void):
Promise<number> {
  const dir = realMountPoint(w.dir);
  if (!w.namespace && await unmountDead(clock, dir)) return 0;
  const m = w.namespace || !isVolume(mountOn(dir)) ? undefined : mountAt(dir);
  if (m === undefined) return passOn(w, print);
  const abort = w.flags.has('f');
  try {
    await unmountVolume(clock, m, {
      dir, abort, lazy: w.flags.has('l'), timeoutMs: abort ? FORCED_WAIT_MS : null,
      untilUnused: false, print,
    });
  } catch (e) {
    if (!w.flags.has('r') || asScoutfsError(e).errno !== 'EBUSY') throw e;
    await remountFuse(m.dataDevice, dir, ['ro']);
    print(`${dir}: in use, remounted read-only instead`);
  }
  if (w.flags.has('v')) print(`${dir} unmounted`);
  return 0;
}

/** Runs the helper. @returns the exit status */
export async function umountHelper(clock: Clock, argv: readonly string[],
  err: (text: string) => void): Promise<number> {
  const words = umountWords(argv);
  if (words === null) {
    err('usage: umount.fuse.scoutfs DIR [-flnrv] [-N NAMESPACE] [-t TYPE]\n');
    return EXIT_USAGE;
  }
  const print = (line: string): void => { err(`umount: ${line.replace(/\s*\n\s*/g, '; ')}\n`); };
  try {
    return await unmount(clock, words, print);
  } catch (e) {
    print(asScoutfsError(e).message);
    return EXIT_FAILURE;
  }
}
