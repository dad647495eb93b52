/**
 * Writes ledger entries for objects that `rebuild` and `adopt` have found on the targets.
 *
 * Invariant: no fact of a ledger is replaced.
 */
import { encodeJson, nowMs } from '../../observe/archive/stored.js';
import { inBatches } from '../../util/async.js';
import { U64Set } from '../../util/u64_set.js';
import { Holdings } from '../restore/holdings.js';
import type { Recovery } from '../restore/recovery.js';
import {
  DONE, REPAIR, createLedgerFile, encodeCopy, isReadable, ledgerPath, objectName, readLedger,
  wantName,
} from '../state/ledger.js';
import { markedContainers, membersOf } from '../state/members.js';
import type { Segment } from '../state/record.js';
import type { Copies } from '../store/fetch.js';
import { holds } from '../store/inspect.js';
import { containersWithoutData } from '../store/no_data.js';
import type { Volume } from '../volume/volume.js';

/** Each batch can read the catalogue's history once. */
const EXAMINED_CONTAINERS = 100;

/** Enters the copies that the ledgers lack, so that the agent can stage from them. */
export async function recordDiscovered(volume: Volume, found: Iterable<Copies & { id: bigint }>,
  since: number): Promise<void> {
  for (const { id, wants, copies } of found) {
    await createLedgerFile(volume, id);
    await using file = await volume.openPath(ledgerPath(id));
    const set = async (name: string, value: Buffer): Promise<void> => {
      await file?.setXattr(name, value, 'create');
    };
    for (const name of wants.length > 0 ? wants : copies.map((copy) => copy.target)) {
      await set(wantName(name), encodeJson({}));
    }
    for (const name of [DONE, REPAIR]) await set(name, encodeJson({ since }));
    for (const copy of copies) {
      if (copy.bad !== null) await set(objectName('bad', copy), encodeJson(copy.bad));
      if (copy.old !== null) await set(objectName('old', copy), encodeJson({ since }));
      await set(objectName('copy', copy), encodeCopy(copy));
      await file?.removeXattr(objectName('put', copy));
    }
  }
}

/**
 * Recreates lost ledgers that the catalogue lacks, by reading their objects. A container whose
 * files are all online is not read, because the agent copies those again.
 * @returns how many ledgers were recreated
 */
export async function recreateLedgers(recovery: Recovery, volume: Volume, ids: readonly bigint[]):
Promise<number> {
  const holdings = new Holdings(recovery, []);
  let count = 0;
  for (const id of ids) {
    const { files } = await membersOf(volume, id);
    if (!files.some((file) => file.isOnlyArchived)) continue;
    const copies = await holdings.scanAll(id, files.map((file) => file.segment));
    if (copies.length === 0) continue;
    await recordDiscovered(volume, [{ id, wants: [], copies }], nowMs(recovery.effects.clock));
    recovery.warn(`container ${id} had lost its ledger; recreated it from the container`);
    count++;
  }
  return count;
}

/** The segments of each container that lacks a good copy of some released file. */
async function* withoutGoodCopy(recovery: Recovery, volume: Volume):
AsyncGenerator<{ segments: Segment[] }> {
  const ids = new U64Set();
  for await (const id of containersWithoutData(volume)) ids.add(id);
  for await (const id of markedContainers(volume)) ids.add(id);
  for (const id of ids) {
    const good = (await readLedger(volume, id))?.copies
      .filter((copy) => isReadable(copy) && recovery.pool.find(copy.target) !== undefined);
    if (good === undefined || good.some(({ gaps }) => gaps.length === 0)) continue;
    const { files } = await membersOf(volume, id);
    if (files.some((m) => m.isOnlyArchived && !good.some((copy) => holds(copy, m.segment)))) {
      yield { segments: files.map(({ segment }) => segment) };
    }
  }
}

/**
 * Records the objects that released files need and no ledger names, as after `forget`.
 * @returns how many ledgers have changed
 */
export async function recordForgottenCopies(recovery: Recovery, volume: Volume): Promise<number> {
  const changed = new U64Set();
  const record = async (found: Copies & { id: bigint }): Promise<void> => {
    await recordDiscovered(volume, [found], nowMs(recovery.effects.clock));
    changed.add(found.id);
  };
  const holdings = new Holdings(recovery, [(id) => readLedger(volume, id)], record);
  for await (const batch of inBatches(withoutGoodCopy(recovery, volume), EXAMINED_CONTAINERS)) {
    for (const each of batch) await holdings.noteInUse(each, Infinity);
    await holdings.examine(batch);
  }
  for (const found of holdings.discovered()) await record(found);
  return changed.size;
}
