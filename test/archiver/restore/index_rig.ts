/** Shared by the tests of the keeper of the catalogue's index. */
import { listedTables, openTable } from '../../../host/archiver/catalogue/index/listing.js';
import { TABLE_PREFIX } from '../../../host/archiver/catalogue/index/table.js';
import { PartStore } from '../../../host/archiver/catalogue/part_store.js';
import { ARCHIVE } from '../catalogue/crafted.js';
import type { MemoryTarget } from '../memory_target.js';
import type { Archive } from './archive.js';
import { archived } from './archive.js';

/** Each part becomes a table of the final size, so only the size of the base causes merges. */
export const SMALL_TABLES = { sortChars: 1, finalBytes: 1 };

export const tablesOn = (target: MemoryTarget): string[] =>
  [...target.objects.keys()].filter((key) => key.startsWith(TABLE_PREFIX));

/** The ids of the parts in each table. */
export async function indexedOn(target: MemoryTarget, archive = ARCHIVE): Promise<string[][]> {
  return Promise.all(listedTables(await PartStore.list([target], archive)).map(async (listed) =>
    (await openTable(archive, listed)).parts.map(({ id }) => id)));
}

/** Writes a base, whose part N has the file `fN` with the text `data N`. */
export async function addBase(a: Archive, parts: number): Promise<void> {
  const first = a.parts + 1;
  const former = first === 1 ? null : first - parts;
  for (let n = 1; n <= parts; n++) {
    const [segment] = await a.pack([a.near], `data ${n}`);
    a.part([archived(10 + n, [[1, `f${n}`]], segment)], { base: n === parts ? first : former });
  }
}
