/**
 * A process that needs a drive: it spools its input, queues a request, and keeps owners running
 * until it has the reply.
 *
 * Invariants
 *   - a put waits for spool space only while other puts are certain to free some, or are growing.
 *     Otherwise it exceeds the limit, so stalled input and large objects cause no deadlock.
 *   - keep-alives are sent only while the drives that the request depends on make progress
 */
import { createHash } from 'node:crypto';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { driveInUse } from './access.js';
import type { DriveConfig } from './config.js';
import type { TapeContext } from './context.js';
import { poolDrives, requireDrives } from './drives.js';
import { Failure } from './errors.js';
import type { Lock } from './files.js';
import { isLocked, makeDirectory, pollMs, publishJson } from './files.js';
import { calibrationText, isAbsent, notInLibrary } from './loader.js';
import { ownerPath, runOwner } from './owner.js';
import type { Operation, Reply, Request } from './queue.js';
import { DEATHS_MAX, Queue } from './queue.js';
import { Spool } from './spool.js';
import { SpoolSpace } from './spool_space.js';

const KEEP_ALIVE_MS = 30_000;
const PROGRESS_CHECK_MS = 15_000;
/** A read that has waited this long checks that its cartridge is in the library. */
const ABSENCE_CHECK_MS = 15_000;
const OWNER_CHECK_MS = 3000;
/** One command of a working drive or changer can take this long, however short `wait` is. */
const COMMAND_MS_MAX = 15 * 60_000;
/** Enough for an owner to start, or to take over from another. */
const START_MS_MAX = 10_000;

export class Client {
  private readonly queue: Queue;
  private readonly drives: [DriveConfig, ...DriveConfig[]];
  private ticket: { id: string; lock: Lock };
  private readonly order: string;
  private request: Request | null = null;
  /** `starting` keeps other clients from starting the same owner. */
  private readonly owners:
    { index: number; path: string; starting: Lock | null; failures: string[]; seenMs: number }[];
  private progress = { counts: '', changedMs: 0, checkedMs: 0 };
  private keepAliveMs: number;
  private hasNotified = false;

  /** @throws down on a host without a drive */
  constructor(private readonly ctx: TapeContext) {
    this.drives = requireDrives(ctx);
    this.owners = this.drives.map(({ index }) => ({ index, path: ownerPath(ctx, index, 'owner'),
      starting: null, failures: [], seenMs: -Infinity }));
    makeDirectory(join(ctx.config.index, 'drives'));
    this.queue = new Queue(ctx);
    this.ticket = this.queue.enter();
    this.order = this.ticket.id;
    this.keepAliveMs = ctx.clock.monotonicMs();
  }

  /** The data of the last reply. */
  get outputPath(): string {
    return this.queue.spoolPath(this.ticket.id, 'out');
  }

  async spool(input: AsyncIterable<Uint8Array>): Promise<{ size: number; sha256: string }> {
    const space = new SpoolSpace(this.ctx, this.queue);
    const [hash, stepBytes] = [createHash('sha256'), space.stepBytes()];
    const spool = Spool.create(this.queue.spoolPath(this.ticket.id, 'in'));
    try {
      let allowedBytes = 0;
      for await (const chunk of input) {
        if (spool.size + chunk.length > allowedBytes) {
          const bytes = Math.max(stepBytes, chunk.length);
          allowedBytes = await this.waitForRoom(space, bytes) ? spool.size + bytes : Infinity;
        }
        spool.append(chunk);
        hash.update(chunk);
      }
      return { size: spool.size, sha256: hash.digest('hex') };
    } finally {
      spool.close();
    }
  }

  /**
   * Has an operation carried out, on other drives too if a drive may be the cause of its failure.
   * @param isObsolete polled; true or an exception withdraws the request
   * @returns null if it was withdrawn
   */
  async run(operation: Operation, isObsolete = (): boolean => false): Promise<Reply | null> {
    const { config, hostname } = this.ctx;
    const drives = this.drives.map(({ index }) => index);
    const failedDrives: number[] = [];
    // Without a changer, each host may have a drive of its own under the same number.
    let onlyHost = config.changer === null ? hostname : null;
    for (;;) {
      this.submit({ ...operation, order: this.order, drives, failedDrives, onlyHost });
      const reply = await this.waitForReply(isObsolete).finally(() => { this.endStarts(); });
      if (reply?.error?.mayBeDrive !== true) return reply;
      const isDeviceError = reply.error.kind === 'down';
      // Only the other host's path to the drive may have failed.
      if (isDeviceError && reply.host !== hostname && drives.includes(reply.drive)) {
        onlyHost = hostname;
      } else {
        failedDrives.push(reply.drive);
      }
      if (drives.every((index) => failedDrives.includes(index)) ||
        (!isDeviceError && failedDrives.length > 1)) return reply;
    }
  }

  close(): void {
    this.endStarts();
    this.ticket.lock.release();
    this.queue.remove(this.ticket.id);
  }

  private submit(request: Request): void {
    const { queue } = this;
    const input = queue.spoolPath(this.ticket.id, 'in');
    if (this.request !== null) {
      const next = queue.enter();
      fs.renameSync(input, queue.spoolPath(next.id, 'in'));
      this.close();
      this.ticket = next;
    } else if (request.kind !== 'put') {
      Spool.create(input).close();
    }
    publishJson(queue.path(this.ticket.id, 'request'), this.request = request);
  }

  /** @returns false if this put has to exceed the limit */
  private async waitForRoom(space: SpoolSpace, bytes: number): Promise<boolean> {
    const { queue, ctx: { clock, config } } = this;
    const startMs = this.beginWait();
    let last = { usedBytes: 0, ms: startMs };
    try {
      while (!space.hasRoom('in', bytes)) {
        const [nowMs, usedBytes] = [clock.monotonicMs(), space.usedBytes('in')];
        queue.refresh();
        const willDrain = queue.items.some((item) =>
          item.request.kind === 'put' && item.state !== 'answered' && item.isLocal);
        const hasChanged = Math.abs(usedBytes - last.usedBytes) >= bytes;
        if (hasChanged) this.progress.changedMs = nowMs;
        if (willDrain || hasChanged) last = { usedBytes, ms: nowMs };
        if (willDrain) {
          this.startOwners();
        } else {
          // One put at a time, oldest first: its growth keeps the others waiting.
          const ahead = queue.spooled('in').filter((id) => id < this.ticket.id).length;
          if (nowMs - last.ms >= ahead * Math.max(config.lingerMs, pollMs(Infinity))) return false;
        }
        this.watchProgress();
        await clock.sleep(pollMs(nowMs - startMs));
      }
      return true;
    } finally {
      this.endStarts();
    }
  }

  private async waitForReply(isObsolete: () => boolean): Promise<Reply | null> {
    const { ctx, queue, request, ticket } = this;
    let unchecked = request === null || request.kind === 'put' ? null : request.cartridge;
    const startMs = this.beginWait();
    const isOver = (): boolean => {
      if (queue.reply(ticket.id) !== null || isObsolete()) return true;
      this.watchProgress();
      return false;
    };
    while (!isOver()) {
      if (ctx.startOwner === null && await this.actAsOwner(isOver)) break;
      this.startOwners();
      if (unchecked !== null && ctx.clock.monotonicMs() - startMs >= ABSENCE_CHECK_MS) {
        const absent = await isAbsent(ctx, unchecked);
        if (absent === true) {
          const { kind, message } = notInLibrary(ctx, unchecked);
          return { drive: this.drives[0].index, host: ctx.hostname,
            error: { kind, message, mayBeDrive: false, headBytes: null } };
        }
        if (absent === false) unchecked = null;
      }
      await ctx.clock.sleep(pollMs(ctx.clock.monotonicMs() - startMs));
    }
    return queue.reply(ticket.id);
  }

  /** Runs the owners in this process. All have ended before it returns or throws. */
  private async actAsOwner(isOver: () => boolean): Promise<boolean> {
    const errors: unknown[] = [];
    const isStopped = (): boolean => {
      try {
        return errors.length > 0 || isOver();
      } catch (e) {
        errors.push(e);
        return true;
      }
    };
    await Promise.all(this.drives.map((drive) =>
      runOwner(this.ctx, drive, false, isStopped).catch((e: unknown) => errors.push(e))));
    if (errors.length > 0) throw errors[0];
    return isOver();
  }

  private startOwners(): void {
    const { ctx } = this;
    if (ctx.startOwner === null) return;
    for (const owner of this.owners) {
      const { index, failures } = owner;
      if (ctx.clock.monotonicMs() - owner.seenMs < OWNER_CHECK_MS) continue;
      if (isLocked(owner.path)) {
        owner.seenMs = ctx.clock.monotonicMs();
        owner.starting?.release();
        continue;
      }
      if (failures.length >= DEATHS_MAX) {
        throw new Failure('down', `the owner of drive ${index} failed ${DEATHS_MAX} times (${
          failures.at(-1) ?? ''}); see ${ownerPath(ctx, index, 'log')}`);
      }
      const lock = ctx.locks.take(ownerPath(ctx, index, 'start'));
      if (lock === null) continue;
      owner.starting = lock;
      void ctx.startOwner(index, ownerPath(ctx, index, 'log')).then((cause) => {
        if (cause !== null) failures.push(cause);
        lock.release();
      });
    }
  }

  private endStarts(): void {
    for (const { starting } of this.owners) starting?.release();
  }

  private beginWait(): number {
    const nowMs = this.ctx.clock.monotonicMs();
    this.progress = { counts: '', changedMs: nowMs, checkedMs: nowMs };
    return nowMs;
  }

  /** Sends keep-alives. @throws down after `wait` without progress */
  private watchProgress(): void {
    const { ctx, progress, queue, request, ticket } = this;
    const [nowMs, { waitMs }] = [ctx.clock.monotonicMs(), ctx.config];
    if (nowMs - progress.checkedMs < Math.min(PROGRESS_CHECK_MS, waitMs)) return;
    if (ticket.lock.isRemoved() || !fs.existsSync(queue.spoolPath(ticket.id, 'in'))) {
      throw new Failure('down', 'the index or the spool was removed during the request; try again');
    }
    const [pool, claimant] = [poolDrives(ctx), queue.attempts(ticket.id).at(-1)];
    const serving = pool.filter((d) => d.activity !== 'idle' && (d.index === claimant ||
      (request !== null && request.kind !== 'put' && d.cartridge === request.cartridge)));
    const drives = serving.length > 0 ? serving : pool;
    const counts = drives.map((d) => d.progress).join();
    if (counts !== progress.counts) progress.changedMs = nowMs;
    [progress.counts, progress.checkedMs] = [counts, nowMs];
    const stalledMs = nowMs - progress.changedMs;
    const isOwned = drives.some((d) => d.activity !== 'idle' && d.activity !== 'job');
    const graceMs = isOwned ? COMMAND_MS_MAX : ctx.startOwner === null ? 0 : START_MS_MAX;
    if (stalledMs > Math.max(waitMs, graceMs)) {
      throw driveInUse(ctx,
        ctx.config.drives.find((d) => d.index === serving[0]?.index) ?? this.drives[0]);
    }
    if (!this.hasNotified && drives.every((d) => d.activity === 'calibrating')) {
      this.hasNotified = true;
      for (const drive of drives) ctx.notify(calibrationText(drive));
    }
    if (stalledMs < COMMAND_MS_MAX && nowMs - this.keepAliveMs >= KEEP_ALIVE_MS) {
      this.keepAliveMs = nowMs;
      ctx.keepAlive();
    }
  }
}
