/**
 * What a volume knows of its own right to the archive. `catalogue/ownership.ts` compares it with
 * the owner records on the targets.
 *
 *   state, spare: arc.tenure   {volume,epoch,inherited,seq,ino,formerKeep?,after?,drill?,agent?}
 *   state, spare: arc.recovering   {}, from a load or repair until a takeover or an agent's lease
 *
 * Invariant: a tenure is durable before a target gets an owner record with its epoch.
 */
import { ARC, countOf, encodeJson, textOf, u64Of } from '../../observe/archive/stored.js';
import { hex16 } from '../../util/text.js';
import { SPARE_DIR, STATE_FILE } from '../volume/state_paths.js';
import type { Volume } from '../volume/volume.js';
import { getJson } from '../volume/volume.js';
import type { Counters } from './counters.js';
import { readCounters } from './counters.js';
import { containerTimeMs, ledgerIds } from './ledger.js';

const NAME = `${ARC}tenure`;
/** Not a field of the tenure, so that an agent which removes it cannot undo a takeover. */
const RECOVERING = `${ARC}recovering`;

export interface Tenure {
  /** See `volumeName`. A clone has the tenure of its original, and another name. */
  volume: string;
  /** Grows with each change of the owner. */
  epoch: number;
  /** Nothing that was created up to this time is deleted; 0 after a takeover. */
  inheritedMs: number;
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

/** @returns null in an archive of an earlier release, and after a loss of the state */
export async function readTenure(volume: Volume): Promise<Tenure | null> {
  for (const path of [STATE_FILE, SPARE_DIR]) {
    await using file = await volume.openPath(path);
    const f = file && await getJson(file, NAME);
    if (f === null) continue;
    const { formerKeep, after, seq } = f;
    return {
      volume: textOf(f['volume'], NAME), epoch: countOf(f['epoch'], NAME),
      inheritedMs: countOf(f['inherited'], NAME), isDrill: f['drill'] === true,
      ...f['agent'] === true && { startsAgent: true },
      formerKeepMs: formerKeep == null ? formerKeep : countOf(formerKeep, NAME),
      after: after === undefined ? after : countOf(after, NAME),
      counters: seq === undefined ? seq : { seq: u64Of(seq, NAME), ino: u64Of(f['ino'], NAME) },
    };
  }
  return null;
}

export async function writeTenure(volume: Volume, t: Tenure, only?: 'create'): Promise<void> {
  const value = encodeJson({ volume: t.volume, epoch: t.epoch, inherited: t.inheritedMs,
    formerKeep: t.formerKeepMs, after: t.after, ...t.isDrill === true && { drill: true },
    ...t.startsAgent === true && { agent: true }, ...await readCounters(volume) });
  for (const path of [SPARE_DIR, STATE_FILE]) {
    await using file = await volume.openPath(path);
    await file?.setXattr(NAME, value, only);
  }
  await volume.sync();
}

export async function isRecovering(volume: Volume): Promise<boolean> {
  for (const path of [STATE_FILE, SPARE_DIR]) {
    await using file = await volume.openPath(path);
    if (await file?.getXattr(RECOVERING) != null) return true;
  }
  return false;
}

export async function setRecovering(volume: Volume, isOn: boolean): Promise<void> {
  if (await isRecovering(volume) === isOn) return;
  for (const path of [SPARE_DIR, STATE_FILE]) {
    await using file = await volume.openPath(path);
    await (isOn ? file?.setXattr(RECOVERING, encodeJson({})) : file?.removeXattr(RECOVERING));
  }
  await volume.sync();
}
