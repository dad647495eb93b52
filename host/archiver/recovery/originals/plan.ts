/**
 * The names that return, as the steps of a walk in scratch space.
 *
 * Invariants
 *   - entries are added in the order of a walk
 *   - a directory of the recovered tree keeps its attributes
 */
import type { StoredItem } from '../../restore/item_text.js';
import { itemAt } from '../../restore/item_text.js';
import type { Recovery } from '../../restore/recovery.js';
import type { Step, Steps } from '../../restore/steps.js';
import type { Rows } from '../../spill/rows.js';
import type { Deletion } from './deletions.js';
import type { Location } from './directories.js';
import { ancestorsOf } from './directories.js';

export class Plan {
  private readonly rows: Rows<[], [Step['kind'], StoredItem]>;
  /** From below the root to the current directory. */
  private readonly open: Location[] = [];
  private lastLeaf: string | null = null;

  /** @param position of the last catalogue part */
  constructor(recovery: Recovery, private readonly position: number) {
    this.rows = recovery.newRows();
  }

  get isEmpty(): boolean {
    return this.rows.count === 0;
  }

  /** Whether a file returns under the name of a directory that this path needs. */
  isBelowLeaf(path: string): boolean {
    return this.lastLeaf !== null && path.startsWith(`${this.lastLeaf}/`);
  }

  /** Leaves and enters directories until this one is the current one. Null leaves them all. */
  async moveTo(directory: Location | null): Promise<void> {
    const { open } = this;
    const wanted = directory === null ? [] : ancestorsOf(directory).reverse().slice(1);

    while (open.length > 0 && open.at(-1)?.path !== wanted[open.length - 1]?.path) {
      await this.addDirectory('leave', open.pop() as Location);
    }
    for (const location of wanted.slice(open.length)) {
      open.push(location);
      await this.addDirectory('enter', location);
    }
  }

  /** Adds an entry to the current directory. */
  async addLeaf({ path, inode, dir, nlink }: Deletion): Promise<void> {
    this.lastLeaf = path;
    await this.add('leaf', { path, inode, dir, nlink, isDeleted: true });
  }

  async *steps(): Steps {
    for await (const [kind, item] of this.rows.under()) yield { kind, item: itemAt(item) };
  }

  private addDirectory(kind: Step['kind'], { path, inode, isUnfinished }: Location): Promise<void> {
    const role = isUnfinished ? 'ancestor' : 'existing';
    return this.add(kind, { path, inode, dir: inode.links[0]?.dir ?? 0, nlink: 1, role });
  }

  private add(kind: Step['kind'], item: Omit<StoredItem, 'position'>): Promise<void> {
    return this.rows.add([], [kind, { position: this.position, ...item }]);
  }
}
