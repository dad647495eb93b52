/**
 * `scoutfs check`: a read-only consistency check (fsck) of a volume.
 *
 * The checker is an independent reader of both devices, and shares only the codecs with the core.
 * It walks everything reachable from the super block once and validates it against the on-disk
 * format, then verifies that every block of both devices is accounted for exactly once. It never
 * writes. Corruption becomes a finding with a stable id. Harmless leftovers of upstream or of a
 * crash become notes (check/report.ts has the list).
 *
 *   super, quorum  ->  log trees, merge, clients  ->  fs items  ->  srch  ->  free space
 *                                                                      |
 *                    second pass, only to identify the items        lost blocks
 *                    that do not match (check/ledger.ts)
 *
 * The devices are not trusted: every reference, count and length is checked before use, no block is
 * walked twice, and memory is bounded by a budget. Corruption in one part does not end the check:
 * cross checks that need the unreadable part are skipped, and a note reports that. Spec: alloc.md
 * 9.1 and the invariants of each subject.
 */
import type { SuperBlock } from '../core/format.js';
import { explainRollback, findRollback } from '../disk/rollback_marks.js';
import type { Device } from '../env/device.js';
import { realRandom } from '../env/random.js';
import { ReplayedView } from '../server/sync_log_view.js';
import { DataMap } from './check/data_map.js';
import type { Block } from './check/blocks.js';
import { emptySummary } from './check/context.js';
import type { CheckReport, CheckSummary, Context } from './check/context.js';
import { Ledger, partitionBitsFor } from './check/ledger.js';
import { MemoryBudget } from './check/memory.js';
import { reportMismatches } from './check/mismatch.js';
import { namePaths } from './check/paths.js';
import { Reporter } from './check/report.js';
import { checkQuorumBlocks, checkSupers } from './check/super.js';
import { checkDataStamp, reportSyncLogs } from './check/sync_log.js';
import { checkAccounting, part, usedBlocksOf, walkContext, walkVolume } from './check/walk.js';
import type { WalkOptions } from './check/walk.js';
import { probeOutdated } from './repair/newer.js';

export type { CheckReport } from './check/context.js';
export { pathsBehind } from './check/paths.js';
export type { BlockPaths } from './check/paths.js';
export { KINDS } from './check/report.js';
export type { Finding, FindingId } from './check/report.js';

const FINDINGS_MAX = 1000;
const PROBED_BLOCKS = 256;

export interface CheckOptions {
  /**
   * Called with the number of metadata blocks read and the estimated total. On a corrupt volume,
   * the count starts again for each further pass.
   */
  onProgress?: (done: number, total: number) => void;
  /** Default: half of the machine's memory, at least 1 GiB. */
  memoryLimitBytes?: number;
  /** How many findings and how many notes are kept; counts stay complete. Default 1000. */
  maxFindings?: number;
  /** Also reads some free blocks, to notice an outdated super block and to include sync logs. */
  readsFreeBlocks?: boolean;
}

/**
 * Checks the volume on two devices without writing to them.
 * @throws CHECK_MEMORY (ENOMEM) when the memory limit does not suffice
 */
export async function checkVolume(meta: Device, data: Device, opts: CheckOptions = {}):
Promise<CheckReport> {
  const report = new Reporter(opts.maxFindings ?? FINDINGS_MAX);
  const sb = checkSupers(meta, data, report);
  const outdated = sb !== null && opts.readsFreeBlocks === true
    ? await probeOutdated(meta, sb, PROBED_BLOCKS) : null;
  if (outdated !== null) report.finding(outdated.id, outdated.message, outdated);

  const view = sb?.syncLog === true && opts.readsFreeBlocks === true
    ? await ReplayedView.of(meta, sb, realRandom) : null;
  const summary = sb === null ? emptySummary()
    : checkTrees(view?.meta ?? meta, view?.sb ?? sb, report, opts);
  if (view !== null) summary.sync_log_records = reportSyncLogs(view.logs, report);
  if (view !== null && sb !== null) await checkDataStamp(data, sb, report);

  const rollback = sb !== null && opts.readsFreeBlocks === true
    ? await findRollback(meta, data, sb).catch(() => null) : null;
  if (rollback !== null) report.note('CHK_ROLLBACK', explainRollback(rollback, meta, data));

  for (const [id, n] of report.counts) summary.counts[id] = n;
  return { findings: report.findings, notes: report.notes, summary };
}

function checkTrees(dev: Device, sb: SuperBlock, report: Reporter, opts: CheckOptions):
    CheckSummary {
  const quorumRids = checkQuorumBlocks(dev, sb, report);
  const memory = new MemoryBudget(opts.memoryLimitBytes);
  const pool: Block[] = [];
  const ctx = walkContext(dev, sb, {
    report, memory, pool, data: new DataMap(sb.totalDataBlocks, memory),
    ledger: new Ledger(memory, partitionBitsFor(usedBlocksOf(sb), memory)),
    onProgress: opts.onProgress,
  });
  const baseBytes = memory.used;
  const walk = walkVolume(ctx, quorumRids);
  ctx.reader.progress();
  checkAccounting(ctx, walk);
  // Further walks neither report nor claim anything.
  let { meta } = ctx;
  const quiet = (o: WalkOptions): Context => {
    memory.resetTo(baseBytes);
    meta = meta.recycle(new Reporter(0));
    return walkContext(dev, sb, { ...o, memory, pool, meta, onProgress: opts.onProgress });
  };
  const { ledger } = ctx;
  // With an unreadable block of items, no mismatch would be reported.
  if (ledger.uneven && (ctx.gaps.length === 0 || ctx.unreadBlocks === 0)) {
    ledger.startCollecting(ctx.unreadSrchBlocks > 0);
    walkVolume(quiet({ ledger }));
  }
  reportMismatches(ctx, ledger, walk.fs.leaked);
  part(ctx, 'paths', () => {
    namePaths([...report.findings, ...report.notes], (items) => quiet({ items }));
  });
  return ctx.summary;
}
