/**
 * The objects that name the owner of an archive. All fields are in the key, so the listing of the
 * catalogue, which precedes every write and deletion, shows them without another request.
 *
 *   n/owner.EPOCH.SERIAL.VOLUME.AGENT.INHERITED.KEEP.TIME.LEASE.PROCESS[.POLICY][.FORMAT]
 *     [.iNEXT_INO].RANDOM
 *   POLICY = REVISION.DIGEST.TARGETS.USE, if the policy has a revision (`policy/revision.ts`)
 *   FORMAT = vVERSION, or vVERSION-log for a volume with the sync log
 *
 * Invariant: every reader of the same listing takes the same record for the newest.
 */
import type { PolicyStamp } from '../policy/revision.js';
import type { Tenure } from '../state/tenure.js';
import type { Target } from '../targets/target.js';
import { DAY_MS } from '../tuning.js';
import type { VolumeFormat } from '../volume/volume.js';
import { PART_PREFIX } from './part.js';
import type { Replica } from './part_store.js';
import { PartStore } from './part_store.js';

const OWNER_PREFIX = `${PART_PREFIX}owner.`;
const COUNT = '(\\d{1,15})';
const POLICY_FIELDS = `${COUNT}\\.([0-9a-f]{8})\\.([0-9a-f]{8})\\.(active|retired)\\.`;
const FORMAT_FIELD = '(v\\d{1,4}(?:-log)?)\\.';
const NEXT_INO_FIELD = 'i(\\d{1,10})\\.';
/** NEXT_INO counts in this unit, because the length of a key is limited. */
const INO_UNIT = 2 ** 20;
/** Later releases can add fields before the last. */
const FIELDS = new RegExp(`^${[COUNT, COUNT, '([0-9a-f]{16}[\\w-]*)', COUNT, COUNT,
  '(\\d{1,16}|forever)', COUNT, COUNT, '([\\w-]+)'].join('\\.')}\\.(?:${POLICY_FIELDS})?`
  + `(?:${FORMAT_FIELD})?(?:${NEXT_INO_FIELD})?`);
/** Owner records are listed after the part with this number. */
const LAST_PART = 999_999_999_999;
/** The `process` of a lease that several agents keep up, and of a record without a lease. */
export const NO_PROCESS = 'none';
/** The `process` of a record with which another volume of the same identity claims the tenure. */
export const DISPUTED = 'disputed';

export interface OwnerRecord extends Pick<Tenure, 'volume' | 'epoch' | 'inheritedMs'>, PolicyStamp {
  serial: number;
  /** The oldest version of an agent that may write to the targets. */
  agentMin: number;
  keepMs: number | null;
  timeMs: number;
  /** 0 if no agent is running. */
  leaseMs: number;
  /** The owner's only agent. */
  process: string;
  /** The target has left the policy with that revision. */
  isRetired: boolean;
  /** The on-disk format of the volume, as `encodeFormat` returns it. */
  format?: string | undefined;
  /** The volume had issued only lower inode numbers at `timeMs` (`issued_inos.ts`). */
  nextIno?: number | undefined;
}

/** What a host sees of an owner that it runs itself, which is more than a lease shows. */
export interface Processes {
  self: string;
  /** False for a process of any other host. */
  isGone(id: string): boolean;
  /** Whether a daemon of this host serves that volume. */
  isMounted(fsid: bigint): boolean;
}

export function encodeFormat({ version, hasSyncLog }: VolumeFormat): string {
  return `v${version}${hasSyncLog ? '-log' : ''}`;
}

export function decodeFormat(field: string | undefined): VolumeFormat | null {
  if (field === undefined) return null;
  return { version: parseInt(field.slice(1), 10), hasSyncLog: field.endsWith('-log') };
}

export function ownerKey(r: OwnerRecord, random: Uint8Array): string {
  const policy = r.revision === 0 ? []
    : [r.revision, r.policyDigest, r.targetsDigest, r.isRetired ? 'retired' : 'active'];
  const format = r.format === undefined ? [] : [r.format];
  const nextIno = r.nextIno === undefined ? [] : [`i${Math.ceil(r.nextIno / INO_UNIT)}`];
  return OWNER_PREFIX + [r.epoch, r.serial, r.volume, r.agentMin, r.inheritedMs,
    r.keepMs ?? 'forever', r.timeMs, r.leaseMs, r.process, ...policy, ...format, ...nextIno,
    Buffer.from(random).toString('hex')].join('.');
}

function parseOwnerKey(key: string): OwnerRecord | null {
  const fields = key.startsWith(OWNER_PREFIX) ? FIELDS.exec(key.slice(OWNER_PREFIX.length)) : null;
  if (fields === null) return null;
  const [, epoch, serial, volume = '', agentMin, inherited, keep, time, lease, process = ''] =
    fields;
  const [revision = 0, policyDigest = '', targetsDigest = '', use, format, nextIno] =
    fields.slice(10);
  return { epoch: Number(epoch), serial: Number(serial), volume, agentMin: Number(agentMin),
    inheritedMs: Number(inherited), keepMs: keep === 'forever' ? null : Number(keep),
    timeMs: Number(time), leaseMs: Number(lease), process, format,
    nextIno: nextIno === undefined ? undefined : Number(nextIno) * INO_UNIT,
    revision: Number(revision), policyDigest, targetsDigest, isRetired: use === 'retired' };
}

/** Positive if `a` has the better right. Two volumes can begin the same epoch at once. */
export function compareTenures(a: Tenure, b: Tenure): number {
  return a.epoch - b.epoch || Math.sign(b.inheritedMs) - Math.sign(a.inheritedMs) ||
    Number(a.volume > b.volume) - Number(a.volume < b.volume);
}

/** Newest first. Of those that were written together, the one with the shortest lease is. */
export function ownerRecords(store: PartStore): (OwnerRecord & Replica)[] {
  return store.others.flatMap(({ target, key }) => {
    const record = parseOwnerKey(key);
    return record === null ? [] : { ...record, target, key };
  }).sort((a, b) => compareTenures(b, a) || b.serial - a.serial || a.leaseMs - b.leaseMs ||
    b.revision - a.revision);
}

/** The newest record of each target. */
export function currentRecords(store: PartStore): (OwnerRecord & Replica)[] {
  const records = ownerRecords(store);
  return store.reachable.flatMap((each) => records.find(({ target }) => target === each) ?? []);
}

/** Whether a listed target has a record of the tenure. */
export function hasRecordOf(store: PartStore, { volume, epoch }: Tenure): boolean {
  return ownerRecords(store).some((record) => record.volume === volume && record.epoch === epoch);
}

/** The records that dispute a tenure (`keeper/dispute.ts`). */
export function disputesOf(store: PartStore, { volume, epoch }: Tenure): Replica[] {
  return ownerRecords(store).filter((record) =>
    record.process === DISPUTED && record.volume === volume && record.epoch === epoch);
}

/** A listing without the parts. */
export function listOwnerRecords(targets: readonly Target[], archive: string): Promise<PartStore> {
  return PartStore.list(targets, archive, LAST_PART);
}

export function hasLease(record: OwnerRecord, nowMs: number, processes?: Processes): boolean {
  const ageMs = nowMs - record.timeMs;
  // A new host can have its clock in the wrong time zone.
  return record.leaseMs > 0 && ageMs < record.leaseMs && ageMs > -DAY_MS &&
    processes?.isGone(record.process) !== true;
}
