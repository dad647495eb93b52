/**
 * State shared by all parts of one check: the block reader, the report, the block maps, the ledger,
 * and results that later parts need.
 *
 * A check makes up to two passes over the items. The second one only identifies the mismatches that
 * the ledger detected. It runs with a context whose report and block maps are discarded (`quiet`),
 * so that nothing is reported or counted twice.
 */
import type { SuperBlock } from '../../core/format.js';
import type { BlockReader, Ref } from './blocks.js';
import type { BtreeBlockCheck } from './btree.js';
import type { MetaMap } from './accounting.js';
import type { Child, TreeCursor } from './cursor.js';
import type { DataMap } from './data_map.js';
import type { Ledger } from './ledger.js';
import type { LogTree } from './logs.js';
import type { MemoryBudget } from './memory.js';
import type { Finding, Reporter } from './report.js';

/** A range of inode numbers of which some items could not be read. */
export type InodeGap = readonly [first: number, last: number];

/** Changes how the fs tree and the log trees are walked. A plain check sets nothing. */
export interface ItemWalk {
  /** Blocks for which this returns false are claimed, but not read. */
  wanted?: (child: Child) => boolean;
  /** Replaces the log trees that `logs_root` lists. */
  logs?: LogTree[] | undefined;
  /** Data blocks that the sync logs among `logs` have allocated and freed. */
  replayed?: { allocated: DataMap; freed: DataMap } | undefined;
  /** Live leaves that no parent references any more, in chains of ascending keys. */
  leaves?: readonly Iterable<Ref>[];
  /** Receives unreadable blocks, which then no longer suspend the cross checks of their inodes. */
  onGap?: (child: Child, log: LogTree | null) => void;
  /** Receives the current version of each item. */
  onItem?: (c: TreeCursor) => void;
}

export interface Context {
  readonly sb: SuperBlock;
  readonly report: Reporter;
  readonly reader: BlockReader;
  readonly blockCheck: BtreeBlockCheck;
  readonly meta: MetaMap;
  readonly data: DataMap;
  readonly ledger: Ledger;
  readonly memory: MemoryBudget;
  readonly summary: CheckSummary;
  readonly items: ItemWalk;
  /** Parts of file system trees that could not be read. */
  readonly gaps: InodeGap[];
  /** Unreadable blocks in any structure. Their descendants are unknown. */
  unreadBlocks: number;
  /** The same within srch files. */
  unreadSrchBlocks: number;
}

/** What the volume contains, as counted by the walk. */
export interface CheckSummary {
  metaBlocks: number;
  usedMetaBlocks: number;
  freeMetaBlocks: number;
  lostMetaBlocks: number;
  dataBlocks: number;
  freeDataBlocks: number;
  mappedDataBlocks: number;
  btreeBlocks: number;
  /** btree blocks that belong to the trees of free metadata extents */
  metaAllocBlocks: number;
  items: number;
  inodes: number;
  directories: number;
  entries: number;
  xattrs: number;
  extents: number;
  orphans: number;
  srchEntries: number;
  logTrees: number;
  mountedClients: number;
  /** Valid records in the sync logs, if those were read. */
  sync_log_records?: number;
  /** How often each kind was found; complete even when not every finding is kept. */
  counts: Record<string, number>;
}

export interface CheckReport {
  /** Corruption. Empty for a consistent volume. */
  findings: Finding[];
  /** Unusual, but normal in volumes that were used, crashed or are mounted. */
  notes: Finding[];
  summary: CheckSummary;
}

export function emptySummary(): CheckSummary {
  return {
    metaBlocks: 0, usedMetaBlocks: 0, freeMetaBlocks: 0, lostMetaBlocks: 0, dataBlocks: 0,
    freeDataBlocks: 0, mappedDataBlocks: 0, btreeBlocks: 0, metaAllocBlocks: 0, items: 0, inodes: 0,
    directories: 0, entries: 0, xattrs: 0, extents: 0, orphans: 0, srchEntries: 0, logTrees: 0,
    mountedClients: 0, counts: {},
  };
}
