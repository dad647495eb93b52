/**
 * One walk over everything that a super block references, and the checks that need its results.
 * `check` and `repair` share it.
 *
 *   log trees, merge, clients  ->  fs items  ->  merged blocks, srch  ->  free space
 */
import type { SuperBlock } from '../../core/format.js';
import type { Device } from '../../env/device.js';
import { ScoutfsError, asScoutfsError } from '../../observe/errors.js';
import { MetaMap } from './accounting.js';
import { checkAllocList, checkAllocRoot } from './alloc.js';
import { BlockReader } from './blocks.js';
import type { Block } from './blocks.js';
import { BtreeBlockCheck } from './btree.js';
import { emptySummary } from './context.js';
import type { Context, ItemWalk } from './context.js';
import { DataMap } from './data_map.js';
import { checkFs } from './fs.js';
import type { FsResult } from './fs.js';
import { Ledger } from './ledger.js';
import { checkClients, checkLogSpace, readLogTrees } from './logs.js';
import type { LogTree } from './logs.js';
import { reportLost } from './lost.js';
import { MemoryBudget } from './memory.js';
import { checkMergeBlocks, inputSeq, readMerge } from './merge.js';
import { Reporter } from './report.js';
import { checkSrch } from './srch.js';

/** Ledger ids of the super block's allocators; those of log trees follow. */
const FIRST_LOG_ALLOC_ID = 4;
/** The messages of V8 and Node for a failed allocation and for a full Map or Set. */
const OUT_OF_MEMORY = /allocation failed|(could not|Failed to) allocate|maximum size exceeded/;

export interface WalkOptions {
  /** Without one, nothing is reported, and blocks are only checked as far as reading them needs. */
  report?: Reporter;
  memory?: MemoryBudget;
  ledger?: Ledger;
  meta?: MetaMap;
  /** Without one, data blocks are not accounted for. */
  data?: DataMap;
  items?: ItemWalk;
  /** Unused buffers, shared by consecutive walks. */
  pool?: Block[];
  /** The total for progress, where the super block does not show it. */
  expectBlocks?: number;
  onProgress?: ((done: number, total: number) => void) | undefined;
}

export interface Walk {
  logs: LogTree[];
  /** Finalized logs below it are inputs of the running merge. */
  inputSeq: number;
  fs: FsResult;
}

/** About how many metadata blocks are in use. */
export function usedBlocksOf(sb: SuperBlock): number {
  return Math.max(1, sb.totalMetaBlocks - sb.metaAlloc.reduce((n, a) => n + a.totalLen, 0)
    - [...sb.serverMetaAvail, ...sb.serverMetaFreed].reduce((n, h) => n + h.totalNr, 0));
}

/** The state for one walk. @throws CHECK_MEMORY (ENOMEM) */
export function walkContext(dev: Device, sb: SuperBlock, o: WalkOptions = {}): Context {
  const { report = new Reporter(0), memory = new MemoryBudget() } = o;
  const expectBlocks = o.expectBlocks ?? usedBlocksOf(sb);
  return {
    sb, report, memory, ledger: o.ledger ?? new Ledger(memory), summary: emptySummary(),
    meta: o.meta ?? MetaMap.make(sb.totalMetaBlocks, report, memory),
    data: o.data ?? new DataMap(sb.totalDataBlocks, memory, true),
    items: o.items ?? {}, gaps: [], unreadBlocks: 0, unreadSrchBlocks: 0,
    blockCheck: new BtreeBlockCheck(report, o.report === undefined),
    reader: new BlockReader(dev, sb.hdr.fsid, sb.totalMetaBlocks, report, memory, expectBlocks,
      o.onProgress, o.pool ?? []),
  };
}

/** Runs one part; an error inside it becomes a finding and does not end the check. */
export function part<T>(ctx: Context, name: string, fn: () => T): T | null {
  try {
    return fn();
  } catch (e) {
    const err = asScoutfsError(e);
    if (err.code === 'CHECK_MEMORY') throw err;
    // The host's limits say nothing about the volume.
    if (err.errno === 'ENOMEM' || (e instanceof RangeError && OUT_OF_MEMORY.test(e.message))) {
      throw new ScoutfsError('CHECK_MEMORY', 'ENOMEM', {
        message: `out of memory while checking ${name} (${err.message}); use a larger host`,
      });
    }
    ctx.unreadBlocks++;
    ctx.report.finding('CHK_INTERNAL', `${name} could not be checked: ${err.message}`);
    return null;
  }
}

/** Walks everything once. @param quorumRids the mounts that quorum blocks record */
export function walkVolume(ctx: Context, quorumRids = new Set<bigint>()): Walk {
  const listed = part(ctx, 'log trees', () => readLogTrees(ctx)) ?? [];
  const logs = ctx.items.logs ?? listed;
  // With the log trees given, an unreadable `logs_root` hides nothing.
  if (ctx.items.logs !== undefined) ctx.gaps.length = 0;
  const merge = part(ctx, 'the log merge', () => readMerge(ctx))
    ?? { status: null, ranges: [], requests: [], completions: [], freeing: [] };
  part(ctx, 'mounted clients', () => { checkClients(ctx, logs, quorumRids); });
  const fs = part(ctx, 'the file system', () => checkFs(ctx, logs, inputSeq(merge)));
  if (fs === null) ctx.gaps.push([0, Infinity]);
  part(ctx, 'merged blocks', () => { checkMergeBlocks(ctx, merge); });
  part(ctx, 'srch files', () => { checkSrch(ctx, logs); });
  part(ctx, 'free space', () => { checkFreeSpace(ctx); });
  logs.forEach((log, i) => {
    part(ctx, `space of ${log.name}`, () => {
      checkLogSpace(ctx, log, FIRST_LOG_ALLOC_ID + 2 * i);
    });
  });
  return { logs, inputSeq: inputSeq(merge),
    fs: fs ?? { liveInodes: 0, leaked: new Set(), parents: new Map() } };
}

function checkFreeSpace(ctx: Context): void {
  const { sb, summary } = ctx;
  const before = summary.btreeBlocks;
  sb.metaAlloc.forEach((root, i) => {
    checkAllocRoot(ctx, { root, name: `meta_alloc[${i}]`, unit: 'meta', id: i });
  });
  summary.metaAllocBlocks += summary.btreeBlocks - before;
  checkAllocRoot(ctx, { root: sb.dataAlloc, name: 'data_alloc', unit: 'data', id: 2 });
  for (const run of ctx.items.replayed?.freed.marked(0, Infinity) ?? []) ctx.data.mark(...run);
  const lists = { server_meta_avail: sb.serverMetaAvail, server_meta_freed: sb.serverMetaFreed };
  for (const [name, heads] of Object.entries(lists)) {
    heads.forEach((head, i) => {
      checkAllocList(ctx, { head, name: `${name}[${i}]`, place: 'a server block list' });
    });
  }
}

/** Checks that need the results of the whole walk. */
export function checkAccounting(ctx: Context, walk: Walk): void {
  const { sb, summary, report } = ctx;
  summary.metaBlocks = sb.totalMetaBlocks;
  summary.dataBlocks = sb.totalDataBlocks;
  summary.usedMetaBlocks = ctx.meta.usedBlocks;
  summary.freeMetaBlocks = ctx.meta.freeBlocks;
  if (ctx.gaps.length === 0) checkInodeCount(ctx, walk);
  if (ctx.unreadBlocks + ctx.unreadSrchBlocks > 0) {
    report.note('CHK_SKIPPED', `${ctx.unreadBlocks + ctx.unreadSrchBlocks} blocks could not be `
      + 'followed: the search for lost blocks and some cross checks were skipped');
    return;
  }
  part(ctx, 'lost blocks', () => { reportLost(ctx); });
  let lost = 0;
  let first = -1;
  for (const [start, len] of ctx.data.unmarked()) {
    if (first === -1) first = start;
    lost += len;
  }
  if (lost > 0) {
    report.finding('CHK_DATA_LOST',
      `${lost} data blocks are neither mapped nor free, the first is ${first}`);
  }
}

function checkInodeCount(ctx: Context, { logs, fs }: Walk): void {
  const recorded = logs.reduce((n, { lt }) => n + lt.inodeCountDelta, BigInt(ctx.sb.inodeCount));
  const most = BigInt(fs.liveInodes);
  if (recorded <= most && recorded >= most - BigInt(fs.leaked.size)) return;
  ctx.report.finding('CHK_INODE_COUNT',
    `the recorded inode count is ${recorded}, but ${fs.liveInodes} inodes exist`);
}
