/**
 * Where a volume stands in the history of its archive (`tips.ts`), by its tenure and by the parts
 * that it has entered.
 *
 * Invariant: a volume begins a new timeline before it enters another volume's parts. The entered
 * parts of its present timeline are therefore in its tree.
 */
import type { Random } from '../../env/random.js';
import type { Origin } from '../state/origin.js';
import { NO_ORIGIN } from '../state/origin.js';
import { readAdopted } from '../state/recovery.js';
import type { Tenure, Timeline } from '../state/tenure.js';
import { STATE_DIR } from '../volume/state_paths.js';
import type { Volume } from '../volume/volume.js';
import type { InoBitmap } from './ino_set.js';
import { componentsOf } from './ledger_lines.js';
import { ORIGINAL, newTimelineId, numberOfId, timelineOf } from './part.js';
import type { ListedPart, PartStore } from './part_store.js';
import type { Snapshot } from './snapshot.js';
import type { StateFiles } from './state.js';
import { including, lastOfEachTimeline } from './tips.js';

export interface Position {
  /** The name of the volume's timeline. */
  timeline: string;
  origin: Origin;
  /** The id of the last part that it has written in that timeline. */
  last: string | null;
}

export async function positionOf(volume: Volume, files: StateFiles, tenure: Tenure | null):
Promise<Position> {
  const { id: timeline = ORIGINAL, origin = NO_ORIGIN } = tenure?.timeline ?? {};
  const entered = await files.lastEntered() ?? (await files.read()).head;
  const isOwn = entered !== null && timelineOf(entered) === timeline;
  const last = isOwn ? entered : (await files.read()).head;

  const adopted = await readAdopted(volume);
  const entry = adopted && await files.part(numberOfId(adopted.part));
  if (adopted === null || entry?.ids.includes(adopted.part) !== true || entry.expired === true) {
    return { timeline, origin, last };
  }

  const open = [...new Set([...origin.open, adopted.part])];
  return { timeline, origin: { ...origin, open }, last: last === adopted.part ? null : last };
}

/** Everything that the volume's tree includes. */
export function wholeOrigin({ origin, last }: Position): Origin {
  return last === null ? origin : including(origin, last);
}

/** A dump or clone shares the state directory of its original, and a rebuilt volume does not. */
export async function hasSameOrigin(volume: Volume, snapshot: Snapshot): Promise<boolean> {
  await using dir = await volume.openPath(STATE_DIR);
  const theirs = await snapshot.lookup(componentsOf(STATE_DIR));
  return theirs?.inode.crtime === (await dir?.stat())?.crtimeNs;
}

/**
 * Whether a rebuild has given the catalogue's inode numbers to other files, because its mount could
 * not skip them. The state directory is the first inode that a rebuild creates.
 * @param repaired the inodes in a repair's report. A repair gives a lost directory a new crtime
 */
export async function hasReusedInos(volume: Volume, snapshot: Snapshot, repaired: InoBitmap):
Promise<boolean> {
  await using dir = await volume.openPath(STATE_DIR);
  if (dir === null || dir.ino > snapshot.highestIno) return false;

  const theirs = await snapshot.lookup(componentsOf(STATE_DIR));
  const isRepaired = theirs?.inode.ino === Number(dir.ino) && repaired.has(theirs.inode.ino);
  return !isRepaired && !await hasSameOrigin(volume, snapshot);
}

export function beginTimeline(epoch: number, origin: Origin, random: Random): Timeline {
  return { id: newTimelineId(epoch, random.bytes(3)), origin };
}

/** The listed parts that the volume has neither written nor adopted, in ascending order. */
export async function foreignParts(files: StateFiles, store: PartStore): Promise<ListedPart[]> {
  const lastEntered = numberOfId(await files.lastEntered() ?? '0');
  const last = Math.max((await files.read()).next - 1, lastEntered);

  const found: ListedPart[] = [];
  for (const part of store.parts) {
    const entry = await files.part(part.number);
    // The entry of an earlier number has expired or is lost.
    if (entry === null ? part.number > last : !entry.ids.includes(part.id)) found.push(part);
  }
  return found;
}

/** The last part of another timeline, if the volume has never seen it. It reads no part. */
export async function unseenTip(files: StateFiles, store: PartStore, tenure: Tenure):
Promise<ListedPart | undefined> {
  const { id: own = ORIGINAL, origin: { from, open } = NO_ORIGIN } = tenure.timeline ?? {};
  for (const part of lastOfEachTimeline(store.parts)) {
    const timeline = timelineOf(part.id);
    const numbers = open.filter((id) => timelineOf(id) === timeline).map(numberOfId);
    const isSeen = timeline === own || part.number <= Math.max(from[timeline] ?? 0, ...numbers);
    if (isSeen || await files.knows(part)) continue;

    // The spare directory still names it if the entries are lost.
    if (part.id !== await files.lastEntered()) return part;
  }
  return undefined;
}
