/**
 * Paths and items as text without newlines, for sequences that wait in scratch space.
 */
import type { InodeLine } from '../catalogue/line.js';
import { decodeLine, encodeLine } from '../catalogue/line.js';
import { placeOf } from './report.js';
import type { Place } from './report.js';
import type { Item } from './steps.js';
import { splitPath } from './tree.js';

type Fields = [path: string, dir: number, position: number, nlink: number,
  role: NonNullable<Item['role']> | null, isDeleted: boolean | null];

/** The item must have a path. Its place becomes that path. */
export function encodeItem(item: Omit<Item, 'name' | 'place'>): string {
  const { path, dir, position, nlink, role, isDeleted, inode } = item;
  return `${JSON.stringify([path, dir, position, nlink, role, isDeleted])}\t${encodeLine(inode)}`;
}

export function decodeItem(text: string): Item {
  const tab = text.indexOf('\t');
  const [path, dir, position, nlink, role, isDeleted] = JSON.parse(text.slice(0, tab)) as Fields;
  const names = splitPath(Buffer.from(path, 'latin1'));
  const item: Item = { path, dir, position, nlink, name: names.at(-1) as Buffer,
    place: placeOf(names) as Place, inode: decodeLine(text.slice(tab + 1)) as InodeLine };
  if (role !== null) item.role = role;
  if (isDeleted === true) item.isDeleted = true;
  return item;
}

/** With a space after it, it sorts in the order of a walk. */
export const encodeNames = (names: readonly Buffer[]): string =>
  names.map((name) => `/${name.toString('hex')}`).join('');

export const decodeNames = (text: string): Buffer[] =>
  text.split('/').slice(1).map((name) => Buffer.from(name, 'hex'));
