/**
 * What the catalogue on each target covers. A release needs the file in the catalogue of every
 * target of its rule, because any one of them may be the only survivor.
 *
 *   catalogue: arc.target.NAME   {part}: the newest part whose whole chain the target was seen with
 *              arc.full.NAME     {}: it had no space for the last part that it was sent
 *
 * Invariant: a listing overrides the stored number, which serves only while the target is down.
 */
import { countOf, encodeJson } from '../../observe/archive/stored.js';
import type { Tenure } from '../state/tenure.js';
import { ON_CATALOGUE } from '../state/xattrs.js';
import type { Target } from '../targets/target.js';
import type { Inode, Volume } from '../volume/volume.js';
import { getJson } from '../volume/volume.js';
import { numberOfId } from './part.js';
import type { ListedPart, PartStore } from './part_store.js';
import type { CatalogueState, PartEntry, StateFiles } from './state.js';
import { firstNeeded, openStateFile } from './state.js';

export interface TargetCoverage {
  /** As `coveredSeq`, for the parts on the target; 0 if it has no usable chain. */
  seq: bigint;
  /** Except for these inodes. */
  failed: readonly number[];
  /** The oldest part that this needs; 0 if the target could not be listed. */
  base: number;
}

const FULL = ON_CATALOGUE.full.xattr;
const SEEN = ON_CATALOGUE.target.xattr;

async function readSeenPart(file: Inode, name: string): Promise<number> {
  return countOf((await getJson(file, SEEN + name))?.['part'] ?? 0, SEEN + name);
}

/** The newest part whose whole chain a target was seen with; 0 if there is none. */
export async function lastSeenPart(volume: Volume, name: string): Promise<number> {
  await using file = await openStateFile(volume, 'catalogue');
  return await readSeenPart(file, name);
}

/** For a new target, which can have the name of an earlier one. */
export async function forgetSeenPart(volume: Volume, name: string): Promise<void> {
  await using file = await openStateFile(volume, 'catalogue');
  await file.removeXattr(SEEN + name);
}

export async function markFull(volume: Volume, name: string, isFull: boolean): Promise<void> {
  await using file = await openStateFile(volume, 'catalogue');
  if (isFull) await file.setXattr(FULL + name, encodeJson({}), 'create');
  else if (await file.getXattr(FULL + name) !== null) await file.removeXattr(FULL + name);
}

export async function fullTargets(volume: Volume): Promise<string[]> {
  await using file = await openStateFile(volume, 'catalogue');
  return (await file.hiddenXattrNames()).filter((name) => name.startsWith(FULL))
    .map((name) => name.slice(FULL.length));
}

/** Whether a target lists a part with the size that was written. */
export function isOnTarget(part: ListedPart | undefined, entry: PartEntry | null, name: string):
boolean {
  return part?.replicas.some(({ target, size }) =>
    target.name === name && size === (entry?.size ?? size)) ?? false;
}

/** The entries of the parts before the newest never change, and every release batch needs them. */
export interface EntryCache {
  floor: number;
  entries: Map<number, PartEntry | null>;
}

/** A listing of the targets, compared with the parts that the volume has entered. */
export class Listing {
  /**
   * @param state read before `store` was listed, which therefore has every confirmed part
   * @param isWhole false if older parts were left out
   */
  constructor(readonly files: StateFiles, readonly state: CatalogueState, readonly store: PartStore,
    readonly isWhole: boolean, readonly tenure: Tenure, private readonly cache: EntryCache) {}

  /** A part that was confirmed after `state` counts as unconfirmed: the listing can lack it. */
  async entryOf(number: number): Promise<PartEntry | null> {
    const { cache, files, state: { floor, head } } = this;
    if (head !== null && number > numberOfId(head)) {
      const entry = await files.part(number);
      return entry && { ...entry, confirmed: false };
    }
    if (floor !== cache.floor) cache.entries.clear();
    cache.floor = floor;
    const cached = cache.entries.get(number);
    if (cached !== undefined) return cached;
    const entry = await files.part(number);
    if (head !== null && number < numberOfId(head)) cache.entries.set(number, entry);
    return entry;
  }

  /** The newest part that a target has together with all parts that it needs; 0 for none. */
  async newestComplete(name: string, floor = this.state.floor): Promise<number> {
    let newest: { number: number; base: number } | null = null;
    for (let number = numberOfId(this.state.head ?? '0'); number >= floor; number--) {
      const entry = await this.entryOf(number);
      if (entry?.confirmed === true) {
        if (!isOnTarget(this.store.find(entry.ids[0] ?? ''), entry, name)) newest = null;
        else if (entry.covers !== undefined) newest ??= { number, base: entry.covers.base };
      }
      if (newest !== null && number <= newest.base) return newest.number;
    }
    return 0;
  }

  async hasChainEverywhere(): Promise<boolean> {
    const { base, floor } = this.state;
    for (const { name } of this.store.reachable) {
      if (await this.newestComplete(name, base ?? floor) === 0) return false;
    }
    return true;
  }

  /** The targets that list every confirmed part from a number on. */
  async targetsWithParts(from: number): Promise<Target[]> {
    let targets = this.store.reachable;
    for (let number = from; number < this.state.next; number++) {
      const entry = await this.entryOf(number);
      if (entry?.confirmed !== true) continue;
      const part = this.store.find(entry.ids[0] ?? '');
      targets = targets.filter(({ name }) => isOnTarget(part, entry, name));
    }
    return targets;
  }

  /** Judges each target, and stores the result for the time when it is down. */
  async coverage(volume: Volume, targets: readonly Target[]): Promise<Map<string, TargetCoverage>> {
    const { state, store } = this;
    await using file = await openStateFile(volume, 'catalogue');
    const coverage = new Map<string, TargetCoverage>();
    for (const { name } of targets) {
      const stored = await readSeenPart(file, name);
      const isListed = store.reachable.some((target) => target.name === name);
      const part = isListed ? await this.newestComplete(name) : stored;
      if (part !== stored) await file.setXattr(SEEN + name, encodeJson({ part }));
      const covers = firstNeeded(state) === null ? undefined : (await this.entryOf(part))?.covers;
      coverage.set(name, { seq: covers?.seq ?? 0n, failed: covers?.failed ?? [],
        base: isListed ? covers?.base ?? 0 : 0 });
    }
    return coverage;
  }
}
