/**
 * How far the recovery of a volume has come, and where its history has left the archive's. It is
 * stored before anything erases the evidence, so an interrupted `adopt` is simply repeated.
 *
 *   state, spare: arc.recovery   {step,seq,checkSeq,fork?,continued,hasLosses?,mismatchSeq?}
 *
 *   check --> rollForward --> done
 *       \--------------------/
 *
 * Invariants
 *   - until `done`, agents only stage and no catalogue part is written except by `adopt`
 *   - no agent moves it towards `done`
 */
import type { Fields } from '../../observe/archive/stored.js';
import { countOf, fieldsOf, listOf, textOf, u64Of } from '../../observe/archive/stored.js';
import type { Volume } from '../volume/volume.js';
import { getMirrored, setMirrored } from './mirrored.js';
import { ON_STATE } from './xattrs.js';

const NAME = ON_STATE.recovery.xattr;
/** Release 0.4.0 stores the catalogue that it has adopted, until it has rolled forward to that. */
const ADOPTED = ON_STATE.adopted.xattr;

/** The state of the volume at the fork. */
export interface ForkPoint {
  /** The volume's catalogue had the changes up to here. */
  coveredSeq: bigint;
  /** The time of that catalogue's last part. */
  coveredMs: number;
  /** Later changes were made in this volume only. */
  lastSharedSeq: bigint;
  /** A dump was loaded since the volume's last part. */
  isLoaded: boolean;
  /** The volume's first base was not complete, so a volume that was rebuilt from it lacks files. */
  isUnscanned: boolean;
  /** After a rollback or a load: the time of the last part that the volume's lost state wrote. */
  rolledBackMs?: number | undefined;
}

export interface RecoveryState {
  step: 'check' | 'rollForward' | 'done';
  /** A seq that the volume has had. If the present one is far ahead, it was loaded since. */
  seq: bigint;
  /** The blocks that were written up to here may belong to other files by now; 0 if none may. */
  checkSeq: bigint;
  /** Null until `adopt` has examined the volume. */
  fork: ForkPoint | null;
  /** The ids of the tips that continue the volume's history from `fork`. */
  continued: readonly string[];
  /** `adopt` has begun to remove or replace files without a copy, which a second run cannot see. */
  hasLosses?: boolean;
  /** A block that was written up to here has failed its checksum, so all of those are in doubt. */
  mismatchSeq?: bigint | undefined;
}

function decodeFork(f: Fields, what: string): ForkPoint {
  return {
    coveredSeq: u64Of(f['coveredSeq'], what), coveredMs: countOf(f['coveredMs'], what),
    lastSharedSeq: u64Of(f['lastSharedSeq'], what), isLoaded: f['isLoaded'] === true,
    isUnscanned: f['isUnscanned'] === true,
    rolledBackMs: f['rolledBackMs'] === undefined ? undefined : countOf(f['rolledBackMs'], what),
  };
}

export async function readRecovery(volume: Volume): Promise<RecoveryState | null> {
  const f = await getMirrored(volume, NAME);
  if (f === null) return null;

  const { step, fork } = f;
  return {
    step: step === 'done' || step === 'rollForward' ? step : 'check',
    seq: u64Of(f['seq'], NAME),
    checkSeq: u64Of(f['checkSeq'], NAME),
    fork: fork == null ? null : decodeFork(fieldsOf(fork, NAME), NAME),
    continued: listOf(f['continued'], NAME).map((id) => textOf(id, NAME)),
    hasLosses: f['hasLosses'] === true,
    mismatchSeq: f['mismatchSeq'] === undefined ? undefined : u64Of(f['mismatchSeq'], NAME),
  };
}

export async function writeRecovery(volume: Volume, state: RecoveryState): Promise<void> {
  await setMirrored(volume, NAME, state);
}

export async function awaitsAdoption(volume: Volume): Promise<boolean> {
  return ((await readRecovery(volume))?.step ?? 'done') !== 'done';
}

/** The roll-forward that release 0.4.0 has left to do. */
export async function readAdopted(volume: Volume):
Promise<{ part: string; fork: ForkPoint } | null> {
  const f = await getMirrored(volume, ADOPTED);
  return f && { part: textOf(f['part'], ADOPTED), fork: decodeFork(f, ADOPTED) };
}

export async function removeAdopted(volume: Volume): Promise<void> {
  if (await getMirrored(volume, ADOPTED) !== null) await setMirrored(volume, ADOPTED, null);
}
