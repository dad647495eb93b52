/**
 * The exemptions of the oracles. Each is a limit of the archive manager that the manual states.
 *
 *   1  A fault that hits every copy of a file loses it, and so do the loss of its record or
 *      ledger together with the catalogue parts that have them, or before the first catalogue base
 *      of a recovered volume. The file must be reported. Objects that no part knows do not count,
 *      nor do those that its record does not name.
 *      The kept copy of a conflict is lost with a ledger that no part has yet.
 *   2  `rebuild`, `adopt` and release check that an object exists with its size, and do not read
 *      it. A corrupt copy is found by `verify`, or when the file is read; a cold one only then.
 *      A part that is being copied to a target counts for a moment before it has been read back.
 *   3  A target that has lost catalogue parts promises nothing by itself until it is filled again.
 *      A rebuild from it alone cannot notice that the newest parts are missing. One that has
 *      missed parts can have a gap while it is filled, or while the others fail or lack parts.
 *   4  Release and deletion rely on what they saw moments before, and a policy change or a rename
 *      does not stop a batch that has begun.
 *   5  Online data is not checked on reads. Corruption goes unnoticed in a file that has no copy
 *      yet or needs none, if the file is modified before it is verified, between the checksum
 *      of a release and the release itself, or if the file has lost its record and is copied again.
 *   6  A target holds a file only while the file's rule names it. An earlier version is not kept
 *      for a file that was empty meanwhile, that was deleted and created again, or that was both
 *      renamed and saved by rename before the catalogue had its new name. A file without an
 *      archived version comes back, listed as older, as the file that last had its path.
 *      After a rebuild, the rename of a directory above a saved file counts as its rename.
 *      If a file changes while it is without its references, `keep` counts from their loss.
 *   7  A part is not an atomic snapshot: a file that was renamed or deleted just before the loss
 *      can come back under an earlier name or in lost+found.
 *   8  A metadata dump knows nothing of later changes, and one that is older than `keep` can refer
 *      to deleted containers. After `adopt`, recovery needs the first new catalogue base.
 *   9  Deleted files, earlier versions, and superseded or unfinished copies in a container follow
 *      the rule under which it was written: they go with it to a target of that rule, or to its
 *      replacement.
 *  10  On a compressed or encrypted target, a corrupt byte makes its whole frame unreadable.
 */
import { withoutAge } from './forms.js';
import type { Data } from './history.js';
import type { Site } from './site.js';

/** Limit 4, for the time between the check of an object and the step that relies on it. */
export const JUST_NOW_MS = 6000;
/** Limit 4, for a batch that continues under the earlier policy or name. */
export const POLICY_LAG_MS = 15_000;

/** Limits 2 and 3: a part was corrupted as it was written, and its writer could not remove it. */
export function noteUncheckedParts({ stored }: Site): void {
  for (const { target, key, by: { volume, stalls } } of stored.miswritten) {
    const isInterrupted = volume.isKilled || !volume.mount.isUp || stalls.length > 0;
    if (isInterrupted && target.objects.has(key)) stored.faultyCatalogues.add(target.name);
  }
}

/** Limit 3: whether the catalogue of a target can have a gap without a fault on it. */
export function mayHaveGap(site: Site, name: string): boolean {
  const newest = [...site.target(name).objects.keys()].filter((key) => key.startsWith('n/0')).sort();
  const isFilling = withoutAge(newest.at(-1) ?? '').split('.').length === 4;
  return isFilling || site.stored.soleWriters.has(name);
}

/** Limit 1: whether faults have hit a file on every target that has it. */
export function mayBeUnreadable(site: Site, data: Data): boolean {
  const { stored } = site;
  const isKeptCopyLost = data.rotten.length > 0 &&
    data.good.some((blocks) => blocks.some((id) => site.uncatalogued.has(id)));
  if (isKeptCopyLost) return true;
  const hasNoCatalogue = site.survivors.every((name) => stored.faultyCatalogues.has(name));
  const unlocated = hasNoCatalogue ? [...site.lostLocations.values()].flat() : [];
  return [...data.good, ...data.rotten].some((blocks) => {
    if (blocks.some((id) => unlocated.includes(id))) return true;
    const isFaulty = (name: string): boolean =>
      stored.hasFault([name], blocks) || stored.returnsWrongBytes.has(name);
    return [...site.targets.keys()].some(isFaulty) &&
      site.survivors.every((name) =>
        isFaulty(name) || site.forgotten.has(name) ||
        // An earlier version can have the same blocks, as before a truncate.
        !stored.has(name, blocks, (object) => object.createdMs >= data.writtenMs));
  });
}
