/**
 * Decides what the owner of a drive does next.
 *
 * A *group* is all puts, or the reads of one cartridge. The drive stays with a group while that has
 * work, and lingers for more. A *rival* is a request that this owner cannot serve, but that needs
 * its drive or its cartridge.
 *
 * Invariants
 *   - a group that has had a turn gives way to the oldest request that has waited for a turn
 *   - a request is left to another drive only if that is busy, or its client starts that owner
 */
import type { TapeContext } from './context.js';
import type { DriveRecord } from './drives.js';
import { drivePath, isSuspended, poolDrives, readDrive } from './drives.js';
import { isLocked } from './files.js';
import { RECORD_FILES } from './format.js';
import type { Item, Queue } from './queue.js';
import { SpoolSpace } from './spool_space.js';

/** Times, in units of `linger`. */
const LINGERS = {
  /** For requests that were started together, before a flush or a seek. */
  gather: 0.2,
  /** For more work, before a change between reading and writing on one cartridge. */
  reverse: 0.4,
  /** For an owner that is not using its drive, before it counts as stopped or hung. */
  stall: 4,
  /** Output that is still unread after this long no longer holds other gets back. */
  unread: 6,
  /** For clients that are still receiving input or delivering output. */
  transfer: 12,
  /** For the drive that is filling a cartridge, before another starts one for a few puts. */
  join: 48,
} as const;
/** Enough for an owner to start. */
const STALL_MS_MIN = 10_000;
/** With more waiting puts than this for each writing drive, another drive joins. */
const BACKLOG_PUTS = 2;
/** Two readers of one region share a pass if the drive goes back for the slower one. */
const BACKTRACK_FILES = 8 * RECORD_FILES;
/** Not a valid name of a cartridge. */
const PUTS = '*';

export type Step = 'wait' | 'flush' | 'leave' | { serve: Item } | { yieldTo: Item };

export const groupOf = ({ request }: Item): string =>
  request.kind === 'put' ? PUTS : request.cartridge;
const fileOf = ({ request }: Item): number =>
  request.kind === 'get' ? request.entry.file : Number.MAX_SAFE_INTEGER;

export class Schedule {
  /** As of the last `refresh`: all drives, this one, and the requests that it should serve. */
  pool: DriveRecord[] = [];
  own: DriveRecord;
  work: Item[] = [];
  private group: string | null = null;
  /** When the group's first and last request were served, and when its clients were last active. */
  private turnStartMs = Infinity;
  private servedMs = -Infinity;
  private activeMs = -Infinity;
  private sweepStartMs = 0;
  private spooledBytes = 0;
  /** Groups that are left alone for a time, or until a rival has been served. */
  private readonly deferred = new Map<string, { untilMs: number; rival: Item | undefined }>();
  /** By drive: when it was last seen working. */
  private readonly working = new Map<number, { progress: number; ms: number }>();
  private readonly space: SpoolSpace;

  /** @param lingerMs 0 for an owner that does not wait for more work */
  constructor(private readonly ctx: TapeContext, private readonly queue: Queue,
    private readonly index: number, private readonly lingerMs: number) {
    this.space = new SpoolSpace(ctx, queue);
    this.own = readDrive(ctx, index);
  }

  refresh(): void {
    const { queue } = this;
    queue.refresh();
    this.pool = poolDrives(this.ctx);
    this.own = this.pool.find((d) => d.index === this.index) ?? this.own;
    for (const { index, activity, isWaiting, progress } of this.pool) {
      const isBusy = activity !== 'idle' && isWaiting !== true;
      if (!isBusy && this.working.get(index)?.progress === progress) continue;
      this.working.set(index, { progress, ms: this.ctx.clock.monotonicMs() });
    }
    const waiting = queue.items.filter((item) => item.state === 'waiting');
    for (const [group, { untilMs, rival }] of this.deferred) {
      if (this.since(untilMs) >= 0 || (rival !== undefined && !waiting.includes(rival))) {
        this.deferred.delete(group);
      }
    }
    const possible = waiting.filter((i) => this.canServe(i) && !this.deferred.has(groupOf(i)));
    const puts = possible.filter((item) => groupOf(item) === PUTS).length;
    this.work = possible.filter((item) =>
      groupOf(item) === PUTS ? this.shouldWrite(item, puts) : this.shouldRead(item));
  }

  /** @param file the position of the tape, if known @param hasServed since it got the drive */
  next(file: number | null, hasUnflushed: boolean, hasServed: boolean): Step {
    const { group, own, work, lingerMs } = this;
    const { turnMs } = this.ctx.config;
    const others = this.queue.items.filter((item) =>
      work.includes(item) ? groupOf(item) !== group : hasServed && this.isRival(item));
    const overdue = others.find((item) => this.since(item.seenMs) >= turnMs);
    const urgent = (this.since(this.turnStartMs) >= turnMs ? overdue : undefined) ?? this.recall();
    if (urgent !== undefined) return hasUnflushed ? 'flush' : this.enter(urgent, file);
    const first = work.find((item) => groupOf(item) === group);
    if (first !== undefined) return this.pick(first, file);

    const quietMs = this.quietMs();
    if (hasUnflushed) return quietMs < LINGERS.gather * lingerMs ? 'wait' : 'flush';
    const next = overdue ?? work.find((item) => groupOf(item) === own.cartridge) ?? others[0];
    const keepsCartridge = next !== undefined && work.includes(next) &&
      (groupOf(next) === PUTS ? own.isFilling : groupOf(next) === own.cartridge);
    const patienceMs = (keepsCartridge ? LINGERS.reverse : 1) * lingerMs;
    if (group !== null && quietMs < patienceMs) return 'wait';
    this.leaveGroup();
    return next === undefined ? 'leave' : this.enter(next, file);
  }

  noteServed(): void {
    this.servedMs = this.activeMs = this.ctx.clock.monotonicMs();
    this.turnStartMs = Math.min(this.turnStartMs, this.servedMs);
  }

  leaveGroup(): void {
    [this.group, this.turnStartMs] = [null, Infinity];
  }

  defer(group: string, delayMs: number, rival?: Item): void {
    this.deferred.set(group, { untilMs: this.ctx.clock.monotonicMs() + delayMs, rival });
  }

  /** Keeps this owner from loading its cartridge again before the rival has had it. */
  cedeCartridge(rival: Item): void {
    const { turnMs } = this.ctx.config;
    this.defer(this.own.cartridge ?? PUTS, turnMs, rival);
    if (this.own.isFilling) this.defer(PUTS, turnMs, rival);
  }

  /** Whether the rival's own owner is waiting for this drive. */
  needsDrive(rival: Item): boolean {
    return !rival.isLocal && this.drivesFor(rival).includes(this.own) &&
      isLocked(drivePath(this.ctx, this.index, 'next'));
  }

  private since(ms: number): number {
    return this.ctx.clock.monotonicMs() - ms;
  }

  private hasWaited(item: Item, lingers: number): boolean {
    return this.since(item.seenMs) >= lingers * this.ctx.config.lingerMs;
  }

  /** The client's drives that should serve it. A suspended drive is better than none. */
  private drivesFor({ request }: Item): DriveRecord[] {
    const untried = this.pool.filter(({ index }) =>
      request.drives.includes(index) && !request.failedDrives.includes(index));
    const healthy = untried.filter((d) => !isSuspended(this.ctx, d));
    return healthy.length > 0 ? healthy : untried;
  }

  private canServe(item: Item): boolean {
    return item.isLocal && !item.request.failedDrives.includes(this.index) &&
      (!isSuspended(this.ctx, this.own) || this.drivesFor(item).includes(this.own));
  }

  private shouldWrite(item: Item, puts: number): boolean {
    if (this.own.isFilling || this.group === PUTS) return true;
    const isStalled = ({ index }: DriveRecord): boolean =>
      this.since(Math.max(item.seenMs, this.working.get(index)?.ms ?? Infinity)) >
        Math.max(STALL_MS_MIN, LINGERS.stall * this.ctx.config.lingerMs);
    const writers = this.drivesFor(item).filter((d) => !isStalled(d))
      .filter((d) => d !== this.own && (d.isFilling || d.activity === 'writing'));
    return puts > BACKLOG_PUTS * writers.length || this.hasWaited(item, LINGERS.join);
  }

  private shouldRead(item: Item): boolean {
    if (this.own.cartridge === groupOf(item)) return true;
    const drives = this.drivesFor(item);
    const holder = this.pool.find((d) => d.cartridge === groupOf(item));
    if (holder !== undefined && (holder.activity !== 'idle' || drives.includes(holder))) {
      return false;
    }
    // A head start for the host that has the cartridge, or for a drive that need not unload.
    const isSecondChoice = holder !== undefined ? !item.request.drives.includes(holder.index)
      : this.own.cartridge !== null && drives.some((d) => d.cartridge === null);
    return !isSecondChoice || this.hasWaited(item, 1);
  }

  private isRival(item: Item): boolean {
    if (item.state !== 'waiting' || this.canServe(item)) return false;
    if (this.needsDrive(item)) return true;
    if (this.drivesFor(item).includes(this.own)) return false;
    // A put that waits this long may have no other cartridge.
    return groupOf(item) === PUTS
      ? this.own.isFilling && this.since(item.seenMs) >= this.ctx.config.turnMs
      : groupOf(item) === this.own.cartridge;
  }

  /** A read that no idle drive has taken interrupts all writing drives but the first. */
  private recall(): Item | undefined {
    if (this.group !== PUTS || this.queue.items.some((i) => groupOf(i) === PUTS && !i.isLocal) ||
      !this.pool.some((d) => d.index < this.index && d.activity === 'writing')) return undefined;
    return this.work.find((item) =>
      ![PUTS, this.own.cartridge].includes(groupOf(item)) && this.hasWaited(item, 2));
  }

  private enter(item: Item, file: number | null): Step {
    this.leaveGroup();
    if (!this.work.includes(item)) return { yieldTo: item };
    this.group = groupOf(item);
    this.sweepStartMs = this.ctx.clock.monotonicMs();
    return this.pick(item, file);
  }

  /** Chooses within the group of its oldest request. */
  private pick(oldest: Item, file: number | null): Step {
    if (this.group === PUTS) return { serve: oldest };
    const sorted = this.work.filter((item) => groupOf(item) === this.group)
      .sort((a, b) => fileOf(a) - fileOf(b));
    const isSweeping = file !== null && this.turnStartMs < Infinity;
    let item = sorted.find((each) => isSweeping && fileOf(each) >= file - BACKTRACK_FILES) ??
      sorted[0] ?? oldest;
    const isOverdue =
      this.since(Math.max(oldest.seenMs, this.sweepStartMs)) >= this.ctx.config.turnMs;
    if (isOverdue) item = oldest;
    if (item.request.kind === 'get' && !this.space.hasRoom('out', item.request.entry.size)) {
      // A caller may read its later gets only after this one.
      item = oldest;
      if (this.deliveries().some((each) => each.request.order < oldest.request.order &&
        this.since(each.answeredMs) < LINGERS.unread * this.ctx.config.lingerMs)) return 'wait';
    }
    // After a read, a trailer and a header precede the next data.
    const isAdjacent = this.group === this.own.cartridge && fileOf(item) - 2 === file;
    if (!isAdjacent && this.since(item.seenMs) < LINGERS.gather * this.lingerMs) return 'wait';
    if (isOverdue) this.sweepStartMs = this.ctx.clock.monotonicMs();
    return { serve: item };
  }

  private deliveries(): Item[] {
    return this.queue.items
      .filter((item) => item.isLocal && item.state === 'answered' && item.request.kind === 'get');
  }

  /** For how long nothing has suggested that the group will get more work. */
  private quietMs(): number {
    if (this.since(this.servedMs) < LINGERS.transfer * this.lingerMs) {
      const before = this.spooledBytes;
      if (this.group === PUTS) this.spooledBytes = this.space.usedBytes('in');
      if (this.spooledBytes > before || this.deliveries().some((i) => groupOf(i) === this.group)) {
        this.activeMs = this.ctx.clock.monotonicMs();
      }
    }
    return this.since(this.activeMs);
  }
}
