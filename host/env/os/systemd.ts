/**
 * The host's systemd, through systemctl(1).
 */
import { execFile } from 'node:child_process';
import * as fs from 'node:fs';
import { errnoError } from '../../observe/errors.js';
import { encodePath } from './path_bytes.js';

/** Whether systemd is process 1: sd_booted(3). */
export function hasSystemd(): boolean {
  return fs.existsSync('/run/systemd/system');
}

/** A normalized absolute path as `systemd-escape --path` prints it. */
export function unitNameOf(path: string): string {
  return encodePath(path).toString('latin1').slice(1).replace(/^\.|[^\w:.]/g, (char) =>
    (char === '/' ? '-' : `\\x${char.charCodeAt(0).toString(16).padStart(2, '0')}`)) || '-';
}

/** @returns its standard output @throws EIO with the first line of its error */
export function systemctl(...words: string[]): Promise<string> {
  return new Promise((resolve, reject) => {
    execFile('systemctl', words, (error, stdout, stderr) => {
      const [cause = ''] = (stderr.trim() || (error?.message ?? '')).split('\n');
      if (error === null) resolve(stdout);
      else reject(errnoError('EIO', `systemctl ${words[0] ?? ''}: ${cause.replace(/\.$/, '')}`));
    });
  });
}

export async function unitProperty(unit: string, name: string): Promise<string> {
  return (await systemctl('show', '--value', '-p', name, '--', unit)).trim();
}

/** The units that systemd restarts together with this one. */
export function dependentsOf(unit: string): Promise<string[]> {
  return unitsIn(unit, 'RequiredBy,BoundBy,ConsistsOf');
}

/** The units that the comma-separated properties of a unit list. */
export async function unitsIn(unit: string, properties: string): Promise<string[]> {
  const words = (await unitProperty(unit, properties)).match(/\S+/g) ?? [];
  // systemctl quotes a name that has a backslash.
  return [...new Set(words.map((word) =>
    (word.startsWith('"') ? word.slice(1, -1).replaceAll('\\\\', '\\') : word)))];
}
