/**
 * Requests the stage of offline files whose rule has `release: never`. They are offline after a
 * recovery, under a new rule, or after a low-level release. The copy cursors and the rescan pass
 * their files here, so it needs no walk of its own, and `requests.ts` serves the requests.
 *
 * Invariants
 *   - it requests only what fits into the free space below `release.high`, beside the pins. The
 *     other files stay unchanged, so no cursor returns to them before the next rescan.
 *   - a file that is marked as failed is left to the hourly retry
 *   - a request keeps the file's ctime. Where no batch call can do that, the request is only in
 *     memory, and the next rescan repeats one that is lost.
 */
import { encodeJson } from '../../observe/archive/stored.js';
import type { Inspected, OnError } from '../copy/plan_copy.js';
import { countUsage } from '../quota/user_counts.js';
import { usageUids } from '../quota/user_usage.js';
import { QUEUED } from '../state/record.js';
import { readRescan } from '../state/rescan.js';
import type { Context } from '../store/context.js';
import type { FileView } from '../store/inspect.js';
import { recordAll } from '../volume/change_all.js';
import { STAGE_REQUESTED } from '../volume/gateway.js';
import { BLOCK_BYTES } from '../volume/volume.js';
import { spareBytesOf } from './request_room.js';
import type { Requests } from './requests.js';

async function stagesByRule(ctx: Context): Promise<boolean> {
  const rescan = await readRescan(ctx);
  return rescan === null || rescan.stagesByRule === true;
}

export class NeverReleased {
  /** What further requests may take. It is measured again only while no request is pending. */
  private room: Promise<{ bytes: number }> | null = null;
  private measuredMs = 0;
  private hasWarned = false;
  private isEnabled = false;

  constructor(private readonly ctx: Context, private readonly requests: Requests) {}

  /** Marks the files that need a stage and fit. @returns them, for `Requests.noteByRule` */
  async request(files: readonly Inspected[], onError: OnError): Promise<Inspected[]> {
    const { ctx } = this;
    const chosen: Inspected[] = [];
    for (const file of files.filter(({ view }) => this.needsStage(view))) {
      try {
        if (await this.reserve(file.view.stat.offlineBlocks * BLOCK_BYTES)) chosen.push(file);
      } catch (e) {
        await onError(file.view.ino, e);
      }
    }

    const value = encodeJson({ since: ctx.now(), rule: true });
    const set = [{ name: QUEUED, value, create: true }];
    await recordAll(ctx, chosen.map(({ view: { ino, stat } }) =>
      ({ ino, dataVersion: stat.dataVersion, keepCtime: true, set })));
    return chosen;
  }

  private needsStage({ failure, flags, ino, names, placement, record, stat }: FileView): boolean {
    if (placement.release || placement.copies.length === 0 || stat.offlineBlocks === 0 ||
      record === null || failure !== null) return false;

    const isRequested = (flags & STAGE_REQUESTED) !== 0n || names.includes(QUEUED);
    return !isRequested && !this.requests.isWanted(ino);
  }

  /** @returns whether there is room for a request */
  private async reserve(bytes: number): Promise<boolean> {
    const { ctx } = this;
    this.isEnabled ||= await stagesByRule(ctx);
    if (!this.isEnabled) return false;

    const room = await this.currentRoom();
    if (bytes > room.bytes) {
      if (!this.hasWarned) {
        ctx.log.warn("files with 'release: never' stay offline, because they do not fit below "
          + "release.high; make room, and run 'scoutfs archive stage PATH'");
      }
      this.hasWarned = true;
      return false;
    }

    room.bytes -= bytes;
    return true;
  }

  private currentRoom(): Promise<{ bytes: number }> {
    const { ctx: { clock, tuning }, requests } = this;
    const isOutdated =
      requests.pending === 0 && clock.monotonicMs() - this.measuredMs > tuning.retryMs;
    if (this.room !== null && !isOutdated) return this.room;

    this.measuredMs = clock.monotonicMs();
    return this.room = this.measure().catch((e: unknown) => {
      this.room = null;
      throw e;
    });
  }

  /** Pinned files may be offline too, and come first. */
  private async measure(): Promise<{ bytes: number }> {
    const { ctx } = this;
    let pinnedBytes = 0;
    for (const uid of await usageUids(ctx)) {
      pinnedBytes += (await countUsage(ctx, uid, ctx.stop)).bytes;
    }

    const device = { ...await ctx.volume.space(), high: ctx.policy.release.high };
    const freeBytes = Math.min(device.freeBytes, device.totalBytes - pinnedBytes);
    return { bytes: freeBytes - spareBytesOf(device) };
  }
}
