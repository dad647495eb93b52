/**
 * Admits stages to the data device, and tells the release pass how much space they wait for.
 *
 * Invariants
 *   - the bytes of running transfers count as used, so stages do not overbook the device
 *   - blocked processes come first, and their users take turns (`room_turns.ts`)
 *   - a queued request never demands space here; `agent/request_room.ts` provides it
 */
import type { Context } from '../store/context.js';
import type { StagePurpose } from './purpose.js';
import { PURPOSES, isSpeculative } from './purpose.js';
import { RoomTurns } from './room_turns.js';

const SPACE_WANTED_MS = 30_000;
/** The part of the device that read-ahead leaves free. */
const UNREAD_FREE_SHARE = 1 / 64;

export const DATA_FULL = 'the data device is full';
export const FULL: Refusal = { outcome: 'retry', reason: DATA_FULL, cause: 'data full' };

export interface Refusal {
  outcome: 'retry';
  reason: string;
  cause?: 'data full';
}

/** The part of `StageOptions` that decides the admission. */
type RoomOptions = StagePurpose & { user?: number; isWanted?: (ino: bigint) => boolean };

export class Room {
  private reservedBytes = 0;
  /** The largest segment that has found no room. The others repeat their attempts. */
  private wanted = { ino: 0n, bytes: 0, untilMs: 0 };
  private forRepair = { bytes: 0, untilMs: 0 };
  private readonly turns: RoomTurns;

  constructor(private readonly ctx: Context) {
    this.turns = new RoomTurns(ctx.clock);
  }

  /** Free space that staging is waiting for; the release pass provides it. */
  get wantedBytes(): number {
    const { bytes, untilMs } = this.forRepair;
    return Math.max(this.blockedBytes, this.ctx.clock.monotonicMs() < untilMs ? bytes : 0);
  }

  /** The part of that for which a process waits, and which therefore overrides `stay`. */
  get blockedBytes(): number {
    return this.ctx.clock.monotonicMs() < this.wanted.untilMs ? this.wanted.bytes : 0;
  }

  /** The file whose segment `wantedBytes` is for. */
  get wantedIno(): bigint {
    return this.wanted.ino;
  }

  /** A demand that outlasted its stage would get the same data released again. */
  endDemand(): void {
    this.wanted.untilMs = 0;
  }

  waitFor(ino: bigint, bytes: number, options: RoomOptions = { purpose: 'command' }): Refusal {
    const { claim } = PURPOSES[options.purpose];
    if (claim === 'queued') return FULL;

    const { isWanted } = options;
    const user = this.blockedUser(ino, options);
    if (user !== null && isWanted !== undefined) {
      this.turns.noteRefused(user, { bytes, isWanted: () => isWanted(ino) });
    }

    const untilMs = this.ctx.clock.monotonicMs() + SPACE_WANTED_MS;
    if (claim === 'idle') this.forRepair = { bytes, untilMs };
    else if (bytes >= this.blockedBytes) this.wanted = { ino, bytes, untilMs };
    return FULL;
  }

  /** @returns why there is no room, or null */
  async check(ino: bigint, bytes: number, options: RoomOptions): Promise<Refusal | null> {
    if (isSpeculative(options)) return this.checkSpeculative(bytes, options);

    if (options.purpose === 'request') {
      const { leftBytes } = await this.spaceAfter(bytes);
      return leftBytes < Math.max(options.keptFreeOf(ino), this.wantedBytes) ? FULL : null;
    }

    // A waiter's small stage just tries: that is faster than querying the free space. On a full
    // device, each attempt would download its data again.
    const user = this.blockedUser(ino, options);
    const isSmall = options.purpose === 'waiter' && bytes <= this.ctx.tuning.smallBytes;
    if (!isSmall || this.wantedBytes > 0 || this.bytesBefore(user) > 0) {
      const { freeBytes } = await this.ctx.volume.space();
      const leftBytes = freeBytes - this.reservedBytes - bytes - this.bytesBefore(user);
      if (leftBytes < 0) return this.waitFor(ino, bytes, options);
    }

    if (user !== null) this.turns.noteAdmitted(user);
    return null;
  }

  async reserving(bytes: number, transfer: () => Promise<void>): Promise<void> {
    this.reservedBytes += bytes;
    await transfer().finally(() => { this.reservedBytes -= bytes; });
  }

  private async checkSpeculative(bytes: number, options: RoomOptions): Promise<Refusal | null> {
    const { totalBytes, leftBytes } = await this.spaceAfter(bytes);

    // Above the high watermark, the release pass frees idle files in exchange.
    const mayExceed = PURPOSES[options.purpose].claim === 'exchange' &&
      leftBytes >= Math.max(bytes, totalBytes * UNREAD_FREE_SHARE);
    return mayExceed || 1 - leftBytes / totalBytes < this.ctx.policy.release.high ? null
      : { outcome: 'retry', reason: 'the data device is above the high watermark' };
  }

  /** For a stage that no process waits for, and that comes after all blocked processes. */
  private async spaceAfter(bytes: number): Promise<{ totalBytes: number; leftBytes: number }> {
    const { totalBytes, freeBytes } = await this.ctx.volume.space();
    const leftBytes = freeBytes - this.reservedBytes - bytes - this.turns.bytesBefore(null);
    return { totalBytes, leftBytes };
  }

  private bytesBefore(user: number | null): number {
    return user === null ? 0 : this.turns.bytesBefore(user);
  }

  /** @returns null for the stages of this process itself, which may be freeing the space */
  private blockedUser(ino: bigint, { purpose, user }: RoomOptions): number | null {
    const isBlocked = purpose === 'waiter' && !this.ctx.reading.has(ino);
    return isBlocked ? user ?? null : null;
  }
}
