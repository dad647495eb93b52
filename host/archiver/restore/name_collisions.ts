/**
 * Finds the names of a directory that a case-insensitive destination takes for one. With
 * `overwrite`, the second would replace the first.
 *
 * Invariants
 *   - memory is bounded
 *   - the destination decides, and is probed only for names that differ in nothing but case or
 *     Unicode normalization. Inode numbers prove nothing: FUSE can give each spelling its own.
 */
import type { SpillMap } from '../spill/spill_map.js';
import { unless } from './directory.js';
import { Problem } from './report.js';
import type { TreeDirectory } from './tree.js';
import { TEMPORARY_PREFIX } from './tree.js';
import type { Level } from './tree_rules.js';

/** A longer name leaves no room for the prefix, so other names stand in for it. */
const PROBED_BYTES_MAX = 200;

async function areOneName(directory: TreeDirectory, names: Buffer[]): Promise<boolean> {
  const fits = names.every(({ length }) => length <= PROBED_BYTES_MAX);
  const [first, second] = (fits ? names : [Buffer.from('a'), Buffer.from('A')])
    .map((name) => Buffer.concat([Buffer.from(TEMPORARY_PREFIX), name])) as [Buffer, Buffer];

  // A killed run can have left one.
  for (const name of [first, second]) await directory.unlink(name);
  await (await directory.makeFile(first, () => Promise.resolve())).close();
  try {
    await using other = await unless(directory.openEntry(second), 'ENOENT');
    return other !== null;
  } finally {
    await directory.unlink(first);
  }
}

export class NameCollisions {
  private readonly ids = new WeakMap<Level, number>();
  private levels = 0;

  /** @param firstNames by directory and folded name, with one character per byte */
  constructor(private readonly firstNames: SpillMap<string>) {}

  /** Call it in the order of the walk. @throws Problem */
  async check(level: Level, name: Buffer): Promise<void> {
    const id = this.ids.get(level) ?? this.levels++;
    this.ids.set(level, id);

    const key = `${id}/${name.toString().normalize('NFD').toUpperCase()}`;
    const [first, own] = [await this.firstNames.get(key), name.toString('latin1')];
    if (first === undefined) await this.firstNames.set(key, own);
    if (first === undefined || first === own) return;

    if (!await areOneName(level.directory, [Buffer.from(first, 'latin1'), name])) return;
    throw new Problem('exists', 'left out, because the destination is case-insensitive and takes '
      + 'it for another restored name; restore it with another --to');
  }
}
