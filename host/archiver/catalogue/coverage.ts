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
import { ON_CATALOGUE } from '../state/xattrs.js';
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
export class PartEntries {
  private readonly cache = new Map<number, PartEntry | null>();
  private floor = 0;

  /** A part that was confirmed after `state` counts as unconfirmed: a listing can lack it. */
  async get(files: StateFiles, state: CatalogueState, number: number): Promise<PartEntry | null> {
    if (state.head !== null && number > numberOfId(state.head)) {
      const entry = await files.part(number);
      return entry && { ...entry, confirmed: false };
    }
    if (state.floor !== this.floor) this.cache.clear();
    this.floor = state.floor;
    const cached = this.cache.get(number);
    if (cached !== undefined) return cached;
    const entry = await files.part(number);
    if (state.head !== null && number < numberOfId(state.head)) this.cache.set(number, entry);
    return entry;
  }
}

/** The newest part that a target has together with all parts that it needs; 0 if there is none. */
export async function newestComplete(entryOf: (number: number) => Promise<PartEntry | null>,
  state: CatalogueState, store: PartStore, name: string): Promise<number> {
  let newest: { number: number; base: number } | null = null;
  for (let number = numberOfId(state.head ?? '0'); number >= state.floor; number--) {
    const entry = await entryOf(number);
    if (entry?.confirmed === true) {
      if (!isOnTarget(store.find(entry.ids[0] ?? ''), entry, name)) newest = null;
      else if (entry.covers !== undefined) newest ??= { number, base: entry.covers.base };
    }
    if (newest !== null && number <= newest.base) return newest.number;
  }
  return 0;
}

/**
 * Judges each named target, and stores the result for the time when it is down.
 * @param state read before `store` was listed
 */
export async function coverageOfTargets(volume: Volume, names: readonly string[],
  entryOf: (number: number) => Promise<PartEntry | null>, state: CatalogueState, store: PartStore):
Promise<Map<string, TargetCoverage>> {
  await using file = await openStateFile(volume, 'catalogue');
  const coverage = new Map<string, TargetCoverage>();
  for (const name of names) {
    const stored = await readSeenPart(file, name);
    const isListed = store.reachable.some((target) => target.name === name);
    const part = isListed ? await newestComplete(entryOf, state, store, name) : stored;
    if (part !== stored) await file.setXattr(SEEN + name, encodeJson({ part }));
    const covers = firstNeeded(state) === null ? undefined : (await entryOf(part))?.covers;
    coverage.set(name, { seq: covers?.seq ?? 0n, failed: covers?.failed ?? [],
      base: isListed ? covers?.base ?? 0 : 0 });
  }
  return coverage;
}
