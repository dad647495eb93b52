/**
 * The stage requests of one agent that wait for room: when they are tried again, and when one must
 * fail. `request_room.ts` has the rules for sharing the device.
 *
 * Invariants
 *   - a file without staged blocks is tried again only when all of it fits, so waiting costs
 *     neither reads nor tape loads
 *   - while a process waits for space, a request takes none of what is freed for that process
 */
import { unexpired } from '../state/file_pins.js';
import type { Context } from '../store/context.js';
import { inspect } from '../store/inspect.js';
import { withOpen } from '../volume/inode_batch.js';
import { BLOCK_BYTES } from '../volume/volume.js';
import { heldBytesOf } from './held_bytes.js';
import type { Pressure } from './pressure.js';
import type { Backlog, Device, Waiting } from './request_room.js';
import { keptFreeFor, offlineBytesOf, spareBytesOf, wantedBytesOf } from './request_room.js';

/** In units of `tuning.pollMs`: for how long a partly staged file may block the data device. */
const BLOCKED_POLLS = 60;

interface Wait extends Waiting {
  /** See `heldBytes`. Unchanged since that value of `Pressure.stageBlockedMs`. */
  held: { bytes: number; sinceMs: number };
  keptFreeBytes: number;
}

/** The pending requests of one user, oldest first. */
export interface UserRequests extends Pick<Backlog, 'uid' | 'sinceMs'> {
  inos: readonly bigint[];
}

export class RequestWaits {
  private readonly waits = new Map<bigint, Wait>();
  private device: Device = { totalBytes: 0, freeBytes: 0, high: 1 };
  /** `Pressure.stageBlockedMs` when a request last failed for lack of space. */
  private gaveUpMs = 0;

  constructor(private readonly ctx: Context, private readonly pressure: Pressure) {}

  /** For `StageOptions`. */
  readonly keptFreeOf = (ino: bigint): number =>
    this.underPressure(ino, this.waits.get(ino)?.keptFreeBytes ?? spareBytesOf(this.device));

  /** Whether a file has staged blocks that only its request keeps online. */
  holdsBlocks(ino: bigint): boolean {
    return (this.waits.get(ino)?.held.bytes ?? 0) > 0;
  }

  forget(ino: bigint): void {
    this.waits.delete(ino);
  }

  /**
   * Gives the free space to the waiting files, the newest backlog first.
   * @param isStaging such files keep the room that they were given
   * @returns the files that get none, and what each user waits for
   */
  async allot(users: readonly UserRequests[], isStaging: (ino: bigint) => boolean):
  Promise<{ stalled: Set<bigint>; backlogs: Backlog[] }> {
    const { ctx: { policy, volume }, waits } = this;
    const [stalled, backlogs] = [new Set<bigint>(), [] as Backlog[]];
    if (users.length === 0) return { stalled, backlogs };

    this.device = { ...await volume.space(), high: policy.release.high };
    const allottedBytes = offlineBytesOf([...waits.values()].filter(({ ino }) => isStaging(ino)));
    const device = { ...this.device, freeBytes: this.device.freeBytes - allottedBytes };

    for (const { uid, sinceMs, inos } of [...users].sort((a, b) => b.sinceMs - a.sinceMs)) {
      const files = inos.flatMap((ino) => (isStaging(ino) ? [] : waits.get(ino) ?? []));
      const left = this.allotTo(files, device);
      for (const { ino } of left) if (!this.holdsBlocks(ino)) stalled.add(ino);
      backlogs.push({ uid, sinceMs, wantedBytes: wantedBytesOf(left, device) });
    }
    return { stalled, backlogs };
  }

  /** Notes that an attempt has found no room. @returns whether the request must fail */
  async noteRefused(ino: bigint): Promise<boolean> {
    const { ctx, pressure: { stageBlockedMs }, waits } = this;
    const view = await withOpen(ctx.volume, ino, (file) => inspect(ctx, file));
    if (view === null) return false;

    const { offlineBlocks, onlineBlocks } = view.stat;
    const [before, bytes] = [waits.get(ino), heldBytesOf(ctx, view)];
    const isUnchanged = before?.held.bytes === bytes;
    const wait: Wait = {
      ino, offlineBytes: offlineBlocks * BLOCK_BYTES,
      totalBytes: (offlineBlocks + onlineBlocks) * BLOCK_BYTES,
      isPinned: unexpired(view.pins, ctx.now()).length > 0,
      held: isUnchanged ? before.held : { bytes, sinceMs: stageBlockedMs },
      keptFreeBytes: before?.keptFreeBytes ?? spareBytesOf(this.device),
    };
    waits.set(ino, wait);
    if (bytes === 0 || !isUnchanged || !this.isBlocking(wait)) return false;

    // Only one fails at a time, because its blocks may let the others complete.
    this.gaveUpMs = stageBlockedMs;
    waits.delete(ino);
    return true;
  }

  /** Takes the room of those files that fit from `device`. @returns the others */
  private allotTo(files: readonly Wait[], device: Device): Wait[] {
    const [restBytes, before] = [offlineBytesOf(files), { ...device }];
    return files.filter((file) => {
      file.keptFreeBytes = keptFreeFor(file, restBytes, before);
      const fits = device.freeBytes - file.offlineBytes >= this.keptFreeOf(file.ino);
      if (fits) device.freeBytes -= file.offlineBytes;
      return !fits;
    });
  }

  private underPressure(ino: bigint, keptFreeBytes: number): number {
    const { pressure } = this;
    if (!pressure.isOn) return keptFreeBytes;

    // Its blocks can be released once the file is complete.
    const isAwaited = pressure.awaitsRequests && this.holdsBlocks(ino);
    return isAwaited ? 0 : Math.max(keptFreeBytes, pressure.goalBytes);
  }

  /** Whether a process waits for a file's staged blocks, or requests wait for each other's. */
  private isBlocking({ held, keptFreeBytes, totalBytes }: Wait): boolean {
    const { ctx: { tuning }, device, pressure: { stageBlockedMs }, waits } = this;
    const blockedMs = stageBlockedMs - Math.max(held.sinceMs, this.gaveUpMs);
    if (blockedMs >= BLOCKED_POLLS * tuning.pollMs) return true;

    let othersBytes = -held.bytes;
    for (const other of waits.values()) othersBytes += other.held.bytes;
    return othersBytes > 0 && othersBytes + totalBytes > device.totalBytes - keptFreeBytes;
  }
}
