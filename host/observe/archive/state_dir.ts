/**
 * The archive manager's state directory, as the daemon, the agent and `doctor` know it.
 *
 * Invariant: the agent and `doctor` judge the directory by the same rule, and no remedy removes it.
 */
import { shellWord } from '../../util/text.js';
import type { Fields } from './stored.js';
import { ARC } from './stored.js';

/** Its name in the root directory. */
export const STATE_DIR = '.scoutfs-archive';
export const STATE_FILE = `${STATE_DIR}/state`;
export const SPARE_DIR = `${STATE_DIR}/spare`;
export const CONTAINERS_DIR = `${STATE_DIR}/containers`;
export const QUARANTINE_NAME = 'quarantine';
/** The xattrs of `STATE_FILE` that cannot be derived again. `SPARE_DIR` has copies. */
export const VITAL = [`${ARC}policy`, `${ARC}id`];

export function ledgerDir(id: bigint): string {
  return `${CONTAINERS_DIR}/${(id & 0xffn).toString(16).padStart(2, '0')}`;
}

export function ledgerPath(id: bigint): string {
  return `${ledgerDir(id)}/${id}`;
}

/** @param record the xattr `arc.kit` @returns when the latest recovery kit was written */
export function kitSecOf(record: Fields | null): number | null {
  const atMs = record?.['at'];
  return typeof atMs === 'number' ? Math.floor(atMs / 1000) : null;
}

/** The xattr `arc.fence.ADDRESS`: a member's last test of the fence devices. */
export interface FenceRecord {
  /** The addresses in the table. */
  hosts: number[];
  /** Those of them for which a device has reported that the power is off. */
  off: number[];
  /** Of the devices that the table assigns to the hosts. */
  digest: string;
}

/** @returns undefined for a malformed record, which shows no tested device */
export function fenceRecordOf({ hosts, off, digest }: Fields): FenceRecord | undefined {
  if (!Array.isArray(hosts) || typeof digest !== 'string') return undefined;
  return { hosts: hosts.map(Number), off: Array.isArray(off) ? off.map(Number) : [], digest };
}

export interface StateDirStat {
  isDirectory: boolean;
  uid: number;
  mode: number;
}

/** @returns why no agent may trust the directory at `path`; null if it is private to root */
export function stateDirFault({ isDirectory, uid, mode }: StateDirStat, path: string):
{ cause: string; remedy: string } | null {
  if (!isDirectory) {
    return { cause: `${STATE_DIR} is not a directory`,
      remedy: 'rename it, and move the state directory back if it was moved' };
  }

  const permissions = mode & 0o777;
  if (uid === 0 && permissions === 0o700) return null;

  const word = shellWord(path);
  // The files in the quarantine belong to users.
  const chown = uid === 0 ? ''
    : `find ${word} -exec chown -h 0:0 {} + -name ${QUARANTINE_NAME} -prune && `;
  return {
    cause: `${STATE_DIR} must have owner root and mode 0700, but has uid ${uid} and mode ${
      permissions.toString(8).padStart(4, '0')}`,
    remedy: `check who created or changed it, then run ${chown}chmod 700 ${word}`,
  };
}
