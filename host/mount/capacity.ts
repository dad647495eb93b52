/**
 * The mount option `capacity`: statfs(2) describes the archive instead of the data device.
 *
 * The agents keep the data device nearly full, and deleting a released file frees none of it. A
 * program that prunes until df(1) shows enough room would thus delete every released file.
 *
 * The space in use is the larger of the archived bytes and the data device's used blocks. Their sum
 * would count online files with a copy twice, and the volume has no total of its offline blocks.
 * The archived bytes are the sum of the containers' xattr totals.
 *
 * Invariants
 *   - the figures come from committed state alone, so they do not depend on a running agent
 *   - statfs(2) waits at most `WAIT_MAX_MS` for the totals, and does not fail with them
 *   - summing takes at most one `VALID_FACTOR`th of the time
 *
 * Spec: super.md 5.
 */
import type { NetStatfs } from '../core/format.js';
import { BLOCK_SM_SIZE, XATTR_TOTL_ZONE, XattrTotlVal } from '../core/format.js';
import { compareKeys, incKey, makeKey, xattrTotlLockRange } from '../core/keys.js';
import type { Clock } from '../env/clock.js';
import { decode } from '../net/messages.js';
import { TOTALS_ID } from '../observe/archive/stored.js';
import { asScoutfsError } from '../observe/errors.js';
import type { Log } from '../observe/log.js';
import { withTimeout } from '../util/async.js';
import { U64_MAX } from '../util/bytes.js';
import type { WeakItems } from './wkic.js';

const WAIT_MAX_MS = 1000;
const VALID_MIN_MS = 1000;
const VALID_FACTOR = 20;
const VALID_AFTER_ERROR_MS = 600_000;
/** Other requests are served between two pages of totals. */
const PAGE_PAUSE_MS = 1;

const FIRST = makeKey({ zone: XATTR_TOTL_ZONE, first: TOTALS_ID });
const LAST = makeKey({ zone: XATTR_TOTL_ZONE, first: TOTALS_ID, second: U64_MAX, third: U64_MAX });

export interface CapacityDeps {
  weak: Pick<WeakItems, 'read'>;
  clock: Clock;
  log: Pick<Log, 'warn'>;
  isStopping(): boolean;
}

export class Capacity {
  private archivedBlocks = 0;
  private validUntilMs = -Infinity;
  /** Resolves when the latest sum is complete, or has taken `WAIT_MAX_MS`. */
  private settled: Promise<unknown> = Promise.resolve();

  constructor(private readonly d: CapacityDeps, private readonly sizeBytes: number) {}

  /** The server's counts, with the capacity in place of the data device. */
  async describe(device: NetStatfs): Promise<NetStatfs> {
    const { clock } = this.d;
    if (clock.monotonicMs() >= this.validUntilMs) {
      this.settled = withTimeout(clock, WAIT_MAX_MS, this.refresh());
    }
    await this.settled;

    const onlineBlocks = device.totalDataBlocks - device.freeDataBlocks;
    const usedBlocks = Math.max(this.archivedBlocks, onlineBlocks);
    const totalDataBlocks = Math.floor(this.sizeBytes / BLOCK_SM_SIZE);
    const freeDataBlocks = Math.max(0, totalDataBlocks - usedBlocks);
    return { ...device, totalDataBlocks, freeDataBlocks };
  }

  private async refresh(): Promise<void> {
    const { clock, log } = this.d;
    const startMs = clock.monotonicMs();
    this.validUntilMs = Infinity;

    try {
      this.archivedBlocks = Math.ceil(await this.sumBytes() / BLOCK_SM_SIZE);
      const tookMs = clock.monotonicMs() - startMs;
      this.validUntilMs = startMs + Math.max(VALID_MIN_MS, VALID_FACTOR * tookMs);
    } catch (e) {
      this.validUntilMs = clock.monotonicMs() + VALID_AFTER_ERROR_MS;
      if (this.d.isStopping()) return;
      log.warn(`statfs: cannot update the archive's size: ${asScoutfsError(e).message}`);
    }
  }

  private async sumBytes(): Promise<number> {
    const { weak, clock } = this.d;
    const lockStart = xattrTotlLockRange().start;
    let bytes = 0;

    for (let from = FIRST; !this.d.isStopping();) {
      const { items, end } = await weak.read(lockStart, from, LAST);
      for (const { val } of items) bytes += liveBytesOf(decode(XattrTotlVal, val));
      if (compareKeys(end, LAST) >= 0) break;

      from = incKey(end);
      await clock.sleep(PAGE_PAUSE_MS);
    }
    return bytes;
  }
}

/** Totals are signed sums, so a corrupt one can be negative. */
function liveBytesOf({ total, count }: XattrTotlVal): number {
  return BigInt.asIntN(64, count) > 0n ? Math.max(0, Number(BigInt.asIntN(64, total))) : 0;
}
