/**
 * Examines the two devices of `scoutfs recover`. It writes nothing.
 *
 * Invariant: a device without a super block counts as lost only if a repair finds nothing of the
 * volume on it. A device whose start was erased can have everything else.
 */
import { hash } from 'node:crypto';
import * as fs from 'node:fs';
import { BLOCK_LG_SIZE, BLOCK_SM_SIZE } from '../../core/format.js';
import type { SuperBlock } from '../../core/format.js';
import type { SlotConfig } from '../../disk/quorum_slots.js';
import { configuredSlots } from '../../disk/quorum_slots.js';
import { readOnlyDevice } from '../../disk/read_only.js';
import { hasSuperMagic, isMetaSuper } from '../../disk/super.js';
import type { Device } from '../../env/device.js';
import { nextData } from '../../env/device/holes.js';
import { asScoutfsError } from '../../observe/errors.js';
import { checkNotInUse } from '../../disk/in_use.js';
import { probeDevice } from '../../tools/probe.js';
import type { RepairOptions, RepairReport } from '../../tools/repair.js';
import { repairVolume } from '../../tools/repair.js';
import { readSuperOrNull } from '../../tools/repair/supers.js';
import type { WrongDeviceId } from '../../tools/repair/wrong_device.js';
import { WrongDeviceError } from '../../tools/repair/wrong_device.js';
import { forReading, forReadingAlone, withDevice } from '../../tools/with_devices.js';
import { refuse } from '../setup/plan.js';
import { headOf } from '../setup/volume.js';
import { splitClaim } from './claim.js';
import type { Contents, DeviceFacts, RepairFacts } from './decision.js';
import type { Request } from './session.js';
import { isSingleHost } from './slots.js';

export interface Examined extends DeviceFacts {
  /** Null for an image that does not exist yet. */
  sizeBytes: number | null;
  sb: SuperBlock | null;
  slots: SlotConfig[];
  /** Of another file system, or of a partition table. */
  hasSignature: boolean;
  /** The metadata device records mounts that have not unmounted. */
  hasMounts: boolean;
  /** Of the first MiB. */
  headHash: string | null;
  /** The id of the recovery that has claimed it. A claim alone leaves a device blank. */
  claim: string | null;
}

export interface RepairTrial {
  facts: RepairFacts;
  /** What a repair would lose; null if none is possible. */
  report: RepairReport | null;
}

async function examineOpen(dev: Device): Promise<Examined> {
  const hasMagic = await hasSuperMagic(dev);
  const sb = hasMagic ? (await readSuperOrNull(dev))?.sb ?? null : null;
  const head = await headOf(dev);
  const { claim, rest } = splitClaim(head);
  const signature = hasMagic ? null : await probeDevice(dev);

  let contents: Contents = { kind: 'blank' };
  if (sb !== null) {
    contents = { kind: 'volume', role: isMetaSuper(sb) ? 'metadata' : 'data', fsid: sb.hdr.fsid };
  } else if (hasMagic) {
    contents = { kind: 'foreign', what: 'a corrupt scoutfs super block' };
  } else if (signature !== null || rest.some((byte) => byte !== 0)) {
    contents = { kind: 'foreign', what: signature ?? 'unknown data' };
  }

  return {
    path: dev.path, contents, sizeBytes: dev.sizeBytes, sb,
    slots: configuredSlots(sb?.qconf.slots ?? []), hasSignature: signature !== null,
    hasMounts: sb !== null && isMetaSuper(sb) &&
      await checkNotInUse(dev, sb).then(() => false, () => true),
    headHash: hash('sha256', head), claim,
  };
}

export async function examineDevice(s: Request, path: string): Promise<Examined> {
  if (fs.existsSync(path)) return withDevice(s.io.env, forReading(path), examineOpen);

  if (!s.args.flag('images')) {
    refuse(`${path} does not exist: name a blank device in its place with --meta and --data, or `
      + 'create missing image files with --images');
  }
  return { path, contents: { kind: 'blank' }, sizeBytes: null, sb: null, slots: [],
    hasSignature: false, hasMounts: false, headHash: null, claim: null };
}

/** Whether the repair's samples of file data look erased or foreign. */
export const doubtsData = (report: RepairReport | null): boolean =>
  report !== null && report.doubtfulFileCount > 0;

/** The caller has made sure that no host has the volume mounted. */
export async function runRepair(s: Request, meta: Device, data: Device, isDataLost: boolean,
  more: Partial<RepairOptions>): Promise<RepairReport> {
  const { random, clock } = s.io.env;
  // The checksums judge the data of the right device better than the repair's samples.
  const acceptsData = await readSuperOrNull(data) !== null;

  const progress = s.startProgress();
  try {
    return await repairVolume(meta, data, {
      random, clock, acceptsData, isCrashed: true, rollback: 'defer',
      nextData: (offset) => nextData(meta.path, offset),
      nextFileData: fs.existsSync(data.path) ? (offset) => nextData(data.path, offset) : undefined,
      // The second size lets the volume shrink to a smaller device.
      ...isDataLost && { dataOverwrittenBytes: data.sizeBytes, dataTruncatedBytes: data.sizeBytes },
      onProgress: (step, done, total) => { progress.update(step, done, total); },
      onWarning: (text) => { s.warn(text); },
      ...more,
    });
  } finally {
    progress.stop();
  }
}

/** A blank device stands in for a missing image, and for one that is going to be erased. */
function dryRepair(s: Request, meta: Examined, data: Examined, isDataLost: boolean):
Promise<RepairReport> {
  const { env } = s.io;
  return withDevice(env, forReadingAlone(meta.path), (metaDevice) => {
    const repair = (dataDevice: Device): Promise<RepairReport> =>
      runRepair(s, metaDevice, dataDevice, isDataLost, { dryRun: true });
    if (!isDataLost) return withDevice(env, forReadingAlone(data.path), repair);

    const sizeBytes = data.sizeBytes ?? (meta.sb?.totalDataBlocks ?? 0) * BLOCK_SM_SIZE;
    return repair(readOnlyDevice(data.path, sizeBytes, (_, buffer) => { buffer.fill(0); }));
  });
}

/** Whether the device without a super block cannot be the volume's. */
function isReplacement(meta: Examined, data: Examined): boolean {
  if (meta.sb === null) {
    const volumeBytes = (data.sb?.totalMetaBlocks ?? 0) * BLOCK_LG_SIZE;
    return meta.hasSignature || (meta.sizeBytes ?? 0) < volumeBytes;
  }
  return data.sb === null && (data.hasSignature || data.sizeBytes === null);
}

const ABSENT_METADATA: readonly WrongDeviceId[] = ['foreign', 'too_small', 'no_metadata'];

/**
 * Whether a refusal of the repair means that one device has nothing of the volume. A recovery
 * overwrites such a device.
 */
export function showsAbsence(meta: Examined, data: Examined, e: unknown): boolean {
  if (!(e instanceof WrongDeviceError)) return false;
  if (meta.sb === null) return e.path === meta.path && ABSENT_METADATA.includes(e.id);
  if (data.sb !== null) return false;

  const isSmaller = (data.sizeBytes ?? 0) < meta.sb.totalDataBlocks * BLOCK_SM_SIZE;
  return e.id === 'blank' || (isSmaller && data.contents.kind === 'blank');
}

function trialOf(report: RepairReport, outcome: 'repairable' | 'absent'): RepairTrial {
  if (report.status === 'not-repaired') {
    return { facts: { outcome: 'hopeless', reason: report.reason ?? '' }, report: null };
  }

  // The sync log's stamp makes an old metadata device need a repair, although nothing is corrupt.
  const isOnlyOld = outcome === 'repairable' && report.olderDevice === 'metadata' &&
    report.damage.every(({ id }) => id === 'CHK_SYNC_LOG');
  const isConsistent = report.status === 'consistent' || isOnlyOld;
  return { facts: { outcome: isConsistent ? 'consistent' : outcome }, report };
}

/** A rolled-back volume mounts on no other host, so only a repair can remove their records. */
export function isUnmountable({ hasMounts, slots }: Examined, report: RepairReport | null):
boolean {
  if (report?.olderDevice === undefined) return false;
  return report.status !== 'consistent' || (hasMounts && !isSingleHost(slots));
}

/** At least one of the devices has a super block. */
export async function tryRepair(s: Request, meta: Examined, data: Examined): Promise<RepairTrial> {
  try {
    if (!isReplacement(meta, data)) {
      return trialOf(await dryRepair(s, meta, data, false), 'repairable');
    }
  } catch (e) {
    const { errno, message } = asScoutfsError(e);
    if (errno !== 'EINVAL') throw e;
    if (!showsAbsence(meta, data, e)) {
      return { facts: { outcome: 'refused', reason: message }, report: null };
    }
  }

  if (meta.sb === null) return { facts: { outcome: 'absent' }, report: null };
  return trialOf(await dryRepair(s, meta, data, true), 'absent');
}
