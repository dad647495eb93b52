/**
 * The names that the files in a repair's report have got since the last catalogue part, as steps.
 * Their archived paths can belong to other files by now, or lead through renamed directories.
 *
 * Invariant: no step creates or changes a directory, and none uses an archived path.
 */
import type { InodeLine } from '../catalogue/line.js';
import type { SpillTable } from '../spill/spill_table.js';
import { decodeItem, decodeNames, encodeItem, encodeNames } from './item_text.js';
import { placeOf } from './report.js';
import type { Place } from './report.js';
import type { Path } from './selection.js';
import type { Item, Steps } from './steps.js';

const DIRECTORY_MODE = 0o040700;

/** The path is the archived one, where the search for an earlier version begins. */
type Archived = Omit<Item, 'name' | 'place'>;

function at(path: Path, item: Archived): Item {
  return { ...item, name: path.at(-1) as Buffer, place: placeOf(path) as Place };
}

/** Only the inode number describes the directory. */
function directoryAt(path: Path, ino: number, file: Item): Item {
  const inode: InodeLine = { ...file.inode, ino, mode: DIRECTORY_MODE, size: 0n, xattrs: [] };
  const text = path.map((name) => name.toString('latin1')).join('/');
  return at(path, { inode, path: text, dir: 0, position: file.position, nlink: 1,
    role: 'existing' });
}

export class LaterNames {
  constructor(private readonly rows: SpillTable) {}

  /** @param inos of the directories above the path */
  add(path: Path, inos: readonly number[], item: Archived): Promise<void> {
    return this.rows.add(`${encodeNames(path)} ${inos.join()} ${encodeItem(item)}`);
  }

  async *steps(): Steps {
    const open: Item[] = [];
    for await (const row of this.rows.scan('')) {
      const [names = '', inos = ''] = row.split(' ', 2);
      const path = decodeNames(names);
      const file = at(path, decodeItem(row.slice(names.length + inos.length + 2)));
      const parents = path.slice(0, -1);

      const other = open.findIndex(({ name }, i) => parents[i]?.equals(name) !== true);
      for (const item of other < 0 ? [] : open.splice(other).reverse()) {
        yield { kind: 'leave', item };
      }

      while (open.length < parents.length) {
        const ino = Number(inos.split(',')[open.length]);
        const item = directoryAt(parents.slice(0, open.length + 1), ino, file);
        open.push(item);
        yield { kind: 'enter', item };
      }
      yield { kind: 'leaf', item: file };
    }
    for (const item of open.reverse()) yield { kind: 'leave', item };
  }
}
