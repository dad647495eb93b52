/**
 * Corrects the link counts of the files that `restore` was given by name. Names that were deleted
 * at different times do not all have the full count, and the writer links only to a name whose
 * count is above 1.
 *
 * Invariant: all names are added before the first walk, each of them once.
 */
import { InoBitmap } from '../catalogue/ino_set.js';
import type { Entry } from '../catalogue/snapshot.js';
import type { SpillMap } from '../spill/spill_map.js';
import type { SpillTable } from '../spill/spill_table.js';
import type { Recovery } from './recovery.js';
import type { Steps } from './steps.js';

export class NamedLinks {
  private readonly named = new InoBitmap();
  /** These can have another name inside a named directory. */
  private readonly linked = new InoBitmap();
  /** The inode number of each name but the first. */
  private readonly repeats: SpillTable;
  private readonly counts: SpillMap<number>;
  private counted: Promise<void> | null = null;

  constructor(recovery: Recovery) {
    this.repeats = recovery.newTable();
    this.counts = recovery.newMap();
  }

  async add({ inode: { ino }, nlink }: Entry): Promise<void> {
    if (this.named.has(ino)) await this.repeats.add(String(ino));
    this.named.add(ino);
    if (nlink > 1) this.linked.add(ino);
  }

  async *apply(steps: Steps): Steps {
    await (this.counted ??= this.count());
    for await (const step of steps) {
      const { kind, item, item: { inode: { ino } } } = step;
      if (kind === 'leaf' && this.named.has(ino)) {
        const names = item.role === 'named' ? await this.counts.get(String(ino)) : undefined;
        item.nlink = Math.max(item.nlink, names ?? (this.linked.has(ino) ? 2 : 1));
      }
      yield step;
    }
  }

  private async count(): Promise<void> {
    let [last, names] = ['', 0];
    for await (const ino of this.repeats.drain()) {
      if (ino !== last && names > 0) await this.counts.set(last, names);
      [last, names] = [ino, ino === last ? names + 1 : 2];
    }
    if (names > 0) await this.counts.set(last, names);
  }
}
