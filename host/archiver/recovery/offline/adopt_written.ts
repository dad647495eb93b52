/**
 * The step of `rebuild` for the inodes that were written offline: it does what their creation on
 * the mount would have done besides creating them.
 *
 * Invariants
 *   - it can be repeated
 *   - it reads the written inodes only if data of some referenced container is out of reach
 */
import type { Holdings } from '../../restore/holdings.js';
import { PinOwners } from '../../restore/recovered_pins.js';
import type { Report } from '../../restore/report.js';
import { placeOf } from '../../restore/report.js';
import { splitPath } from '../../restore/tree.js';
import { ALL_SHARES, Cursor, START, endOf } from '../../state/cursor.js';
import { pinName } from '../../state/file_pins.js';
import { STATE } from '../../state/keys.js';
import { referencedContainers } from '../../state/members.js';
import { RECORD_PARTS, recordFor, recordsIn } from '../../state/record.js';
import type { State } from '../../state/state.js';
import { DEFAULT_TUNING } from '../../tuning.js';
import { readRows } from '../../volume/row_pages.js';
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

/** The plan has seen their copies, but it can be days old. */
async function reportUnreachable({ volume, holdings, report }: Rebuilding, seq: number):
Promise<void> {
  const positions = volume.inodes(START, BigInt(seq));
  const reads = readRows({ volume, tuning: DEFAULT_TUNING }, positions, RECORD_PARTS);
  for await (const { ino, row } of reads) {
    const record = row?.posix.type === 'file' ? recordFor(recordsIn(row), row.stat) : null;
    if (record === null) continue;
    const { reach, reason } = await holdings.availability(record);
    if (reach === 'reachable') continue;

    for (const path of await volume.paths(ino)) report.noData(placeOf(splitPath(path)), reason);
  }
}

/** Call it when the volume has its ledgers. */
export async function adoptWritten(rebuilding: Rebuilding, { written, pinOwners, seq }: Residue):
Promise<void> {
  const { volume, state, holdings, report: { counts } } = rebuilding;
  await state.set(STATE.firstSeq, { seq: BigInt(seq) });
  for (const name of SKIPPING_CURSORS) {
    await new Cursor(volume, state, name).store(ALL_SHARES.map(() => endOf(BigInt(seq))));
  }

  await new PinOwners(volume).note(pinOwners.map(pinName));

  let lacksCopy = false;
  for await (const id of referencedContainers(volume)) {
    if (!await holdings.hasFullestCopy(id)) lacksCopy = true;
  }
  if (lacksCopy) await reportUnreachable(rebuilding, seq);

  for (const key of ['files', 'directories', 'other', 'hard_links', 'released'] as const) {
    counts[key] += written[key];
  }
  counts.bytes += BigInt(written.bytes);
}
