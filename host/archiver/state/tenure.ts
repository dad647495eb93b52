/**
 * What a volume knows of its own right to the archive. `catalogue/ownership.ts` compares it with
 * the owner records on the targets.
 *
 *   state, spare: arc.tenure   {volume,epoch,inherited,seq,ino,formerKeep?,after?,drill?,agent?,
 *                               timeline?,takenOver?}
 *   state, spare: arc.recovering   {}, from a load or repair until a takeover or an agent's lease
 *
 * Invariant: a tenure is durable before a target gets an owner record with its epoch.
 */
import { countOf, fieldsOf, textOf, u64Of } from '../../observe/archive/stored.js';
import { hex16 } from '../../util/text.js';
import type { Volume } from '../volume/volume.js';
import type { Counters } from './counters.js';
import { readCounters } from './counters.js';
import { containerTimeMs, ledgerIds } from './ledger.js';
import { getMirrored, setMirrored } from './mirrored.js';
import type { Origin } from './origin.js';
import { decodeOrigin } from './origin.js';
import { ON_STATE } from './xattrs.js';

const NAME = ON_STATE.tenure.xattr;
/** Not a field of the tenure, so that an agent which removes it cannot undo a takeover. */
const RECOVERING = ON_STATE.recovering.xattr;

/** The history that a recovered volume writes (`catalogue/tips.ts`). */
export interface Timeline {
  id: string;
  origin: Origin;
}

export interface Tenure {
  /** See `volumeName`. A clone has the tenure of its original, and another name. */
  volume: string;
  /** Grows with each change of the owner. */
  epoch: number;
  /** Nothing that was created up to this time is deleted; 0 after a takeover without open tips. */
  inheritedMs: number;
  /** Only open tips keep `inheritedMs` set. */
  isTakenOver?: boolean;
  /** Absent in the original timeline, until a dispute. */
  timeline?: Timeline | undefined;
  /** The former owner's `keep`, until a takeover. */
  formerKeepMs?: number | null | undefined;
  /** Until the first record of this epoch: the serial number of the former owner's last one. */
  after?: number | undefined;
  /** The volume never writes to a target. */
  isDrill?: boolean;
  /** `setup` has rebuilt the volume, so its agent starts without a takeover. */
  startsAgent?: boolean;
  /** When it was stored. */
  counters?: Counters | undefined;
}

export function firstTenure(volume: string): Tenure {
  return { volume, epoch: 1, inheritedMs: 0 };
}

/** `FSID`, or `FSID-CLONE` for a `--copy` clone: a block-level copy keeps the fsid. */
export async function volumeName(volume: Volume, known?: string): Promise<string> {
  const fsid = hex16((await volume.stat()).fsid);
  const cloneId = await volume.cloneId?.() ?? null;
  if (cloneId === null && known?.startsWith(fsid) === true) return known;
  return cloneId === null || cloneId === 0 ? fsid : `${fsid}-${cloneId.toString(16)}`;
}

export const isCloneName = (name: string): boolean => name.includes('-');

export function isInherited({ inheritedMs }: Pick<Tenure, 'inheritedMs'>, id: bigint): boolean {
  return inheritedMs > 0 && containerTimeMs(id) <= inheritedMs;
}

/** The `inheritedMs` that covers all containers which the volume knows. */
export async function inheritAll(volume: Volume, nowMs: number): Promise<number> {
  let inheritedMs = Math.max(1, nowMs);
  for await (const id of ledgerIds(volume)) {
    inheritedMs = Math.max(inheritedMs, containerTimeMs(id));
  }
  return inheritedMs;
}

function decodeTimeline(value: unknown): Timeline {
  const { id, origin } = fieldsOf(value, NAME);
  return { id: textOf(id, NAME), origin: decodeOrigin(origin, NAME) };
}

/** @returns null in an archive of an earlier release, and after a loss of the state */
export async function readTenure(volume: Volume): Promise<Tenure | null> {
  const f = await getMirrored(volume, NAME);
  if (f === null) return null;

  const { formerKeep, after, seq, timeline } = f;
  return {
    volume: textOf(f['volume'], NAME), epoch: countOf(f['epoch'], NAME),
    inheritedMs: countOf(f['inherited'], NAME), isDrill: f['drill'] === true,
    ...f['agent'] === true && { startsAgent: true },
    ...f['takenOver'] === true && { isTakenOver: true },
    ...timeline !== undefined && { timeline: decodeTimeline(timeline) },
    formerKeepMs: formerKeep == null ? formerKeep : countOf(formerKeep, NAME),
    after: after === undefined ? after : countOf(after, NAME),
    counters: seq === undefined ? seq : { seq: u64Of(seq, NAME), ino: u64Of(f['ino'], NAME) },
  };
}

export async function writeTenure(volume: Volume, t: Tenure, only?: 'create'): Promise<void> {
  await setMirrored(volume, NAME, {
    volume: t.volume, epoch: t.epoch, inherited: t.inheritedMs, formerKeep: t.formerKeepMs,
    after: t.after, timeline: t.timeline,
    ...t.isDrill === true && { drill: true },
    ...t.startsAgent === true && { agent: true },
    ...t.isTakenOver === true && { takenOver: true },
    ...await readCounters(volume),
  }, only);
}

/** The ids of the parts that end the histories which the volume has adopted, and its tree lacks. */
export function openTipsOf(tenure: Tenure | null): readonly string[] {
  return tenure?.timeline?.origin.open ?? [];
}

export async function isRecovering(volume: Volume): Promise<boolean> {
  return await getMirrored(volume, RECOVERING) !== null;
}

export async function setRecovering(volume: Volume, isOn: boolean): Promise<void> {
  if (await isRecovering(volume) !== isOn) await setMirrored(volume, RECOVERING, isOn ? {} : null);
}
