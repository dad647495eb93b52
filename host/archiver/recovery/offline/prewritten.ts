/**
 * What the verification of a rebuild needs to know about the inodes that were written offline.
 *
 * Invariant: the sampled lines come from the catalogue, so they owe nothing to the encoder.
 */
import type { InodeLine } from '../../catalogue/line.js';
import type { Snapshot } from '../../catalogue/snapshot.js';
import type { Recovery } from '../../restore/recovery.js';
import type { Volume } from '../../volume/volume.js';
import type { Census } from '../census.js';
import type { Residue } from './residue.js';
import { readResidue } from './residue.js';

/** The inodes that were written before `rebuild` ran. */
export interface Prewritten {
  /** Its sample is complete only after `loadResidue`, which saves a pass over the catalogue. */
  census: Census;
  /** The part of the catalogue that was left to `rebuild`. */
  loadResidue: (recovery: Recovery) => Promise<Snapshot>;
}

async function sampledLines(snapshot: Snapshot, { sample }: Residue): Promise<InodeLine[]> {
  const lines = new Map<number, InodeLine>();
  for await (const { dir, name, inode } of snapshot.placed()) {
    if (!sample.has(inode.ino)) continue;
    if (!lines.has(inode.ino)) lines.set(inode.ino, inode);
    lines.get(inode.ino)?.links.push({ dir, name });
  }
  return [...lines.values()];
}

/** @returns null unless the volume was written offline from that part */
export async function readPrewritten(volume: Volume, headId: string): Promise<Prewritten | null> {
  const residue = await readResidue(volume, headId);
  if (residue === null) return null;

  const census: Census = { lastIno: residue.firstNewIno - 1, counts: residue.counts, sample: [] };
  return {
    census,
    async loadResidue(recovery) {
      const snapshot = await recovery.loadOnly(residue.inodes.union(residue.sample), headId);
      try {
        census.sample = await sampledLines(snapshot, residue);
        return snapshot;
      } catch (e) {
        await snapshot.close();
        throw e;
      }
    },
  };
}
