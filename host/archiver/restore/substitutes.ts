/**
 * If the catalogue lacks an inode that a repair has removed, `restore` takes the last file with its
 * path. This keeps what `former_access.ts` needs to know about that other file, and about
 * older contents that get a later name.
 *
 * Invariant: a path is added before it is selected, and is selected before it is restored.
 */
import type { LastState } from '../catalogue/history.js';
import type { InodeLine } from '../catalogue/line.js';
import { isBarrier, permissionsOf } from '../catalogue/records.js';
import type { SpillMap } from '../spill/spill_map.js';
import type { Recovery } from './recovery.js';
import type { Path } from './selection.js';

const keyOf = (path: Path): string => path.map((name) => name.toString('latin1')).join('/');

export class Substitutes {
  /** Of the removed inodes, by path; null if the report lacks it. */
  private readonly crtimes: SpillMap<bigint | null>;
  private readonly barriers: SpillMap<string[]>;

  constructor(recovery: Recovery) {
    this.crtimes = recovery.newMap();
    this.barriers = recovery.newMap();
  }

  async add(path: Path, crtime: bigint | null): Promise<void> {
    const key = keyOf(path);
    if (await this.crtimes.get(key) === undefined) await this.crtimes.set(key, crtime);
  }

  /** @param state what was selected for any path */
  async noteSelected(path: Path, { root, entries }: LastState): Promise<void> {
    const key = keyOf(path);
    const crtime = await this.crtimes.get(key);
    if (crtime === undefined || crtime === entries.at(-1)?.inode.crtime) return;

    await this.noteDirectories(path,
      [root ?? [], entries.slice(0, -1).map(({ inode }) => inode)].flat());
  }

  /** @param directories those that were above the contents of an archived path */
  async noteDirectories(path: Path, directories: readonly InodeLine[]): Promise<void> {
    const key = keyOf(path);
    const barriers = directories.filter(isBarrier).map(permissionsOf);
    if (await this.barriers.get(key) === undefined) await this.barriers.set(key, barriers);
  }

  /** See `PartLines.barriersOf`. The substitute can also be a directory above the path. */
  async barriersOf(path: string): Promise<string[]> {
    for (let end = path.length; end > 0; end = path.lastIndexOf('/', end - 1)) {
      const barriers = await this.barriers.get(path.slice(0, end));
      if (barriers !== undefined) return barriers;
    }
    return [];
  }
}
