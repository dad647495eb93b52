/**
 * The state of an unfinished `scoutfs recover`, in the mount point's configuration directory.
 * Devices that are half loaded or repaired no longer show what had happened to them.
 *
 *   volume --> restore --> files --> publish --> (removed)
 *
 * Invariants
 *   - the journal is durable before the first write to a device
 *   - it is used only while the devices agree with it; otherwise they are examined again
 *   - a continued recovery overwrites only a device that it has claimed (claim.ts), contents that
 *     its plan was allowed to destroy, or what a new plan would overwrite too
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import type { SlotConfig } from '../../disk/quorum_slots.js';
import type { DeviceRole } from '../../disk/rollback_marks.js';
import { isSameDevice } from '../../env/device/writers.js';
import { removeFile, replaceFile } from '../../env/os/whole_file.js';
import type { Devices, Setup } from '../setup/plan.js';
import { conflict, refuse } from '../setup/plan.js';
import type { ArchiveFacts } from './archive.js';
import type { Answers, Route } from './decision.js';
import { occupiedText, overwrittenBy } from './decision.js';
import type { Examined } from './devices.js';
import { repairReports } from './repair_losses.js';

const FORMAT = 2;

type Pair = Record<keyof Devices, Examined>;

export interface Journal extends Devices {
  archive: string;
  /** Hexadecimal. */
  fsid: string;
  route: Route;
  /** The id in the claims on the devices that the route replaces. */
  claim: string;
  /** The `headHash` of each device whose contents `--force` has allowed the plan to destroy. */
  forced: Partial<Record<keyof Devices, string>>;
  /** Of the super block, when it had no private slot: at the start, and in the last step. */
  publicSeq: number | null;
  /** It has found the volume of an unfinished recovery that it cannot continue. */
  isRestarted: boolean;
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
  /** The surviving device that was rolled back without the other one. */
  olderDevice?: DeviceRole | undefined;
  /** Whether to turn the sync log on, which a load turns off. */
  needsSyncLog: boolean;
  /** Whether the plain inodes are written offline. A journal of release 0.6.0 lacks it. */
  isOffline?: boolean;
}

export const journalPathOf = ({ configDir }: Setup): string => join(configDir, 'recovery.json');

export function saveJournal(s: Setup, journal: Journal): void {
  const text = `${JSON.stringify({ format: FORMAT, ...journal })}\n`;
  replaceFile(journalPathOf(s), text, { withParents: true });
}

export function removeJournal(s: Setup): void {
  for (const path of repairReports(s)) removeFile(path);
  removeFile(journalPathOf(s));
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

/** The answers of an interrupted recovery do not apply to a later lease. */
export function checkStillUnused(earlier: Pick<Journal, 'lease' | 'phase'>,
  { lease }: ArchiveFacts): void {
  if (lease === null || lease === earlier.lease || earlier.phase === 'publish') return;
  conflict(`the archive is in use again (${lease}): leave it to that volume, or stop that one, and `
    + 'run recover again when its lease has ended');
}

export const hasOnlySlot = ({ slots }: Examined, slot: SlotConfig): boolean =>
  isDeepStrictEqual(slots, [slot]);

const hasSameNames = (journal: Journal, { meta, data }: Pair): boolean =>
  isSameDevice(journal.meta, meta.path) && isSameDevice(journal.data, data.path);

const hasFsidOf = ({ fsid }: Journal, { contents }: Examined): boolean =>
  contents.kind === 'volume' && contents.fsid.toString(16) === fsid;

/** What `Journal.forced` records. */
export function forcedContents(route: Route, devices: Pair): Journal['forced'] {
  const foreign = overwrittenBy(route).filter((kind) => devices[kind].contents.kind === 'foreign');
  return Object.fromEntries(foreign.map((kind) => [kind, devices[kind].headHash]));
}

/** Whether the continued recovery may overwrite a device that its route replaces. */
function mayOverwrite(journal: Journal, devices: Pair, kind: keyof Pair, force: boolean): boolean {
  const { contents, claim, hasSignature, headHash } = devices[kind];
  const isClaimed = claim === journal.claim;

  if (contents.kind === 'volume') {
    return isClaimed && hasFsidOf(journal, devices[kind]) &&
      (kind === 'data' || hasOnlySlot(devices.meta, journal.slot));
  }
  if (journal.phase !== 'volume') return false;
  if (isClaimed && !hasSignature) return true;
  if (contents.kind === 'foreign' && headHash === journal.forced[kind]) return true;

  // It can be the original with an erased start. A new plan finds that out while a repair can help.
  const isPastRepair =
    journal.route.situation === 'both_lost' || hasOnlySlot(devices.meta, journal.slot);
  return isPastRepair && (contents.kind === 'blank' || force);
}

/**
 * Whether the devices are as the interrupted recovery has left them. A volume with its own slots
 * may have been used, damaged or rolled back since, unless its seq is unchanged.
 * @param isPublic the volume is on its mount point now
 * @param force this run has `--force`
 */
export function isJournalOf(journal: Journal, devices: Pair,
  { isPublic, force }: { isPublic: boolean; force: boolean }): boolean {
  if (!hasSameNames(journal, devices)) return false;

  const { meta, data } = devices;
  const { route, phase, slot, finalSlots } = journal;
  const isOurs = (device: Examined): boolean => hasFsidOf(journal, device);
  const isUnused = meta.sb?.seq === journal.publicSeq;
  if (phase === 'publish' && isDeepStrictEqual(meta.slots, finalSlots)) {
    return isOurs(meta) && isOurs(data) && (isPublic || isUnused);
  }
  if (isOurs(meta) && !hasOnlySlot(meta, slot) && !isUnused) return false;

  if (!overwrittenBy(route).every((kind) => mayOverwrite(journal, devices, kind, force))) {
    return false;
  }

  const isComplete = isOurs(meta) && isOurs(data) && hasOnlySlot(meta, slot);
  if (phase !== 'volume' || route.volume === 'keep') return isComplete;
  if (route.situation === 'data_lost') return isOurs(meta);

  if (route.volume === 'repair') {
    // The repair itself refuses a device without a super block that has nothing of the volume.
    const isOursOrUnknown = (device: Examined): boolean =>
      isOurs(device) || (device.contents.kind !== 'volume' && !device.hasSignature);
    return isOursOrUnknown(meta) && isOursOrUnknown(data) && (isOurs(meta) || isOurs(data));
  }

  // A load and mkfs write the metadata device's super block last.
  if (isOurs(meta)) return isComplete;
  return route.situation === 'both_lost' || isOurs(data);
}

/**
 * Refuses a device that has changed after the interrupted recovery wrote to the other one. A new
 * plan would pair that work with a device that it has given up as lost, or blame the wrong device.
 */
export function checkNotMixed(journal: Journal, devices: Pair, force: boolean): void {
  if (!hasSameNames(journal, devices)) return;

  for (const kind of overwrittenBy(journal.route)) {
    const otherKind = kind === 'meta' ? 'data' : 'meta';
    const other = devices[otherKind];
    const isWritten = (other.claim === journal.claim && other.contents.kind !== 'blank') ||
      (otherKind === 'meta' && hasOnlySlot(other, journal.slot));
    if (!isWritten || mayOverwrite(journal, devices, kind, force)) continue;

    const { path, contents, claim } = devices[kind];
    if (contents.kind === 'foreign' && journal.phase === 'volume') {
      refuse(occupiedText(path, contents.what));
    }
    if (hasFsidOf(journal, devices[kind]) && claim !== journal.claim) {
      refuse(`${path} is not the device that the interrupted recovery had, and recover never `
        + `overwrites a volume: put that device back, or give --${otherKind} a blank device to `
        + 'start again with this one');
    }
  }
}
