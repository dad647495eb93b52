/**
 * How `load-metadata` keeps seqs, inode numbers and data versions unique.
 *
 * A volume is usually written to after its dump, and an archive keeps what it saw then: cursors,
 * and copies named by inode number and data version. A loaded volume must not issue those numbers
 * again, although nothing records how far they went. So a load sets seq and next_ino to the
 * current time in microseconds. No volume uses a million of either per second, so the time is
 * ahead of the original volume and of every earlier load of the same dump.
 *
 * Stored data versions must stay, because offline files are staged by them. A file's version
 * jumps at its first change after the load instead (`InodeRec.newDataVersion`).
 *
 * Invariant: a load advances both counters by at least LOAD_GAP. Spec: dump.md 4.1.
 */
import { LOCK_INODE_GROUP_NR } from './constants.js';

/** More seqs or inode numbers than a volume uses in years. */
export const LOAD_GAP = 2 ** 36;
/** The most that an unusable clock adds: 12 days in microseconds. */
const SPREAD = 2 ** 40;
/** In microseconds this is the year 2112. It leaves half of the exact integers for later use. */
const COUNTER_MAX = 2 ** 52;

/** The value after a load of a counter that was `dumped` in the dump. */
export function counterAfterLoad(dumped: number, now: { sec: number; nsec: number }): number {
  const nowUs = Math.abs(now.sec * 1e6 + Math.floor(now.nsec / 1000));
  // Otherwise the clock is wrong or the dump is of a recent load; the time still separates loads.
  const isUsable = nowUs >= dumped + LOAD_GAP && nowUs <= COUNTER_MAX;
  const least = isUsable ? nowUs : dumped + LOAD_GAP + nowUs % SPREAD;
  // Mounts get whole lock groups of inode numbers, so that they do not share locks.
  const ahead = Math.ceil(least / LOCK_INODE_GROUP_NR) * LOCK_INODE_GROUP_NR;
  // Only a corrupt super block has no room left; it is loaded as it is.
  return Number.isSafeInteger(ahead) ? ahead : dumped;
}
