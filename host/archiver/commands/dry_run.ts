/**
 * What a policy would do with the files of a volume. Reads every inode once and changes nothing.
 */
import { nowMs } from '../../observe/archive/stored.js';
import type { Policy } from '../policy/policy.js';
import { compileRules } from '../policy/policy.js';
import { allocatedIn, hidesAllocated } from '../reclaim/prealloc.js';
import type { Unreleasable } from '../reclaim/unreleasable.js';
import { NOTHING_UNRELEASABLE, whyUnreleasable } from '../reclaim/unreleasable.js';
import { START } from '../state/cursor.js';
import { isFatal } from '../stop.js';
import type { Effects } from '../store/context.js';
import { VIEW_PARTS, inspectRow } from '../store/inspect.js';
import { DEFAULT_TUNING } from '../tuning.js';
import type { Row } from '../volume/row.js';
import { readRows } from '../volume/row_pages.js';
import type { Position, Space, Volume } from '../volume/volume.js';

export interface Amount {
  files: number;
  bytes: number;
}

export interface DryRun {
  /** A file with several names counts for each of their rules. */
  rules: Amount[];
  /** what each target would hold */
  targets: Record<string, Amount>;
  /** files that have no copy yet and would get one */
  copy: Amount;
  /** Online data that would leave once it is copied. Last use is estimated by ctime. */
  release: Amount;
  /** online data that may leave when space is needed */
  releasable: Amount;
  unreleasable: Unreleasable;
  unreadable: number;
  space: Space;
}

function add(amount: Amount | undefined, bytes: number): void {
  if (amount === undefined) return;
  amount.files++;
  amount.bytes += bytes;
}

/** The meta index ends below the oldest open transaction, which can be another mount's. */
async function* allInodes(volume: Volume): AsyncGenerator<Position> {
  const { committedSeq } = await volume.stat();
  const recent = new Map<bigint, Position>();
  for await (const at of volume.recentInodes(committedSeq)) recent.set(at.ino, at);
  for await (const at of volume.inodes(START, committedSeq)) if (!recent.has(at.ino)) yield at;
  yield* recent.values();
}

export async function dryRun({ volume, clock }: Effects, policy: Policy,
  onProgress: (inodes: number) => void): Promise<DryRun> {
  const none = (): Amount => ({ files: 0, bytes: 0 });
  await volume.sync();
  const result: DryRun = {
    rules: policy.rules.map(none), copy: none(), release: none(), releasable: none(), unreadable: 0,
    targets: Object.fromEntries(policy.targets.map(({ name }) => [name, none()])),
    unreleasable: { ...NOTHING_UNRELEASABLE }, space: await volume.space(),
  };
  const { high, low, stayMs, idleMs } = policy.release;
  const { totalBytes, freeBytes } = result.space;
  const usedBytes = totalBytes - freeBytes;
  const excessBytes = usedBytes >= high * totalBytes ? usedBytes - low * totalBytes : 0;
  const place = compileRules(policy);
  const count = (row: Row): void => {
    const view = inspectRow({ place }, row);
    const reason = whyUnreleasable(row, view, nowMs(clock));
    if (view === null && reason === null) return;

    const bytes = allocatedIn(row);
    if (reason !== null) result.unreleasable[reason] += bytes;
    if (view === null) return;
    const { placement, stat: { size, dataVersion } } = view;
    for (const rule of placement.rules) add(result.rules[rule], size);
    if (size === 0 || placement.copies.length === 0) return;
    for (const name of placement.copies) add(result.targets[name], size);
    if (view.record?.version !== dataVersion) add(result.copy, size);
    if (reason !== null || bytes === 0) return;
    add(result.releasable, bytes);
    const ageMs = nowMs(clock) - Number(view.posix.ctimeNs / 1_000_000n);
    if (ageMs >= (idleMs ?? Infinity) || (ageMs >= stayMs && result.release.bytes < excessBytes)) {
      add(result.release, bytes);
    }
  };

  const parts = { ...VIEW_PARTS, extents: hidesAllocated };
  let inodes = 0;
  for await (const read of readRows({ volume, tuning: DEFAULT_TUNING }, allInodes(volume), parts)) {
    onProgress(++inodes);
    try {
      if (read.row !== null) count(read.row);
    } catch (e) {
      if (isFatal(e)) throw e;
      result.unreadable++;
    }
  }
  return result;
}
