/**
 * The names that the files in a repair's report have got since the last catalogue part, as steps.
 * Their archived paths can belong to other files by now, or lead through renamed directories.
 *
 * Invariant: no step creates or changes a directory, and none uses an archived path.
 */
import type { InodeLine } from '../catalogue/line.js';
import type { Rows } from '../spill/rows.js';
import type { StoredItem } from './item_text.js';
import { encodeNames, itemAt } from './item_text.js';
import type { Path } from './selection.js';
import type { Item, Steps } from './steps.js';
import { joinPath } from './tree.js';

const DIRECTORY_MODE = 0o040700;

interface LaterName {
  path: Path;
  /** Of the directories above the path. */
  inos: readonly number[];
  /** Its path is the archived one, where the search for an earlier version begins. */
  item: StoredItem;
}

/** Only the inode number describes the directory. */
function directoryAt(path: Path, ino: number, file: Item): Item {
  const inode: InodeLine = { ...file.inode, ino, mode: DIRECTORY_MODE, size: 0n, xattrs: [] };
  const text = joinPath(path).toString('latin1');
  return itemAt({ inode, path: text, dir: 0, position: file.position, nlink: 1, role: 'existing' },
    path);
}

export class LaterNames {
  constructor(private readonly rows: Rows<[path: string], LaterName>) {}

  add(path: Path, inos: readonly number[], item: StoredItem): Promise<void> {
    return this.rows.add([encodeNames(path)], { path, inos, item });
  }

  async *steps(): Steps {
    const open: Item[] = [];
    for await (const { path, inos, item: stored } of this.rows.under()) {
      const file = itemAt(stored, path);
      const parents = path.slice(0, -1);

      const other = open.findIndex(({ name }, i) => parents[i]?.equals(name) !== true);
      for (const item of other < 0 ? [] : open.splice(other).reverse()) {
        yield { kind: 'leave', item };
      }

      while (open.length < parents.length) {
        const ino = inos[open.length] as number;
        const item = directoryAt(parents.slice(0, open.length + 1), ino, file);
        open.push(item);
        yield { kind: 'enter', item };
      }
      yield { kind: 'leaf', item: file };
    }
    for (const item of open.reverse()) yield { kind: 'leave', item };
  }
}
