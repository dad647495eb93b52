/**
 * Finds the inodes that may have lost a name during the windows of the lost and older files.
 *
 * Invariants
 *   - the result can have too many inodes, and `deletions.ts` decides from their lines
 *   - it reads only the parts around the windows, and only the directories below the scopes
 */
import { lowerBound } from '../../../util/lower_bound.js';
import { InoBitmap } from '../../catalogue/ino_set.js';
import { inoOfLine } from '../../catalogue/line.js';
import type { Lineage } from '../../catalogue/lineage.js';
import type { PartHeader } from '../../catalogue/part.js';
import { numberOfId } from '../../catalogue/part.js';
import type { ListedPart } from '../../catalogue/part_store.js';
import { validLines } from '../../catalogue/replay.js';
import type { Namespace } from '../../catalogue/snapshot.js';
import type { Recovery } from '../../restore/recovery.js';
import { MINUTE_MS } from '../../tuning.js';
import { typeOf } from '../../volume/file_type.js';
import { STATE_DIR } from '../../volume/state_paths.js';
import type { Volume } from '../../volume/volume.js';
import { ROOT_INO } from '../../volume/volume.js';
import { lineageOf, noteUnreadable } from './history.js';
import type { RecoveredTree } from './recovered_tree.js';
import type { Period } from './rule.js';
import { isInWindow } from './rule.js';
import type { Windows } from './windows.js';

/** After a pause, the agent needs several parts to record what has happened meanwhile. */
const BACKLOG_MS = 60 * MINUTE_MS;
const TIMES = /,"ctime":"(\d+)"(?:,"crtime":"(\d+)")?/;

export interface Unlinked {
  inodes: InoBitmap;
  /** The parts that have the last lines of those. */
  lineage: Lineage;
}

/** That includes the last part before a window, whose base has all files of that time. */
function isNearWindow(parts: readonly ListedPart[], i: number, windows: Period[]): boolean {
  const fromMs = parts[i - 1]?.timeMs ?? -Infinity;
  const untilMs = parts[i + 1]?.timeMs ?? Infinity;
  return isInWindow({ period: { fromMs, untilMs }, windows: [windows] });
}

/** The removal of one hard link leaves no tombstone, but sets the ctime of an existing inode. */
function mayShowUnlink(line: string, sinceMs: number, previousPartMs: number): boolean {
  const [, ctime, crtime = 0] = TIMES.exec(line) ?? [];
  if (ctime === undefined) return true;

  return Number(ctime) / 1e6 >= sinceMs - 1 && Number(crtime) / 1e6 <= previousPartMs + MINUTE_MS;
}

/** @returns the header of the part; null if it is unreadable */
async function addFromPart(recovery: Recovery, part: ListedPart, inodes: InoBitmap,
  isWanted: (line: string) => boolean): Promise<PartHeader | null> {
  const contents = await recovery.store.read(part, ({ message }) => { recovery.warn(message); });
  if (contents === null) {
    noteUnreadable(recovery, part);
    return null;
  }

  for (const line of validLines(contents, recovery.warn)) {
    const ino = isWanted(line) ? inoOfLine(line) : null;
    if (ino !== null) inodes.add(ino);
  }
  return contents.header;
}

/** The interim parts that a regular part skips. */
function skippedBy(parts: readonly ListedPart[], { id, previous }: PartHeader): ListedPart[] {
  if (previous === null) return [];

  const indexOf = (number: number): number => lowerBound(parts, (part) => part.number < number);
  return parts.slice(indexOf(numberOfId(previous) + 1), indexOf(numberOfId(id)));
}

/** @returns the base of the first part that it has read */
async function addFromParts(recovery: Recovery, parts: readonly ListedPart[], windows: Period[],
  inodes: InoBitmap): Promise<number> {
  const sinceMs = windows[0]?.fromMs ?? 0;
  let base: number | undefined;
  let backlogEndMs = -Infinity;
  let isDeferring = false;

  for (const [i, part] of parts.entries()) {
    const isNear = isNearWindow(parts, i, windows);
    if (isNear) backlogEndMs = part.timeMs + BACKLOG_MS;
    if (!isNear && !isDeferring && part.timeMs > backlogEndMs) continue;

    const previousPartMs = parts[i - 1]?.timeMs ?? -Infinity;
    const header = await addFromPart(recovery, part, inodes,
      (line) => mayShowUnlink(line, sinceMs, previousPartMs));
    base ??= header?.base ?? 0;
    if (header === null) continue;

    isDeferring = header.deferred !== undefined;
    for (const interim of skippedBy(parts, header)) {
      await addFromPart(recovery, interim, inodes, () => true);
    }
  }
  return base ?? 0;
}

/** @param below gets the inodes that may be subdirectories, in the volume or in the snapshot */
async function compareDirectory(volume: Volume, snapshot: Namespace, dir: number,
  inodes: InoBitmap, below: InoBitmap): Promise<void> {
  const isState = (name: Buffer): boolean =>
    BigInt(dir) === ROOT_INO && name.toString() === STATE_DIR;

  await using own = await volume.open(BigInt(dir));
  if (own !== null && own.posix.type !== 'directory') return;

  const present = new InoBitmap();
  for await (const { name, ino, isFile } of own?.entries() ?? []) {
    present.add(Number(ino));
    if (!isFile && !isState(name)) below.add(Number(ino));
  }

  for await (const { name, inode, nlink } of snapshot.children(dir)) {
    if (isState(name)) continue;
    if (!present.has(inode.ino) || nlink > 1) inodes.add(inode.ino);
    if (typeOf(inode) === 'directory') below.add(inode.ino);
  }
}

async function addFromVolume(volume: Volume, snapshot: Namespace, windows: Windows,
  inodes: InoBitmap): Promise<void> {
  const visited = new InoBitmap();
  for (let level = windows.scopes; level.size > 0;) {
    const below = new InoBitmap();
    for (const dir of level) {
      if (visited.has(dir)) continue;
      visited.add(dir);
      await compareDirectory(volume, snapshot, dir, inodes, below);
    }
    level = below;
  }

  for (const dir of windows.olderDirectories) {
    if (!visited.has(dir)) await compareDirectory(volume, snapshot, dir, inodes, new InoBitmap());
  }
}

export async function findUnlinked(recovery: Recovery, tree: RecoveredTree, windows: Windows):
Promise<Unlinked> {
  const { volume, head, ahead, unrecorded } = tree;
  const lineage = lineageOf(recovery, head);

  const inodes = new InoBitmap();
  const base = await addFromParts(recovery, lineage.parts, windows.all, inodes);
  if (ahead !== null) await addFromVolume(volume, ahead.snapshot, windows, inodes);
  for (const ino of unrecorded?.inodes ?? []) inodes.add(ino);

  return { inodes, lineage: lineage.filter(({ number }) => number >= base) };
}
