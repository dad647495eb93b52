/**
 * How `rebuild`, `adopt` and `takeover` change the owner of an archive (`catalogue/ownership.ts`).
 *
 * Invariants
 *   - nothing here writes to a target
 *   - the tenure is stored before the volume enters the parts, which ends its refusal to write
 *   - each new owner begins a timeline, which names what its tree has of the earlier ones
 *   - a drill enters no parts, so its volume cannot write to the catalogue
 */
import { nowMs } from '../../observe/archive/stored.js';
import { errnoError } from '../../observe/errors.js';
import type { AdoptDeps } from '../catalogue/enter_parts.js';
import { takeOver } from '../catalogue/enter_parts.js';
import { hasLease, ownerRecords } from '../catalogue/owner_record.js';
import type { OwnerDeps } from '../catalogue/ownership.js';
import { DRILL_TEXT, judgeParts, leaseText, noteRecovery, upgradeText, whyMountedHere, whyRetired }
  from '../catalogue/ownership.js';
import { epochOfTimeline, timelineOf } from '../catalogue/part.js';
import type { PartStore } from '../catalogue/part_store.js';
import { StateFiles } from '../catalogue/state.js';
import { inHistoryOrder } from '../catalogue/tips.js';
import { beginTimeline, unseenTip } from '../catalogue/volume_origin.js';
import { AGENT_VERSION } from '../policy/agent_version.js';
import type { Origin } from '../state/origin.js';
import type { Tenure } from '../state/tenure.js';
import { firstTenure, inheritAll, readTenure, volumeName, writeTenure } from '../state/tenure.js';
import type { Volume } from '../volume/volume.js';
import type { Examination } from './fork.js';

/** A tenure that outranks the listed records and timelines. */
export async function nextTenure(d: OwnerDeps, store: PartStore, origin: Origin): Promise<Tenure> {
  const stored = await readTenure(d.volume);
  const [owner] = ownerRecords(store);
  const current = timelineOf(inHistoryOrder(store.parts).at(-1)?.id ?? '');
  // An owner of an earlier release has no record, and begins with epoch 1 after its upgrade.
  const epoch = Math.max(1, stored?.epoch ?? 0, owner?.epoch ?? 0, epochOfTimeline(current)) + 1;

  return { ...firstTenure(await volumeName(d.volume, stored?.volume)), epoch,
    timeline: beginTimeline(epoch, origin, d.random) };
}

/** The same, with all containers that the volume knows as inherited. */
async function interimTenure(d: OwnerDeps, store: PartStore, origin: Origin): Promise<Tenure> {
  const inheritedMs = await inheritAll(d.volume, nowMs(d.clock));
  return { ...await nextTenure(d, store, origin), inheritedMs,
    formerKeepMs: ownerRecords(store)[0]?.keepMs };
}

/** At the start of a rebuild, so that it stays a drill if it is continued without the option. */
export async function beginDrill(volume: Volume): Promise<void> {
  await writeTenure(volume, { ...firstTenure(await volumeName(volume)), isDrill: true });
}

/** The last step of a rebuild. */
export async function succeedAsRebuilt(d: AdoptDeps, store: PartStore, origin: Origin):
Promise<void> {
  if ((await readTenure(d.volume))?.isDrill === true) {
    await using files = await StateFiles.open(d.volume);
    await files.update(() => ({ rebuilding: null }));
    await d.volume.sync();
    return;
  }
  await writeTenure(d.volume,
    { ...await interimTenure(d, store, origin), after: ownerRecords(store)[0]?.serial ?? 0 });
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

/** @throws EPERM if the archive has left all targets of the volume's policy */
export function checkNotRetired(store: PartStore, policyRevision: number): void {
  const refusal = whyRetired(store, policyRevision);
  if (refusal !== null) throw errnoError('EPERM', refusal);
}

/**
 * Even a dump of the owner is only an interim owner: nothing shows that its original is gone.
 * @returns as `takeOver`
 */
export async function succeedAsAdopted(d: AdoptDeps, store: PartStore,
  { origin, hasForeignParts }: Examination): Promise<number> {
  await using files = await StateFiles.open(d.volume);
  await noteRecovery(d.volume, files, (await readTenure(d.volume))?.counters);
  const tenure = await interimTenure(d, store, origin);
  await writeTenure(d.volume, tenure);

  // A chain that has the newest parts can continue, which saves a base. A timeline without a base
  // is in no origin, so only the entries that `takeOver` makes show that it has been seen.
  const isCurrent = !hasForeignParts && origin.open.length === 0 &&
    await unseenTip(files, store, tenure) === undefined &&
    (await judgeParts(files, store)).refusal === null;
  return isCurrent ? 0 : await takeOver(d, store);
}
