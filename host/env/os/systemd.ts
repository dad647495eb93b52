/**
 * The host's systemd, through systemctl(1).
 */
import { execFile } from 'node:child_process';
import * as fs from 'node:fs';
import { errnoError } from '../../observe/errors.js';
import { encodePath } from './path_bytes.js';
import { runBounded } from './run_with_timeout.js';

/** The PATH that systemd gives a service. */
export const SERVICE_PATH = '/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin';

const UNIT_NAME_MAX = 255;
const QUERY_TIMEOUT_MS = 20_000;
const STATE_QUERY = 'exec systemctl show '
  + '-p LoadState,UnitFileState,ActiveState,Result,ExecMainCode,ExecMainStatus,NRestarts -- "$@"';

export interface UnitState {
  isMasked: boolean;
  isEnabled: boolean;
  isActive: boolean;
  /** Its last run has failed. */
  hasFailed: boolean;
  /** It has failed, and systemd waits to start it again, or is doing so. */
  isRestarting: boolean;
  /** Or the signal that killed a service; null while it runs, and before its first run. */
  exitStatus: number | null;
}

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

/**
 * Tells systemd that this service has started, unless it is not of `Type=notify`. Node has no Unix
 * datagram sockets, so a child process sends the message.
 * @throws EIO
 */
export function notifyReady(): Promise<void> {
  if (process.env['NOTIFY_SOCKET'] === undefined) return Promise.resolve();

  return new Promise((resolve, reject) => {
    execFile('systemd-notify', ['--ready'], (error) => {
      if (error === null) resolve();
      else reject(errnoError('EIO', `cannot notify systemd: ${error.message.trim()}`));
    });
  });
}

export async function unitProperty(unit: string, name: string): Promise<string> {
  return (await systemctl('show', '--value', '-p', name, '--', unit)).trim();
}

function parseUnitState(text: string): UnitState {
  const value = (name: string): string => new RegExp(`^${name}=(.*)`, 'm').exec(text)?.[1] ?? '';
  const hasFailed = value('Result') !== 'success';
  return {
    isMasked: value('LoadState') === 'masked', isEnabled: value('UnitFileState') === 'enabled',
    isActive: value('ActiveState') === 'active', hasFailed,
    // Each start clears the result.
    isRestarting: value('ActiveState') === 'activating' &&
      (hasFailed || Number(value('NRestarts')) > 0),
    exitStatus: Number(value('ExecMainCode')) === 0 ? null : Number(value('ExecMainStatus')),
  };
}

/** @returns the states in the order of `units`; null if systemd fails or does not reply in time */
export async function unitStates(units: readonly string[]): Promise<UnitState[] | null> {
  const out = await runBounded(STATE_QUERY, units, QUERY_TIMEOUT_MS);
  const states = out?.toString().trim().split('\n\n').map(parseUnitState);
  return states?.length === units.length ? states : null;
}

/** The units that systemd restarts together with this one. */
export function dependentsOf(unit: string): Promise<string[]> {
  return unitsIn(unit, 'RequiredBy,BoundBy,ConsistsOf');
}

/** The units that the comma-separated properties of a unit list. */
export async function unitsIn(unit: string, properties: string): Promise<string[]> {
  // systemd has another name for such a unit, or ignores its mount.
  if (unit.length > UNIT_NAME_MAX) return [];

  const words = (await unitProperty(unit, properties)).match(/\S+/g) ?? [];
  // systemctl quotes a name that has a backslash.
  return [...new Set(words.map((word) =>
    (word.startsWith('"') ? word.slice(1, -1).replaceAll('\\\\', '\\') : word)))];
}

export interface Job {
  unit: string;
  /** Such as `start` or `stop`. */
  type: string;
  /** Otherwise it waits for other jobs. */
  isRunning: boolean;
}

export async function listJobs(): Promise<Job[]> {
  const text = await systemctl('list-jobs', '--no-legend', '--full');
  return [...text.matchAll(/^ *\d+ +(\S+) +(\S+) +(\S+)/gm)]
    .map(([, unit = '', type = '', state]) => ({ unit, type, isRunning: state === 'running' }));
}
