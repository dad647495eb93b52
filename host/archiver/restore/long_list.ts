/**
 * Lets `restore` take any number of paths in bounded memory.
 *
 *   paths --sort--> SourceList --batches--> selection.ts --sort by path--> MergedSteps
 *
 * All batches end in one walk, so hard links, the mtimes of directories and the order of reads
 * from tape do not depend on where a batch ends.
 *
 * Invariants of the merge, as in a single selection
 *   - each path occurs once, and a named path replaces what a named directory above it has there
 *   - the order of the steps is the same, because it decides which names become hard links
 */
import { assert } from '../../observe/errors.js';
import { Rows } from '../spill/rows.js';
import { sortable } from '../spill/sorter.js';
import type { Spill } from '../spill/spill_table.js';
import { typeOf } from '../volume/file_type.js';
import type { StoredItem } from './item_text.js';
import { encodeNames, itemAt, storedOf } from './item_text.js';
import type { Recovery } from './recovery.js';
import { namesOf } from './report.js';
import type { Path, Source } from './selection.js';
import type { Packed } from './shared_xattrs.js';
import { SharedXattrs } from './shared_xattrs.js';
import type { Item, Steps } from './steps.js';

/** Sorted by path. All are added before the first read. */
export class SourceList implements AsyncIterable<Source>, AsyncDisposable {
  private readonly table: Rows<[path: string], Source>;

  constructor(spill: Spill) {
    this.table = new Rows(spill);
  }

  get length(): number {
    return this.table.count;
  }

  add(source: Source): Promise<void> {
    return this.table.add([encodeNames(source.names)], source);
  }

  [Symbol.asyncIterator](): AsyncGenerator<Source, void, undefined> {
    return this.table.under();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.table[Symbol.asyncDispose]();
  }
}

const isDirectory = ({ inode }: StoredItem): boolean => typeOf(inode) === 'directory';

const newestFirst = ({ position }: StoredItem): string =>
  sortable(Number.MAX_SAFE_INTEGER - position);

/** Of several items for one path, the lowest is used. */
function rankOf(item: Item): string {
  const rank = item.role === 'named' ? 0 : item.role === 'ancestor' ? 2 : isDirectory(item) ? 1 : 3;
  return `${rank}${newestFirst(item)}`;
}

interface Candidate {
  /** Its path in the destination, from `encodeNames`. */
  key: string;
  /** The depth of the nearest named path at or above it. */
  origin: number;
  item: Packed<StoredItem>;
}

export class MergedSteps implements AsyncDisposable {
  private readonly candidates: Rows<[path: string, rank: string, origin: number], Candidate>;
  /** In the order of `Selection.steps`. */
  private readonly items: Rows<[order: string], Packed<StoredItem>>;
  private readonly xattrs: SharedXattrs;

  constructor(recovery: Recovery) {
    this.candidates = recovery.newRows();
    this.items = recovery.newRows();
    this.xattrs = new SharedXattrs(recovery.spill);
  }

  /** @param steps of one batch, from the root */
  async add(steps: Steps): Promise<void> {
    const origins = [0];
    for await (const { kind, item } of steps) {
      if (kind === 'leave') continue;
      const names = namesOf(item.place);
      const depth = names.length;
      const origin = origins[depth] = item.role === 'named' ? depth : origins[depth - 1] ?? 0;
      const key = encodeNames(names);
      const packed = await this.xattrs.pack(storedOf(item));
      await this.candidates.add([key, rankOf(item), origin], { key, origin, item: packed });
    }
  }

  /** Call it after the last batch. */
  async merge(): Promise<void> {
    /** The directories above the current path. */
    const open = [{ key: '', order: '', origin: 0 }];
    let previous = '';
    for await (const { key, origin, item } of this.candidates.drain()) {
      if (key === previous) continue;
      const depth = key.split('/').length - 1;
      const parent = open[depth - 1];
      if (parent?.key !== key.slice(0, key.lastIndexOf('/'))) {
        assert(item.role !== 'named', 'a named path has its ancestors');
        continue;
      }
      if (item.role === undefined && origin < parent.origin) continue;
      previous = key;
      const group = item.role === undefined ? '0' : `1${newestFirst(item)}`;
      const order = `${parent.order}/${group}${itemAt(item).name.toString('hex')}`;
      if (isDirectory(item)) {
        open[depth] = { key, order, origin: item.role === 'named' ? depth : parent.origin };
      }
      await this.items.add([order], item);
    }
  }

  /** The steps below a directory that all paths lead through. */
  async *steps(top: Path): Steps {
    const open: Item[] = [];
    for await (const stored of this.items.under()) {
      const item = itemAt(await this.xattrs.unpack(stored));
      const depth = namesOf(item.place).length - top.length;
      if (depth <= 0) continue;
      while (open.length >= depth) yield { kind: 'leave', item: open.pop() as Item };
      item.place.parent = open.at(-1)?.place ?? null;
      if (isDirectory(item)) open.push(item);
      yield { kind: isDirectory(item) ? 'enter' : 'leaf', item };
    }
    for (const item of open.reverse()) yield { kind: 'leave', item };
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.xattrs[Symbol.asyncDispose]();
  }
}
