/**
 * How `rebuild`, `adopt` and `takeover` change the owner of an archive (`catalogue/ownership.ts`).
 *
 * Invariants
 *   - nothing here writes to a target
 *   - the tenure is stored before the volume enters the parts, which ends its refusal to write
 *   - a drill enters no parts, so that agents of earlier releases only stage there, too
 */
import { nowMs } from '../../observe/archive/stored.js';
import { errnoError } from '../../observe/errors.js';
import type { AdoptDeps } from '../catalogue/adopt.js';
import { componentsOf, takeOver } from '../catalogue/adopt.js';
import { hasLease, ownerRecords } from '../catalogue/owner_record.js';
import type { OwnerDeps } from '../catalogue/ownership.js';
import { DRILL_TEXT, judgeParts, leaseText, noteRecovery, upgradeText, whyMountedHere }
  from '../catalogue/ownership.js';
import type { PartStore } from '../catalogue/part_store.js';
import type { Snapshot } from '../catalogue/snapshot.js';
import { StateFiles } from '../catalogue/state.js';
import { AGENT_VERSION } from '../policy/agent_version.js';
import type { Tenure } from '../state/tenure.js';
import { firstTenure, inheritAll, readTenure, volumeName, writeTenure } from '../state/tenure.js';
import { STATE_DIR } from '../volume/state_paths.js';
import type { Volume } from '../volume/volume.js';

/** A tenure that outranks the listed records. */
export async function nextTenure(volume: Volume, store: PartStore): Promise<Tenure> {
  const [stored, [newest]] = [await readTenure(volume), ownerRecords(store)];
  // An owner of an earlier release has no record, and begins with epoch 1 after its upgrade.
  return { ...firstTenure(await volumeName(volume, stored?.volume)),
    epoch: Math.max(1, stored?.epoch ?? 0, newest?.epoch ?? 0) + 1 };
}

/** The same, with all containers that the volume knows as inherited. */
async function interimTenure(d: OwnerDeps, store: PartStore): Promise<Tenure> {
  const inheritedMs = await inheritAll(d.volume, nowMs(d.clock));
  return { ...await nextTenure(d.volume, store), inheritedMs,
    formerKeepMs: ownerRecords(store)[0]?.keepMs };
}

/** Whether a later state of this very volume has written the snapshot, as before a rollback. */
export async function isOwnHistory(volume: Volume, store: PartStore, snapshot: Snapshot):
Promise<boolean> {
  const [stored, [newest]] = [await readTenure(volume), ownerRecords(store)];
  if (newest !== undefined && (newest.epoch > (stored?.epoch ?? 1) ||
    newest.volume !== await volumeName(volume, stored?.volume))) return false;
  // A rebuilt volume of an earlier release leaves no record.
  return hasSameOrigin(volume, snapshot);
}

/** A dump or clone shares the state directory of its original, and a rebuilt volume does not. */
export async function hasSameOrigin(volume: Volume, snapshot: Snapshot): Promise<boolean> {
  await using dir = await volume.openPath(STATE_DIR);
  const theirs = await snapshot.lookup(componentsOf(STATE_DIR));
  return theirs?.inode.crtime === (await dir?.stat())?.crtimeNs;
}

/** At the start of a rebuild, so that it stays a drill if it is continued without the option. */
export async function beginDrill(volume: Volume): Promise<void> {
  await writeTenure(volume, { ...firstTenure(await volumeName(volume)), isDrill: true });
}

/** The last step of a rebuild. */
export async function succeedAsRebuilt(d: AdoptDeps, store: PartStore): Promise<void> {
  if ((await readTenure(d.volume))?.isDrill === true) {
    await using files = await StateFiles.open(d.volume);
    await files.update(() => ({ rebuilding: null }));
    await d.volume.sync();
    return;
  }
  await writeTenure(d.volume,
    { ...await interimTenure(d, store), after: ownerRecords(store)[0]?.serial ?? 0 });
  await takeOver(d, store);
}

/**
 * For a volume that is not the owner.
 * @param ignored whose lease is no obstacle. A loaded dump cannot tell the lease of its lost
 *   original from that of a live one.
 * @throws EPERM, EBUSY
 */
export async function checkSuccession(d: OwnerDeps, store: PartStore,
  ignored: 'nobody' | 'original' | 'anybody'): Promise<void> {
  const [stored, [newest]] = [await readTenure(d.volume), ownerRecords(store)];
  if (stored?.isDrill === true) {
    throw errnoError('EPERM', `${DRILL_TEXT}: rebuild a new volume without that option`);
  }
  if (newest === undefined) return;
  if (newest.agentMin > AGENT_VERSION) throw errnoError('EPERM', upgradeText(newest));
  const name = await volumeName(d.volume, (stored ?? newest).volume);
  const isFormerOwner = stored?.volume === name && stored.epoch < newest.epoch;
  const mounted = ignored === 'original' && !isFormerOwner ? whyMountedHere(d, newest, name) : null;
  if (mounted !== null) throw errnoError('EBUSY', mounted);
  if (ignored === 'anybody' || !hasLease(newest, nowMs(d.clock), d.processes)) return;
  if (ignored === 'original' && newest.volume === name) return;
  throw errnoError('EBUSY', `${leaseText(newest)}: stop its agents, or run 'scoutfs archive `
    + "takeover --force'");
}

/** @returns null unless the volume is a loaded dump that only its original's lease holds up */
export async function tenureWithoutOriginal(volume: Volume, store: PartStore):
Promise<Tenure | null> {
  const [stored, [newest]] = [await readTenure(volume), ownerRecords(store)];
  if (stored?.after === undefined || newest?.volume !== stored.volume ||
    newest.epoch >= stored.epoch || stored.volume !== await volumeName(volume, stored.volume)) {
    return null;
  }
  await using files = await StateFiles.open(volume);
  return (await judgeParts(files, store)).refusal === null ? { ...stored, after: undefined } : null;
}

/**
 * The last step of `adopt`. Even a dump of the owner is only an interim owner: nothing shows that
 * its original is gone.
 * @returns as `takeOver`
 */
export async function succeedAsAdopted(d: AdoptDeps, store: PartStore): Promise<number> {
  await using files = await StateFiles.open(d.volume);
  await noteRecovery(d.volume, files, (await readTenure(d.volume))?.counters);
  await writeTenure(d.volume, await interimTenure(d, store));
  return await takeOver(d, store);
}
