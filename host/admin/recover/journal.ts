/**
 * The state of an unfinished `scoutfs recover`, in the mount point's configuration directory.
 * Devices that are half loaded or repaired no longer show what had happened to them.
 *
 *   volume --> restore --> files --> publish --> (removed)
 *
 * Invariants
 *   - the journal is durable before the first write to a device
 *   - it is used only while the devices agree with it; otherwise they are examined again
 */
import * as fs from 'node:fs';
import { dirname, join } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import type { SlotConfig } from '../../disk/quorum_slots.js';
import { isSameDevice } from '../../env/device/writers.js';
import type { Devices, Setup } from '../setup/plan.js';
import { partialPathOf, refuse, syncPath } from '../setup/plan.js';
import type { ArchiveFacts } from './archive.js';
import type { Answers, Route } from './decision.js';
import type { Examined } from './devices.js';

const FORMAT = 1;

export interface Journal extends Devices {
  archive: string;
  /** Hexadecimal. */
  fsid: string;
  route: Route;
  /** The first phase that is not complete. */
  phase: 'volume' | 'restore' | 'files' | 'publish';
  startedMs: number;
  /** The catalogue part that the recovery ends at. Its own steps add later ones. */
  head: ArchiveFacts['head'];
  /** Whether the archive had open tips then. They do not count if a time was given. */
  hasOpenTips: boolean;
  /** The text of `--at`, and the time that it meant then. */
  at: { text: string; ms: number } | null;
  answers: Answers;
  /** The owner's lease at the start, to which the answers refer. */
  lease: string | null;
  /** The only quorum slot during the recovery. */
  slot: SlotConfig;
  /** The slots afterwards. */
  finalSlots: SlotConfig[];
  /** Whether samples of the file data have looked erased or foreign. */
  doubtsData: boolean;
  /** Whether to turn the sync log on, which a load turns off. */
  needsSyncLog: boolean;
}

export const journalPathOf = ({ configDir }: Setup): string => join(configDir, 'recovery.json');

/** The losses of the repair, for `restore --from-report`. */
export const repairReportOf = ({ configDir }: Setup): string =>
  join(configDir, 'recovery-repair.json');

/** Atomically and durably. Only root can read the file. */
export function replaceDurably(path: string, contents: string | Buffer): void {
  const partial = partialPathOf(path);
  fs.mkdirSync(dirname(path), { recursive: true });
  fs.writeFileSync(partial, contents, { mode: 0o600, flush: true });
  fs.renameSync(partial, path);

  syncPath(dirname(path));
  syncPath(dirname(dirname(path)));
}

export function saveJournal(s: Setup, journal: Journal): void {
  replaceDurably(journalPathOf(s), `${JSON.stringify({ format: FORMAT, ...journal })}\n`);
}

export function removeJournal(s: Setup): void {
  fs.rmSync(repairReportOf(s), { force: true });
  fs.rmSync(journalPathOf(s), { force: true });
}

export function readJournal(s: Setup): Journal | null {
  const path = journalPathOf(s);
  if (!fs.existsSync(path)) return null;

  try {
    const { format, ...journal } =
      JSON.parse(fs.readFileSync(path, 'utf8')) as Journal & { format: unknown };
    if (format === FORMAT) return journal;
  } catch {
    // The refusal below has the way out.
  }
  return refuse(`${path} is corrupt or from another release: delete it, and run recover again`);
}

export const hasOnlySlot = ({ slots }: Examined, slot: SlotConfig): boolean =>
  isDeepStrictEqual(slots, [slot]);

/**
 * Whether the devices are as the interrupted recovery has left them. A volume that has its own
 * slots again may have been used, damaged or rolled back since.
 * @param isPublic the volume is on its mount point now
 */
export function isJournalOf(journal: Journal, meta: Examined, data: Examined, isPublic: boolean):
boolean {
  if (!isSameDevice(journal.meta, meta.path) || !isSameDevice(journal.data, data.path)) {
    return false;
  }

  const isOurs = ({ contents }: Examined): boolean =>
    contents.kind === 'volume' && contents.fsid.toString(16) === journal.fsid;
  if (journal.phase !== 'volume') {
    const isReleased = isPublic && isDeepStrictEqual(meta.slots, journal.finalSlots);
    return isOurs(meta) && isOurs(data) && (hasOnlySlot(meta, journal.slot) || isReleased);
  }

  const isOursOrUnused = (device: Examined): boolean =>
    isOurs(device) || (device.contents.kind !== 'volume' && !device.hasSignature);
  if (journal.route.volume === 'repair') {
    // Only the repair's last writes give a replacement a super block, so this is the original.
    const hasReturned = journal.route.situation === 'data_lost' && data.sb !== null &&
      !hasOnlySlot(meta, journal.slot);
    if (hasReturned) return false;

    return isOursOrUnused(meta) && isOursOrUnused(data) && (isOurs(meta) || isOurs(data));
  }
  if (journal.route.volume === 'keep') {
    return isOurs(meta) && isOurs(data) && hasOnlySlot(meta, journal.slot);
  }
  if (isOurs(meta)) return hasOnlySlot(meta, journal.slot) && isOurs(data);
  return isOursOrUnused(meta) &&
    (journal.route.situation === 'metadata_lost' ? isOurs(data) : isOursOrUnused(data));
}
