/**
 * Paths and items for sequences that wait in scratch space.
 */
import { placeOf } from './report.js';
import type { Place } from './report.js';
import type { Item } from './steps.js';
import { splitPath } from './tree.js';

export type StoredItem = Omit<Item, 'name' | 'place'>;

export const storedOf = ({ path, dir, position, nlink, role, isDeleted, inode }: Item):
StoredItem => ({ path, dir, position, nlink, isDeleted, inode, ...role && { role } });

/** @param names by default the archived path, which the item must then have */
export function itemAt(item: StoredItem,
  names: readonly Buffer[] = splitPath(Buffer.from(item.path as string, 'latin1'))): Item {
  return { name: names.at(-1) as Buffer, place: placeOf(names) as Place, ...item };
}

/** A key of `Rows` that sorts in the order of a walk. */
export const encodeNames = (names: readonly Buffer[]): string =>
  names.map((name) => `/${name.toString('hex')}`).join('');

/** The order in which a `History` finds paths fastest. */
export function inLookupOrder<Path extends readonly Buffer[]>(paths: readonly Path[]): Path[] {
  return paths.map((path) => ({ path, key: encodeNames(path) }))
    .sort((a, b) => Number(a.key > b.key) - Number(a.key < b.key)).map(({ path }) => path);
}
