/**
 * Verifies that the server we connected to uses the same devices as this mount.
 *
 * A copy of a volume (a snapshot, a clone) has the original's addresses, so mounting it on another
 * host joins the original's cluster. That server refers to blocks that the copy lacks, which reads
 * like corruption, and this mount's writes would be missing from the original.
 *
 * A server responds to GET_LOG_TREES only after the transaction's seq is in the super block, so one
 * read of our super block normally confirms it. On a copy the seq never appears; a few more reads
 * make sure of that. Source: server.md 2, 3.1, 4.2.
 */
import type { SuperBlock } from '../core/format.js';
import type { Clock } from '../env/clock.js';
import { ScoutfsError } from '../observe/errors.js';
import { withTimeout } from '../util/async.js';
import { shellWord } from '../util/text.js';

const READS_MAX = 50;
const BETWEEN_MS = 100;
/** Stop waiting for the farewell response after this time. */
const FAREWELL_MAX_MS = 5000;

export interface Joined {
  clock: Clock;
  metaPath: string;
  /** Seq of the transaction that the server has opened; 0 when it has not. */
  seq(): number;
  readSuper(): Promise<SuperBlock>;
  farewell(): Promise<void>;
}

/**
 * Runs `start`, which opens a mount's first transaction.
 * @throws COPY_MOUNTED (EBUSY), after a farewell; else what `start` failed with
 */
export async function startOnSameVolume(m: Joined, start: () => Promise<void>): Promise<void> {
  try {
    await start();
  } catch (e) {
    if (await isOurs(m)) throw e;
    await refuse(m);
  }
  if (!await isOurs(m)) await refuse(m);
}

/** An unreadable super block, for example during the server's write, proves nothing. */
async function isOurs(m: Joined): Promise<boolean> {
  let isBehind = false;
  for (let reads = 0; reads < READS_MAX; reads++) {
    if (m.seq() === 0) return true;
    const seq = await m.readSuper().then((sb) => sb.seq, () => null);
    if (seq !== null && seq >= m.seq()) return true;
    isBehind ||= seq !== null;
    await m.clock.sleep(BETWEEN_MS);
  }
  return !isBehind;
}

async function refuse(m: Joined): Promise<never> {
  await withTimeout(m.clock, FAREWELL_MAX_MS, m.farewell());
  throw new ScoutfsError('COPY_MOUNTED', 'EBUSY', {
    message: `${m.metaPath}: is a copy (a snapshot?) of a volume that is in use at the same ` +
      'addresses. Mount the original, or give the copy its own addresses: ' +
      `scoutfs change-quorum-config --offline --copy -Q NR,ADDR,PORT ${shellWord(m.metaPath)}`,
  });
}
