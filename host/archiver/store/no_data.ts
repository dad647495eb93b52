/**
 * Offline files of which no target of the policy has a good copy, as after a rebuild from some of
 * the targets. Nothing can repair their containers, so those may have no repair mark.
 *
 *   ledger: srch.arc.nodata   {}: the copy cursor has passed such a file of this container
 *
 * Invariant: the mark is only a hint. Every report checks the ledger and the files again.
 */
import { encodeJson } from '../../observe/archive/stored.js';
import type { ObjectId } from '../state/ledger.js';
import { countsForPolicy, isAmong, ledgerPath, readLedger } from '../state/ledger.js';
import { markedContainers, membersOf } from '../state/members.js';
import { ON_LEDGER } from '../state/xattrs.js';
import { ignoreUnlessFatal } from '../stop.js';
import type { Volume } from '../volume/volume.js';
import { holds } from './inspect.js';
import type { Store } from './store.js';

const NO_DATA = ON_LEDGER.noData.xattr;

export async function markNoData(volume: Volume, id: bigint): Promise<void> {
  await using ledger = await volume.openPath(ledgerPath(id));
  await ledger?.setXattr(NO_DATA, encodeJson({}), 'create');
}

export function containersWithoutData(volume: Volume): AsyncGenerator<bigint> {
  return markedContainers(volume, NO_DATA);
}

/**
 * Searches the containers until it has found `filesMax` files.
 * @param missing objects that their targets lack, although no ledger says so yet
 */
export async function filesWithoutData({ volume, targets }: Store, ids: Iterable<bigint>,
  filesMax: number, missing: readonly ObjectId[] = []): Promise<bigint[]> {
  const inos = new Set<bigint>();
  for (const id of ids) {
    if (inos.size >= filesMax) break;
    const good = (await readLedger(volume, id))?.copies
      .filter((copy) => countsForPolicy(copy) && targets.find(copy.target) !== undefined)
      .filter((copy) => !isAmong(missing, copy));
    if (good === undefined || good.some((copy) => copy.gaps.length === 0)) continue;
    // A leased or unreadable file has a report of its own.
    const members = await membersOf(volume, id).catch(ignoreUnlessFatal);
    for (const { ino, segment, isCurrent, isOnlyArchived } of members?.files ?? []) {
      if (isCurrent && isOnlyArchived && !good.some((copy) => holds(copy, segment))) inos.add(ino);
    }
  }
  return [...inos];
}
