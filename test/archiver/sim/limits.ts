/**
 * The exemptions of the oracles. Each is a limit of the archive manager that the manual states.
 *
 * A fault on a copy or a catalogue part counts only until it is repaired, and `world.ts` bounds
 * that time. It excuses nothing while the targets in use have another intact copy.
 *
 *   1  A file is lost, and must be reported, after
 *      - a fault on each of its copies, before the first is repaired. With one copy, that is one
 *        fault. A superseded container, which its record does not name, is no copy.
 *      - the loss of its record or ledger, and of a catalogue part on every target that had it
 *      - the loss of the volume, and then of its record, or of a ledger that no part has, before
 *        the first base of the rebuilt volume
 *      Race: the volume, the journal or the ledger of an earlier version is lost between a copy
 *      and the next part. The bytes on disk of a conflict are not journalled at all.
 *      Double fault: a conflict, and the loss of its kept copy's ledger before the next part.
 *   2  Race: release, `forget`, `rebuild` and `adopt` trust a copy between its corruption and its
 *      next read, which for a cold copy is the next stage. A failed read is forgotten if its
 *      process is interrupted before the commit, or its ledger is lost.
 *      Race: a part that is being copied to a target counts before it has been read back.
 *   3  Double fault: a target loses or misses a part, and before it is filled again, the volume is
 *      lost with every target that has the part. A part that all targets have lost takes its
 *      earlier versions with it.
 *   4  Release and deletion rely on what they saw moments before, and a policy change or a rename
 *      does not stop a batch that has begun.
 *   5  Corruption on the data device goes unnoticed in three races: before the file has a copy
 *      (always, under `copies: []`; again, after `forget --confirm` has dropped it), before a write
 *      that precedes the next comparison, and between the checksum of a release and the release.
 *      Double fault: the corrupt file also loses its record or its only copy, and is copied again.
 *   6  Race: a file is both saved by rename and renamed, and the volume is lost before a part has
 *      the new file's copy. The old version stays for `keep`. `rebuild` must name the file, unless
 *      it has changed directories. After a rebuild, the rename of a directory above it counts as
 *      its rename.
 *      Double fault: the volume is lost with all targets of a file's rule. A target of its former
 *      rule owes its earlier version to a rebuild only within `keep`, and only to the first one.
 *      Race: a file loses its references, and changes before they are restored. `keep` then counts
 *      from their loss. It does so even without a change if the file is online and its rule asks
 *      for no copy.
 *   7  A part is not an atomic snapshot: a file that was renamed or deleted just before the loss
 *      can come back under an earlier name or in lost+found.
 *   8  Deleted files, earlier versions, and superseded or unfinished copies in a container follow
 *      the rule under which it was written: they go with it to a target of that rule, or to its
 *      replacement.
 *   9  On a compressed or encrypted target, a corrupt byte makes its whole frame unreadable.
 */
import { withoutAge } from './forms.js';
import type { Blocks, Data, Entry } from './history.js';
import { dataOf } from './history.js';
import type { Site } from './site.js';
import type { SentObject } from './stored.js';
import { nameOfObject } from './stored.js';

/** Limit 4, for the time between the check of an object and the step that relies on it. */
export const JUST_NOW_MS = 6000;
/** Limit 4, for a batch that continues under the earlier policy or name. */
export const POLICY_LAG_MS = 15_000;

export const RECORD = /^scoutfs\.hide\.arc\.(\d+)(?:\.(\d+))?$/;

/** Limit 1: the file has a record, which does not lead to this object. */
export function isSuperseded({ key }: SentObject, { node }: Entry): boolean {
  const records = [...node?.xattrs ?? []].filter(([name]) => RECORD.test(name));
  const id = /^c\/(\d+)/.exec(key)?.[1] ?? '';
  return records.length > 0 && !records.some(([, value]) => value.includes(`"${id}"`));
}

/** Limits 2 and 3: a part was corrupted as it was written, and its writer could not remove it. */
export function noteUncheckedParts({ stored }: Site): void {
  for (const { target, key, by: { volume, stalls } } of stored.parts.miswritten) {
    const isInterrupted = volume.isKilled || !volume.mount.isUp || stalls.length > 0;
    if (isInterrupted && target.objects.has(key)) stored.parts.noteFault(target.name, key);
  }
}

/** Limit 3: whether the catalogue of a target can have a gap without a fault on it. */
export function mayHaveGap(site: Site, name: string): boolean {
  const newest = [...site.target(name).objects.keys()].filter((key) => key.startsWith('n/0')).sort();
  const isFilling = withoutAge(newest.at(-1) ?? '').split('.').length === 4;
  const { parts } = site.stored;
  return (isFilling || parts.soleWriters.has(name)) && parts.isLagging(name);
}

/** Limit 1: whether the record or ledger of some blocks is lost, and no part can replace it. */
export function mayBeUnlocated(site: Site, blocks: Blocks): boolean {
  const unlocated = site.stored.parts.isLost(site.allTargets, site.survivors)
    ? [...site.lostLocations.values()].flat() : [];
  return blocks.some((id) => unlocated.includes(id) || site.lostBeforeBase.has(id));
}

/**
 * Limit 1: whether every copy of some block of a file has an unrepaired fault.
 * @param sinceMs when the read can have begun
 */
export function mayBeUnreadable(site: Site, data: Data, sinceMs = site.nowMs): boolean {
  const { stored, allTargets } = site;
  const isKeptCopyLost = data.rotten.length > 0 &&
    data.good.some((blocks) => blocks.some((id) => site.uncatalogued.has(id)));
  if (isKeptCopyLost) return true;
  const garbling =
    allTargets.filter((name) => (stored.wrongBytesUntilMs.get(name) ?? -1) >= sinceMs);
  const readable =
    site.survivors.filter((name) => !site.forgotten.has(name) && !garbling.includes(name));
  // An agent can be killed between the read-back of a copy and its entry in the ledger.
  const isRecorded = (object: SentObject): boolean => [...site.cluster.nodes.values()]
    .some(({ xattrs }) => xattrs.has(`scoutfs.hide.arc.copy.${nameOfObject(object)}`));
  // An earlier version can have the same blocks, as before a truncate.
  const isCopy = (object: SentObject): boolean => object.createdMs >= data.writtenMs &&
    !site.history.files.some((entry) => dataOf(entry) === data && isSuperseded(object, entry));
  const isOnlyGarbled = (id: string): boolean => garbling.some((name) => stored.has(name, [id])) &&
    !readable.some((name) => stored.has(name, [id], isCopy));
  return [...data.good, ...data.rotten].some((blocks) => mayBeUnlocated(site, blocks) ||
    blocks.some(isOnlyGarbled) || stored.isLost(allTargets, blocks, readable, undefined, (o) =>
    isRecorded(o) || stored.parts.knows(readable, nameOfObject(o))));
}
