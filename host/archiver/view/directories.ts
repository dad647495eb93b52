/**
 * The entries of the history view's directories, by READDIR position.
 *
 * A tree never changes, so a position there counts entries. In the view's own directories, whose
 * entries come and go, it is derived from the part's slot.
 *
 * Invariants
 *   - a position is valid without an open directory and after a restart, as NFS requires
 *   - a listing has every entry that exists from its start to its end, or it fails
 */
import { DirPacker, FIRST_POS } from '../../fuse/readdir.js';
import { lowerBound } from '../../util/lower_bound.js';
import { WeightedCache } from '../../util/weighted_cache.js';
import type { PartName } from '../catalogue/part.js';
import type { ViewNode } from './nodes.js';
import {
  DIRECTORY_MODE, LATEST_NAME, SYMLINK_MODE, TOP, idOf, isHidden, parentOf, symlinkIdOf, treeIdOf,
  treeNameOf,
} from './nodes.js';
import { TIME_PREFIX } from './times.js';
import type { Tree } from '../catalogue/history/tree.js';

const DIRECTORIES_MAX = 1000;
/** The `d_type` of a directory entry is the type in its mode. */
const TYPE_SHIFT = 12;

interface Entry {
  pos: number;
  name: Buffer;
  id: bigint;
  mode: number;
}

/** Where a page of `Tree` begins. */
interface PageStart {
  pos: number;
  key: string;
}

const FIRST_PAGE: PageStart = { pos: FIRST_POS, key: '' };

function dotEntries(dir: ViewNode): Entry[] {
  return [
    { pos: 0, name: Buffer.from('.'), id: dir.id, mode: DIRECTORY_MODE },
    { pos: 1, name: Buffer.from('..'), id: parentOf(dir), mode: DIRECTORY_MODE },
  ];
}

function timeEntries({ id, listing, part: newest }: ViewNode): Entry[] {
  const symlink = (pos: number, name: string, part: PartName): Entry =>
    ({ pos, name: Buffer.from(name), id: symlinkIdOf(listing, part), mode: SYMLINK_MODE });

  const entries = listing.times.map((part): Entry => {
    const pos = FIRST_POS + listing.slotOf(part);
    const name = treeNameOf(listing, part);
    return id === TOP ? symlink(pos, name.slice(TIME_PREFIX.length), part)
      : { pos, name: Buffer.from(name), id: treeIdOf(listing, part), mode: DIRECTORY_MODE };
  });

  if (id === TOP) entries.push(symlink(FIRST_POS, LATEST_NAME, newest));
  return entries.sort((a, b) => a.pos - b.pos);
}

function pack(entries: readonly Entry[], sizeBytes: number): Uint8Array {
  const bytes = new Uint8Array(sizeBytes);
  const packer = new DirPacker(bytes, new DataView(bytes.buffer));
  packer.begin(0, sizeBytes);

  for (const { pos, name, id, mode } of entries) {
    if (!packer.add(0, pos, mode >> TYPE_SHIFT, name, 0, name.length)) break;
    packer.setLastIno(id);
  }
  return bytes.subarray(0, packer.finish());
}

export class Directories {
  /** By node id. Those that are evicted are found again from the first page. */
  private readonly pageStarts = new WeightedCache<bigint, PageStart[]>(DIRECTORIES_MAX);

  /** The body of a READDIR reply. It is empty only at the end of the directory. */
  async read(dir: ViewNode, from: number, sizeBytes: number): Promise<Uint8Array> {
    const entries = dir.tree === null ? timeEntries(dir) : await this.pageAt(dir, dir.tree, from);
    const dots = from < FIRST_POS ? dotEntries(dir) : [];
    return pack([...dots, ...entries].filter(({ pos }) => pos >= from), sizeBytes);
  }

  /** The first page with an entry at or after the position, or else the last page. */
  private async pageAt({ id, listing, part, line: { ino } }: ViewNode, tree: Tree, from: number):
  Promise<Entry[]> {
    const wanted = Math.max(from, FIRST_POS);
    const starts = this.pageStarts.getOrCompute(id, () => [FIRST_PAGE]);

    for (let index = lowerBound(starts, ({ pos }) => pos <= wanted) - 1; ; index++) {
      const start = starts[index] as PageStart;
      const page = await tree.page(ino, start.key);
      const entries = page.entries.filter(({ name }) => !isHidden(ino, name));
      const end = start.pos + entries.length;

      if (wanted < end || page.next === null) {
        return entries.map(({ name, mode, ino: child }, i) =>
          ({ pos: start.pos + i, name, mode, id: idOf(listing, part, child) }));
      }
      starts[index + 1] ??= { pos: end, key: page.next };
    }
  }
}
