/**
 * Translates what mount(8) passes to a helper,
 *
 *   mount.scoutfs SOURCE DIRECTORY [-sfnv] [-N NS] [-t TYPE] -o OPTIONS
 *
 * into the arguments of `scoutfs mount [-s] [-f] [-v] -o OPTIONS SOURCE DIRECTORY`, and its outcome
 * into the exit statuses of mount(8). The other flags mean nothing to a daemon that keeps no mount
 * table: -n (do not write mtab), -N and -t (done by mount itself).
 *
 * `mount -o remount DIR` finds the type fuse.scoutfs in the mount table and runs
 * mount.fuse.scoutfs, which is this helper by another name.
 *
 * Spec: cli.md 2.1. mount(8), EXIT STATUS and EXTERNAL HELPERS.
 */
import type { ErrnoName } from '../../observe/errors.js';

/** Exit statuses of mount(8) and umount(8). */
export const EXIT_USAGE = 1;
const EXIT_SYSTEM = 2;
const EXIT_INTERRUPTED = 8;
export const EXIT_FAILURE = 32;

/** Options with an argument. */
const WITH_VALUE = new Set(['o', 'N', 't']);
const FLAGS = new Set(['s', 'f', 'n', 'v', 'w']);
const PASSED_FLAGS = new Set(['s', 'f', 'v']);

/** Arguments for `scoutfs mount`, or null for invalid usage. */
export function mountArguments(argv: readonly string[]): string[] | null {
  const positional: string[] = [];
  const words: string[] = [];
  const queue = [...argv];
  for (let arg = queue.shift(); arg !== undefined; arg = queue.shift()) {
    if (!arg.startsWith('-') || arg === '-') {
      positional.push(arg);
      continue;
    }
    for (let i = 1; i < arg.length; i++) {
      const letter = arg.charAt(i);
      if (WITH_VALUE.has(letter)) {
        const value = i + 1 < arg.length ? arg.slice(i + 1) : queue.shift();
        if (value === undefined) return null;
        if (letter === 'o') words.push('-o', value);
        break;
      }
      if (letter === 'r') words.push('-o', 'ro');
      else if (!FLAGS.has(letter)) return null;
      else if (PASSED_FLAGS.has(letter)) words.push(`-${letter}`);
    }
  }
  return positional.length === 2 ? [...words, '--', ...positional] : null;
}

/** The status with which mount(8) reports a failure. */
export function mountStatus(errno: ErrnoName): number {
  switch (errno) {
    case 'EPERM': return EXIT_USAGE;
    case 'ENOMEM': case 'EAGAIN': return EXIT_SYSTEM;
    case 'EINTR': return EXIT_INTERRUPTED;
    default: return EXIT_FAILURE;
  }
}
