/**
 * The archive that a volume has when `scoutfs setup` looks at it, and the steps that give it one.
 */
import type { Policy } from '../../archiver.js';
import { STATE, State, StateFiles, openMountedVolume, readTenure, unless } from '../../archiver.js';
import type { Setup, Step } from './plan.js';

export interface ArchivePlan {
  beforeVolume: Step[];
  afterMount: Step[];
}

export interface Stored {
  id: string;
  policyText: string;
  hasKit: boolean;
  isDrill: boolean;
}

/** The archive of the mounted volume; null also while a rebuild is incomplete. */
export async function storedArchive({ dir }: Setup): Promise<Stored | null> {
  await using volume = await openMountedVolume(dir);
  await using state = await unless(State.open(volume), 'ENOENT');
  const identity = await state?.get(STATE.id);
  if (state === null || identity == null) return null;
  await using files = await unless(StateFiles.open(volume), 'ENOENT');
  return (await files?.read())?.rebuilding != null ? null : { id: identity.id,
    isDrill: (await readTenure(volume))?.isDrill === true,
    policyText: await state.policyText(), hasKit: await state.has(STATE.kit) };
}

export const namesOf = ({ targets }: Pick<Policy, 'targets'>): string =>
  targets.map(({ name }) => name).join(', ');
