/**
 * Decides which gaps concern an inode, and which visible versions they may have replaced.
 *
 * Every change of an inode's items also rewrites its inode item and its meta_seq index item, in
 * the same log tree. A gap in a log tree is therefore harmless for an inode unless that tree has
 * one of the two, or both of them may be lost.
 */
import { FS_ZONE, INODE_INDEX_META_SEQ_TYPE } from '../../core/format.js';
import type { LogTree } from '../check/logs.js';
import type { Gap } from './gaps.js';
import { META_INDEX } from './history.js';
import type { Evidence, History, Live } from './history.js';
import { inodeId, inodeOf } from './inode.js';
import type { Trees } from './trees.js';
import { inodeRange, isStored, secondOfId, typeOfId, zoneRange } from './version.js';
import type { Id } from './version.js';

const INODE_CRTIME = [144, 156] as const;

/** Whether a gap may hold a newer version of an item. */
function mayReplace(gap: Gap, item: Live): boolean {
  return gap.log !== null && gap.log !== item.log
    && (gap.seq ?? gap.log.lt.maxItemSeq) > item.seq;
}

export class Suspicion {
  /** The trees that have lost part of the meta_seq index. */
  readonly lackIndex: ReadonlySet<LogTree | null>;
  private readonly relevant = new Map<History, Gap[]>();

  constructor(private readonly trees: Trees, private readonly evidence: Evidence) {
    this.lackIndex = new Set(evidence.gaps.overlapping(META_INDEX).map((g) => g.log));
  }

  /** The gaps of trees that have also lost index items, in which files can vanish unnoticed. */
  get blindGaps(): Gap[] {
    const [first, last] = zoneRange(FS_ZONE);
    const gaps = this.evidence.gaps.overlapping([first, last])
      .filter((g) => g.seq === undefined && this.lackIndex.has(g.log));
    // A scan may find no root of the fs tree at all.
    return this.trees.sb.fsRoot.height === 0 ? [...gaps, { first, last, log: null }] : gaps;
  }

  /** The gaps in which an inode may have lost something. */
  gapsOf(h: History): Gap[] {
    let gaps = this.relevant.get(h);
    if (gaps === undefined) {
      gaps = this.evidence.gaps.overlapping(inodeRange(h.ino))
        .filter((g) => g.seq !== undefined || this.mayHaveChanged(g.log, h));
      this.relevant.set(h, gaps);
    }
    return gaps;
  }

  gapsAt(h: History, id: Id): Gap[] {
    return this.gapsOf(h).filter((g) => g.first <= id && id <= g.last && g.mayLack?.(id) !== false);
  }

  isSuspect(h: History, item: Live): boolean {
    // No item of an inode is newer than its inode item in the same log tree.
    const isOlder = ({ log }: Gap): boolean =>
      h.inodes.some((i) => i.log === log && i.seq <= item.seq && i !== item);
    return this.gapsAt(h, item.id).some((g) => mayReplace(g, item)
      && (g.seq !== undefined || !isOlder(g)));
  }

  /** The live index item of a type. */
  indexed(h: History, type: number): { seq: number; isSuspect: boolean } | null {
    const item = [...h.index.values()].filter((i) => typeOfId(i.id) === type && isStored(i))
      .sort((a, b) => secondOfId(b.id) - secondOfId(a.id))[0];
    return item === undefined ? null : {
      seq: secondOfId(item.id),
      isSuspect: this.evidence.gapsAt(item.id).some((g) => mayReplace(g, item)),
    };
  }

  private mayHaveChanged(log: LogTree | null, h: History): boolean {
    if (h.changedBy.has(log)) return true;
    // Leaves without a parent may belong to any tree.
    const mayLackIndex = this.lackIndex.has(log) || this.trees.leaves.length > 0;
    if (log === null) return mayLackIndex;
    if (!mayLackIndex || !this.evidence.mayHave(log, inodeId(h.ino))
        || !this.evidence.gapsAt(inodeId(h.ino)).some((g) => g.log === log)) return false;
    const index = this.indexed(h, INODE_INDEX_META_SEQ_TYPE);
    const merged = inodeOf(h.inodes.find((i) => i.log === null));
    return index === null || index.seq !== merged?.metaSeq
      || (index.isSuspect && this.mayHaveLostInode(log, h));
  }

  /** Whether a torn leaf may have had the inode's deletion, or has a value with its crtime. */
  private mayHaveLostInode(log: LogTree, h: History): boolean {
    const lost = (id: Id): Gap[] => this.evidence.gapsAt(id).filter((g) => g.log === log);
    const item = h.live.get(inodeId(h.ino));
    // A restore sets the crtime of a file that has no data yet.
    if (!isStored(item) || inodeOf(item)?.onlineBlocks === 0) return true;
    const crtime = Buffer.from(item.value.subarray(...INODE_CRTIME));
    return lost(item.id).some((g) => g.loose?.includes(crtime) !== false)
      || [...h.live.values()].every(({ id, value }) => value === null || lost(id).length > 0);
  }
}
