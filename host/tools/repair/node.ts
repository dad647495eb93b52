/**
 * Loads inodes with their items, as they are after the edits so far. The entries of a directory are
 * only counted, because there may be millions. The archive manager's files have as many xattrs.
 *
 * Invariant: an xattr is omitted only if it is valid as it is stored, and the repair does not read
 * it. No two omitted xattrs have the same id, and none shares its name hash with another xattr.
 */
import { DATA_EXTENT_TYPE, DIRENT_TYPE, DT_DIR, INODE_TYPE, LINK_BACKREF_TYPE, ROOT_INO,
  SYMLINK_TYPE, XATTR_TYPE } from '../../core/format.js';
import type { Inode } from '../../core/format.js';
import { dtOfMode } from '../check/dir.js';
import { XattrIds } from '../check/table.js';
import { parseTags } from '../check/xattr.js';
import { ACCESS_XATTRS } from './access.js';
import { isArchiveXattr } from './archived.js';
import type { Edits } from './edits.js';
import { inodeOf } from './inode.js';
import type { Trees } from './trees.js';
import { firstOfId, inodeRange, isEntryType, linkOf, secondOfId, thirdOfId, typeOfId }
  from './version.js';
import type { Link, Stored } from './version.js';
import { intactName } from './xattrs.js';

/** So many xattr items of an inode are kept in memory, even if they are intact. */
export const KEPT_XATTR_ITEMS = 1024;

export type DatedLink = Link & { seq: number };

export class Node {
  item: Stored | undefined;
  /** Null if the item is missing or invalid. */
  inode: Inode | null = null;
  /** The xattr items, without those of `omitted`. */
  readonly xattrs: Stored[] = [];
  omitted: { ids: XattrIds; nextId: number; hasHidden: boolean } | undefined;
  readonly chunks: Stored[] = [];
  readonly extents: Stored[] = [];
  readonly links: DatedLink[] = [];
  readonly entries = { nr: 0, nameBytes: 0, subdirs: 0, nextPos: 0 };
  /** Entries of an inode that is not a directory, and the older of two with the same name. */
  readonly strays: Link[] = [];
  /** Entry items that contradict their keys. */
  readonly invalid: Stored[] = [];
  /** The entries with the current name hash. */
  private sameHash: DatedLink[] = [];
  private hash = '';
  /** The xattr items with the current name hash. */
  private parts: Stored[] = [];

  constructor(readonly ino: number, private readonly trees: Pick<Trees, 'sb' | 'memory'>) {}

  get dt(): number | undefined {
    return this.inode === null ? undefined : dtOfMode(this.inode.mode);
  }

  add(item: Stored): void {
    const type = typeOfId(item.id);
    if (isEntryType(type)) {
      const link = linkOf(item);
      if (link === null) this.invalid.push(item);
      else if (type === LINK_BACKREF_TYPE) this.links.push({ ...link, seq: item.seq });
      else if (type === DIRENT_TYPE) this.addEntry({ ...link, seq: item.seq }, item);
    } else if (type === INODE_TYPE) {
      this.item = item;
      this.inode = inodeOf(item);
      if (this.ino === ROOT_INO && this.dt !== DT_DIR) this.inode = null;
    } else if (type === XATTR_TYPE) this.addXattrPart(item);
    else if (type === SYMLINK_TYPE) this.chunks.push(item);
    else if (type === DATA_EXTENT_TYPE) this.extents.push(item);
  }

  /** Keeps or omits the xattr items with the current name hash; also after the last item. */
  closeXattr(): void {
    if (this.xattrs.length < KEPT_XATTR_ITEMS || !this.omit(this.parts)) {
      for (const part of this.parts) this.xattrs.push(part);
    }
    this.parts = [];
  }

  private addXattrPart(item: Stored): void {
    const [first] = this.parts;
    if (first !== undefined && secondOfId(first.id) !== secondOfId(item.id)) this.closeXattr();
    this.parts.push(item);
  }

  private omit(parts: readonly Stored[]): boolean {
    const name = intactName(parts, this.trees.sb.fmtVers);
    if (name === null || ACCESS_XATTRS.includes(name) || isArchiveXattr(name)) return false;

    const id = thirdOfId(parts[0]?.id ?? '');
    this.omitted ??= { ids: new XattrIds(this.trees.memory), nextId: 0, hasHidden: false };
    this.omitted.nextId = Math.max(this.omitted.nextId, id + 1);
    this.omitted.hasHidden ||= parseTags(name)?.hide === true;
    return this.omitted.ids.add(id);
  }

  private addEntry(link: DatedLink, { id }: Stored): void {
    if (this.inode !== null && this.dt !== DT_DIR) {
      this.strays.push(link);
      return;
    }
    // Without its position, the key has the directory and the name hash.
    const hash = id.slice(0, -9);
    if (hash !== this.hash) [this.hash, this.sameHash] = [hash, []];
    // Positions ascend, so the later of two entries is the newer.
    this.strays.push(...this.sameHash.filter((l) => l.name.equals(link.name)));
    this.sameHash.push(link);
    const { entries } = this;
    entries.nr++;
    entries.nameBytes += link.name.length;
    entries.subdirs += link.dt === DT_DIR ? 1 : 0;
    entries.nextPos = Math.max(entries.nextPos, link.pos + 1);
  }
}

export function loadNodes(edits: Edits, inos: readonly number[]): Node[] {
  const nodes = new Map(inos.map((ino) => [ino, new Node(ino, edits.trees)]));
  for (const item of edits.within(inos.map(inodeRange))) nodes.get(firstOfId(item.id))?.add(item);
  for (const node of nodes.values()) node.closeXattr();
  return [...nodes.values()];
}
