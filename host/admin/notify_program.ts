/**
 * The administrator's notification program. It gets a message on standard input, and no arguments.
 *
 * Invariant: a message is delivered only if the program has exited with 0 within its time limit.
 */
import * as fs from 'node:fs';
import { dirname, isAbsolute } from 'node:path';
import type { Clock } from '../env/clock.js';
import { isSpoiledScript } from '../env/os/saved_text.js';
import { errnoError } from '../observe/errors.js';
import { printable } from '../util/text.js';
import { runChild } from './fencing/child.js';

const TIMEOUT_MS = 60_000;
const STDERR_MAX_CHARS = 300;
const STICKY = 0o1000;

/** The first directory or symlink on the way to `path`, or itself, that other users can change. */
function unsafePartOf(path: string): string | null {
  const parent = dirname(path);
  const above = parent === path ? null : unsafePartOf(parent);
  if (above !== null) return above;

  // With a trailing slash, lstat follows a symlink.
  const name = path.replace(/(?<=.)\/+$/, '');
  const stats = fs.lstatSync(name);
  if (![0, process.geteuid?.()].includes(stats.uid)) return name;
  if (stats.isSymbolicLink()) {
    const target = fs.readlinkSync(name);
    return unsafePartOf(isAbsolute(target) ? target : `${parent}/${target}`);
  }

  const isStickyDir = stats.isDirectory() && stats.uid === 0 && (stats.mode & STICKY) !== 0;
  return (stats.mode & 0o022) === 0 || isStickyDir ? null : name;
}

function faultOf(program: string): string | null {
  const stats = fs.statSync(program, { throwIfNoEntry: false });
  if (stats?.isFile() !== true) {
    return 'is missing or not a file: give the path of a script, without arguments';
  }
  if ((stats.mode & 0o111) === 0) return 'is not executable: run chmod +x on it';

  const unsafe = unsafePartOf(program);
  if (unsafe === program) {
    return 'can be changed by other users: run chown root and chmod go-w on it';
  }
  if (unsafe !== null) {
    return `can be replaced by other users, who can change ${printable(unsafe)}: `
      + 'install it where only root can write';
  }
  return isSpoiledScript(program)
    ? 'has Windows line ends or a byte-order mark: convert it with dos2unix' : null;
}

/** @throws EINVAL */
export function checkProgram(program: string): void {
  const fault = faultOf(program);
  if (fault === null) return;
  throw errnoError('EINVAL', `the notification program ${printable(program)} ${fault}`);
}

/** @throws EIO with the end of the program's standard error */
export async function deliver(clock: Clock, program: string, message: string,
  env: Readonly<Record<string, string>>): Promise<void> {
  let stderr = '';
  const { status, how } = await runChild(program, [], { clock, env, timeoutMs: TIMEOUT_MS },
    { input: message, stderr: (text) => { stderr = (stderr + text).slice(-STDERR_MAX_CHARS); } });
  if (status === 0) return;

  const output = stderr.trim().replace(/\s+/g, ' ');
  throw errnoError('EIO', printable(
    `the notification program ${program} ${how}${output === '' ? '' : ` (${output})`}: repair it`));
}
