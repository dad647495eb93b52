/**
 * Finds the sync logs that may be live on a damaged volume.
 *
 * Free blocks keep the pages of obsolete logs. With a valid `logs_root`, only its open transactions
 * count. One that a scan has chosen may be outdated, so later transactions count too, and of each
 * mount only the last. Pages are found by their headers if there is no list to locate them.
 *
 * Invariant: the blocks behind these conclusions are pinned, so the next attempt reaches the same.
 * Spec: sync-log.md 9.
 */
import { BLOCK_LG_SIZE, FS_ZONE, INODE_TYPE } from '../../../core/format.js';
import type { LogTrees, SuperBlock } from '../../../core/format.js';
import { LOAD_GAP } from '../../../core/load_gap.js';
import { checkBlock, newBlock } from '../../../disk/block.js';
import { BLOCK_PAGES, LOG_BLOCKS_MAX, locateSyncLog, syncLogBlocks, syncLogId } from
  '../../../disk/sync_log/location.js';
import type { SyncLogLocation } from '../../../disk/sync_log/location.js';
import { PAGE_BYTES, pageHeader } from '../../../disk/sync_log/pages.js';
import type { SyncLogId } from '../../../disk/sync_log/pages.js';
import type { Device } from '../../../env/device.js';
import { viewOf } from '../../../util/bytes.js';
import { ITEM_KEY } from '../../check/btree.js';
import { num, typeOf, zoneOf } from '../../check/keys.js';
import { storedLogTrees } from '../../check/sync_log.js';
import { inodeOf } from '../inode.js';
import type { Trees } from '../trees.js';
import { VERSION_BYTES, versionAt } from '../version.js';

export interface FoundLog {
  /** After a scan, block 0 stands for the blocks without pages. */
  location: SyncLogLocation;
  /** The stored value, if the leader would find the log through it. */
  lt?: LogTrees;
  /** No block starts with one of its pages, so they may be an imitation in an old xattr. */
  isUnproven?: boolean;
}

export interface FoundLogs {
  logs: FoundLog[];
  /** Inodes that a commit after the chosen roots has changed, or was about to. */
  lateInos: Set<number>;
  /** Free blocks that a scan could not read in full. */
  unreadBlocks: number;
}

const nameOf = (id: SyncLogId): string => `${id.rid}.${id.transSeq}.${id.listSeq}`;

/** The log that a page claims to belong to; null for other contents. */
function pageId(fsid: bigint, page: Uint8Array): SyncLogId | null {
  const v = viewOf(page);
  if (v.getBigUint64(8, true) !== fsid || !Number.isSafeInteger(num(v, 16))) return null;
  const id = {
    fsid, transSeq: num(v, 16), rid: v.getBigUint64(24, true), listSeq: v.getBigUint64(32, true),
  };
  return pageHeader(id, page) && id;
}

/** Reads a large block, with zeros for its unreadable pages. @returns whether it has none */
export function readPages(meta: Device, blkno: number, block: Uint8Array): boolean {
  const read = (at: number, lenBytes: number): boolean => {
    try {
      meta.readSync(blkno * BLOCK_LG_SIZE + at, block.subarray(at, at + lenBytes));
      return true;
    } catch {
      block.fill(0, at, at + lenBytes);
      return false;
    }
  };
  return read(0, BLOCK_LG_SIZE) || Array.from({ length: BLOCK_PAGES },
    (_, i) => read(i * PAGE_BYTES, PAGE_BYTES)).every(Boolean);
}

/** Adds the logs with the `known` ids, and those of the transactions that `isLater` accepts. */
function scanPages(trees: Trees, known: readonly SyncLogId[], isLater: (seq: number) => boolean,
  found: FoundLogs): void {
  const { meta, scanner, sb: { hdr: { fsid }, totalMetaBlocks } } = trees;
  const names = new Set(known.map(nameOf));
  const seen = new Map<string, { id: SyncLogId; blknos: number[]; isUnproven: boolean }>();
  const block = newBlock('large');
  for (const blkno of scanner.written(totalMetaBlocks, () => true)) {
    if (!readPages(meta, blkno, block) && !trees.isUsed(blkno)) found.unreadBlocks++;
    if (viewOf(block).getBigUint64(8, true) === fsid && num(viewOf(block), 24) === blkno) continue;
    for (let i = 0; i < BLOCK_PAGES; i++) {
      const page = block.subarray(i * PAGE_BYTES, (i + 1) * PAGE_BYTES);
      const id = pageId(fsid, page);
      if (id === null) continue;
      const isKnown = names.has(nameOf(id));
      if (!isKnown && !isLater(id.transSeq)) continue;
      const index = ((pageHeader(id, page)?.pageNr ?? 0) - i) / BLOCK_PAGES;
      const isIntact = checkBlock(page, {}) === null;
      if (!Number.isInteger(index) || index >= LOG_BLOCKS_MAX || !(isKnown || isIntact)) continue;
      const log = seen.getOrInsert(nameOf(id), { id, blknos: [], isUnproven: !isKnown });
      if (isIntact || log.blknos[index] === undefined) log.blknos[index] = blkno;
      log.isUnproven &&= i > 0;
      scanner.pinned.add(blkno);
    }
  }
  for (const { id, blknos, isUnproven } of seen.values()) {
    trees.memory.charge(LOG_BLOCKS_MAX * 8, 'the sync logs');
    found.logs.push({ isUnproven, location: {
      id, pages: LOG_BLOCKS_MAX * BLOCK_PAGES, nextListBlkno: 0,
      blknos: Array.from({ length: LOG_BLOCKS_MAX }, (_, i) => blknos[i] ?? 0),
    } });
  }
}

/** Drops the logs whose transaction is known to have been committed, and fills in `lateInos`. */
function dropObsolete(trees: Trees, isLate: (seq: number) => boolean, found: FoundLogs): void {
  const { scanner, sb } = trees;
  const committed = new Set<number>();
  // The search for roots has pinned all leaves that are at least as new as the fs tree.
  for (const leaf of scanner.blocks(sb.totalMetaBlocks, (b) => scanner.pinned.has(b))) {
    if (!leaf.isItemLeaf || !leaf.verify()) continue;
    const { view: v, ref: { blkno } } = leaf;
    for (const o of leaf.order) {
      if (zoneOf(v, o + ITEM_KEY) !== FS_ZONE || typeOf(v, o + ITEM_KEY) !== INODE_TYPE) continue;
      const item = versionAt(v, o);
      const [ino, inode] = [num(v, o + ITEM_KEY), inodeOf(item)];
      if (!isLate(inode?.metaSeq ?? item.seq)) continue;
      if (trees.isUsed(blkno)) {
        if (inode !== null) committed.add(inode.metaSeq);
      } else if (!found.lateInos.has(ino)) {
        trees.memory.charge(VERSION_BYTES / 4, 'the list of unmerged inodes');
        found.lateInos.add(ino);
      }
    }
  }
  const lastSeqs = new Map<bigint, number>();
  for (const { location: { id }, isUnproven } of found.logs) {
    if (isUnproven !== true) lastSeqs.set(id.rid, Math.max(id.transSeq, lastSeqs.get(id.rid) ?? 0));
  }
  found.logs = found.logs.filter(({ location: { id } }) =>
    !committed.has(id.transSeq) && id.transSeq >= (lastSeqs.get(id.rid) ?? 0));
}

/** @param valid the super block, unless it is lost or outdated */
export async function findSyncLogs(trees: Trees, valid: SuperBlock | null): Promise<FoundLogs> {
  const { meta, sb, sb: { hdr: { fsid } }, scannedAtSeq } = trees;
  const found: FoundLogs = { logs: [], lateInos: new Set(), unreadBlocks: 0 };
  const stored = storedLogTrees(meta, sb);
  const open = stored.filter((lt) => syncLogBlocks(lt) > 0);
  if (scannedAtSeq === null) {
    const unlocated: SyncLogId[] = [];
    for (const lt of open) {
      const location = await locateSyncLog(meta, fsid, lt).catch(() => null);
      if (location === null) unlocated.push(syncLogId(fsid, lt));
      else found.logs.push({ location, lt });
    }
    if (unlocated.length > 0) scanPages(trees, unlocated, () => false, found);
    return found;
  }
  if (valid?.mountedClients.ref.blkno === 0) return found;
  const lastSeq = Math.max(scannedAtSeq, ...stored.map((lt) => lt.getTransSeq));
  // No transaction stays open across a load or a repair.
  const isPossible = (seq: number): boolean =>
    valid === null || (seq <= valid.seq && valid.seq - seq < LOAD_GAP);
  const ids = open.map((lt) => syncLogId(fsid, lt)).filter((id) => isPossible(id.transSeq));
  const isLater = (seq: number): boolean => seq > lastSeq && isPossible(seq);
  scanPages(trees, ids, isLater, found);
  if (found.logs.length > 0) {
    dropObsolete(trees, (seq) => isLater(seq) || ids.some((id) => id.transSeq === seq), found);
  }
  return found;
}
