/**
 * The step of `rebuild` for the inodes that were written offline: it does what their creation on
 * the mount would have done besides creating them.
 *
 * Invariant: it reads no written inode, and can be repeated.
 */
import type { Holdings } from '../../restore/holdings.js';
import { PinOwners } from '../../restore/recovered_pins.js';
import type { Report } from '../../restore/report.js';
import { ALL_SHARES, Cursor, endOf } from '../../state/cursor.js';
import { pinName } from '../../state/file_pins.js';
import { STATE } from '../../state/keys.js';
import { referencedContainers } from '../../state/members.js';
import type { State } from '../../state/state.js';
import type { Volume } from '../../volume/volume.js';
import type { Residue } from './residue.js';

/** The first rescan visits the written files instead, so that new files do not wait for them. */
const SKIPPING_CURSORS = ['copy', 'release', 'flags'];

interface Rebuilding {
  volume: Volume;
  state: State;
  /** It records the copies on a renamed or mirrored target. */
  holdings: Holdings;
  report: Report;
}

/** Call it when the volume has its ledgers. */
export async function adoptWritten({ volume, state, holdings, report: { counts } }: Rebuilding,
  { written, pinOwners, seq }: Residue): Promise<void> {
  await state.set(STATE.firstSeq, { seq: BigInt(seq) });
  for (const name of SKIPPING_CURSORS) {
    await new Cursor(volume, state, name).store(ALL_SHARES.map(() => endOf(BigInt(seq))));
  }

  await new PinOwners(volume).note(pinOwners.map(pinName));
  for await (const id of referencedContainers(volume)) await holdings.isWhole(id);

  for (const key of ['files', 'directories', 'other', 'hard_links', 'released'] as const) {
    counts[key] += written[key];
  }
  counts.bytes += BigInt(written.bytes);
}
