/**
 * Allots room on the data device to the stage requests of one agent. `request_room.ts` has the
 * rules for sharing the device.
 *
 * Invariants
 *   - a file is tried only when all of it fits, so requests do not fill the device with fragments,
 *     and waiting costs neither reads nor tape loads
 *   - while a process waits for space, a request takes none of what is freed for that process
 */
import { offlineBytesOf } from '../stage/stage_plan.js';
import { readUnread } from '../state/stage_requests.js';
import type { Context } from '../store/context.js';
import { MINUTE_MS } from '../tuning.js';
import { withOpen } from '../volume/row_pages.js';
import type { Pressure } from './pressure.js';
import type { Backlog, Device, Origin, Requested } from './request_room.js';
import { groupRequests, isSameRequest, keptFreeFor, spareBytesOf, wantedBytesOf }
  from './request_room.js';

/** For how long a backlog waits for the release of idle files before it uses the spare space. */
const PATIENCE_MS = 5 * MINUTE_MS;

/** When a backlog last had room, or began to wait, and the last file that got room. */
interface Progress extends Origin {
  atMs: number;
  lastIno: bigint | null;
}

export interface Allotment {
  /** The files that may start now. */
  allotted: bigint[];
  /** The files that wait for room. */
  stalled: bigint[];
  backlogs: Backlog[];
}

export class RequestWaits {
  /** Of the files that are allotted or being staged. */
  private keptFree = new Map<bigint, number>();
  private progress: Progress[] = [];

  constructor(private readonly ctx: Context, private readonly pressure: Pressure) {}

  /** For `StageOptions`. */
  readonly keptFreeOf = (ino: bigint): number => this.underPressure(this.keptFree.get(ino) ?? 0);

  /**
   * Gives the free space to the waiting files, the newest backlog first.
   * @param share this agent's part of the volume's files
   */
  async allot(files: readonly Requested[], share: number): Promise<Allotment> {
    const { clock, policy, volume } = this.ctx;
    const result: Allotment = { allotted: [], stalled: [], backlogs: [] };
    const earlier = this.progress;
    this.progress = [];

    const staging = files.filter(({ state }) => state === 'staging');
    this.keptFree = new Map(staging.map(({ ino }) => [ino, this.keptFree.get(ino) ?? 0]));
    if (files.length === 0) return result;

    const device = { ...await volume.space(), high: policy.release.high };
    device.freeBytes -= offlineBytesOf(staging);

    for (const { uid, sinceMs, members } of groupRequests(files)) {
      const before = earlier.find((each) =>
        each.sinceMs <= sinceMs && isSameRequest(each, { uid, sinceMs }));
      const progress = { atMs: clock.monotonicMs(), lastIno: null, ...before, uid, sinceMs };
      this.progress.push(progress);

      const left = await this.allotBacklog(members, progress, { device, share, result });
      for (const { ino } of left) result.stalled.push(ino);
      const wantedBytes = wantedBytesOf(left, device);
      result.backlogs.push({ uid, sinceMs, wantedBytes });

      // Older requests must not take what is freed for this one, unless that leads nowhere.
      const isHopeful = clock.monotonicMs() - progress.atMs < 2 * this.patienceMs;
      if (wantedBytes > 0 && isHopeful) device.freeBytes = 0;
    }
    return result;
  }

  /** Takes the room of those files that fit from `device`. @returns the files that do not fit */
  private async allotBacklog(files: readonly Requested[], progress: Progress,
    { device, share, result }: { device: Device; share: number; result: Allotment }):
  Promise<Requested[]> {
    // A partly staged file comes first, because its blocks are released again while it waits.
    const ready = files.filter(({ state }) => state === 'ready').sort((a, b) =>
      Number(b.isPinned) - Number(a.isPinned) || Number(isPartial(b)) - Number(isPartial(a)));
    const [restBytes, before] = [offlineBytesOf(ready), { ...device }];
    const starvedBytes = await this.starvedBytes(progress, restBytes, device);

    // Other agents allot the same free space at the same time.
    const limitBytes = share < 1 ? share * (device.freeBytes - spareBytesOf(device)) : Infinity;
    let takenBytes = offlineBytesOf(files.filter(({ state }) => state === 'staging'));

    const left: Requested[] = [];
    for (const file of ready) {
      const { ino, offlineBytes } = file;
      const isWithin = (bytes: number): boolean =>
        takenBytes === 0 || takenBytes + offlineBytes <= bytes;
      const isStarved = starvedBytes > 0 && isWithin(starvedBytes) && file.isByRule !== true;
      const keptFreeBytes = isStarved ? 0 : keptFreeFor(file, restBytes, before);

      if (file.totalBytes > device.totalBytes || offlineBytes === 0) {
        // The attempt ends its request without taking space.
        result.allotted.push(ino);
      } else if (device.freeBytes - offlineBytes < this.underPressure(keptFreeBytes)) {
        left.push(file);
      } else if (isStarved || isWithin(limitBytes)) {
        device.freeBytes -= offlineBytes;
        takenBytes += offlineBytes;
        progress.lastIno = ino;
        this.keptFree.set(ino, keptFreeBytes);
        result.allotted.push(ino);
      }
    }

    if (takenBytes > 0 || left.length === 0) progress.atMs = this.ctx.clock.monotonicMs();
    return left;
  }

  /**
   * Releases cannot provide the spare space if much of the device is pinned or has no copy.
   * @returns how much a backlog may stage without leaving that space, because it gets no room
   */
  private async starvedBytes({ atMs, lastIno }: Progress, restBytes: number, { freeBytes }: Device):
  Promise<number> {
    const { clock, policy, volume } = this.ctx;
    const overdueMs = clock.monotonicMs() - atMs - this.patienceMs;
    if (overdueMs < 0) return 0;
    if (restBytes <= freeBytes) return restBytes;
    if (lastIno === null) return freeBytes / 2;

    // The files that it has staged are released after `stay`, but only once they have been used.
    if (overdueMs < policy.release.stayMs) return 0;
    const unread = await withOpen(volume, lastIno, readUnread).catch(() => null);
    return unread === null ? freeBytes / 2 : 0;
  }

  /** A working set at the high watermark yields room only after `stay`. */
  private get patienceMs(): number {
    return PATIENCE_MS + this.ctx.policy.release.stayMs;
  }

  private underPressure(keptFreeBytes: number): number {
    const { pressure } = this;
    return pressure.isOn ? Math.max(keptFreeBytes, pressure.goalBytes) : keptFreeBytes;
  }
}

const isPartial = ({ offlineBytes, totalBytes }: Requested): boolean => offlineBytes < totalBytes;
