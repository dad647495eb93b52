/**
 * How a recovery keeps seqs, inode numbers and data versions unique.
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
 * Invariants
 *   - a load advances both counters by at least LOAD_GAP
 *   - `nextInoAfterLoss` chooses the next inode number for every recovery
 *
 * Spec: dump.md 4.1.
 */
import { LOCK_INODE_GROUP_NR } from './constants.js';

/** More seqs or inode numbers than a volume uses in years. */
export const LOAD_GAP = 2 ** 36;
/** The most that an unusable clock adds: 12 days in microseconds. */
const SPREAD = 2 ** 40;
/** In microseconds this is the year 2112. It leaves half of the exact integers for later use. */
export const COUNTER_MAX = 2 ** 52;
/** The inode numbers that a volume can issue between two records, at a million per second. */
export const INO_MARGIN = 2 ** 28;
/** For the time without records. A volume that sustains more exceeds 32 bits within three days. */
const INOS_PER_MS = 16;

interface Time {
  sec: number;
  nsec: number;
}

/** Mounts get whole lock groups of inode numbers, so that they do not share locks. */
const wholeGroups = (n: number): number => Math.ceil(n / LOCK_INODE_GROUP_NR) * LOCK_INODE_GROUP_NR;

/** The value after a load of a counter that was `dumped` in the dump. */
export function counterAfterLoad(dumped: number, now: Time): number {
  const nowUs = Math.abs(now.sec * 1e6 + Math.floor(now.nsec / 1000));
  // Otherwise the clock is wrong or the dump is of a recent load; the time still separates loads.
  const isUsable = nowUs >= dumped + LOAD_GAP && nowUs <= COUNTER_MAX;
  const least = isUsable ? nowUs : dumped + LOAD_GAP + nowUs % SPREAD;
  const ahead = wholeGroups(least);
  // Only a corrupt super block has no room left; it is loaded as it is.
  return Number.isSafeInteger(ahead) ? ahead : dumped;
}

/**
 * The next inode number of a volume that has lost a later state. With a recent record it stays
 * within 32 bits, which programs without large file support need.
 * @param known the highest next inode number that is known of that state
 * @param unknownMs for how long that state can have issued further numbers; null if nothing shows
 *   that. A wrong clock can make it negative.
 */
export function nextInoAfterLoss(known: number, now: Time, unknownMs: number | null): number {
  if (unknownMs === null) return counterAfterLoad(known, now);
  return wholeGroups(known + INO_MARGIN + Math.abs(unknownMs) * INOS_PER_MS);
}
