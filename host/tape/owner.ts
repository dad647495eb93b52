/**
 * The owner of a drive: the process that serves the queue with it.
 *
 * Each host that reaches a drive runs at most one owner for it. An owner holds the drive in
 * sessions, and exits when no request is left.
 *
 * Invariant: an owner has no state that its successor needs, so it can be killed at any moment.
 */
import { join } from 'node:path';
import { Access, isPoolWanted } from './access.js';
import type { DriveConfig } from './config.js';
import type { TapeContext } from './context.js';
import { drivePath, mustUnloadWhenIdle } from './drives.js';
import { InUse } from './errors.js';
import { makeDirectory, pollMs } from './files.js';
import { Library } from './library.js';
import { Queue } from './queue.js';
import { Schedule } from './schedule.js';
import type { Setbacks } from './session.js';
import { Session } from './session.js';
import { sha256Of } from './spool.js';

/** How long an idle drive keeps a cartridge that other hosts cannot eject. */
const UNLOAD_AFTER_MS = 60_000;
/** How long a session continues although a command waits for the drive. */
const SESSION_MS_MIN = 60_000;

/** A file of this host's owner of a drive. `owner` is locked while that process runs. */
export function ownerPath(ctx: TapeContext, drive: number, suffix: 'owner' | 'start' | 'log'):
string {
  const spool = sha256Of([ctx.config.spool]).slice(0, 8);
  return drivePath(ctx, drive, `${encodeURIComponent(ctx.hostname)}-${spool}.${suffix}`);
}

class Owner {
  private readonly queue: Queue;
  private readonly schedule: Schedule;
  private readonly access: Access;
  private readonly setbacks: Setbacks = { failed: new WeakSet(), strandedMs: new WeakMap() };
  private usedMs: number;
  private hasTriedUnload = false;

  constructor(private readonly ctx: TapeContext, private readonly drive: DriveConfig,
    private readonly isDaemon: boolean, private readonly isStopped: () => boolean) {
    this.queue = new Queue(ctx);
    this.schedule = new Schedule(ctx, this.queue, drive.index, isDaemon ? ctx.config.lingerMs : 0);
    this.access = new Access(ctx, drive, 'serve');
    this.usedMs = ctx.clock.monotonicMs();
  }

  async run(): Promise<void> {
    const { ctx, queue, schedule } = this;
    while (!this.isStopped()) {
      schedule.refresh();
      if (this.isUnloadDue()) await this.unload();
      else if (schedule.work.length > 0) await this.runSession();
      // Waiting clients would only start another owner.
      else if (!this.mustUnload() &&
        !queue.items.some((item) => item.isLocal && item.state !== 'answered')) return;
      if (!this.isStopped()) await ctx.clock.sleep(pollMs(this.since(this.usedMs)));
    }
    if (!this.isDaemon && mustUnloadWhenIdle(ctx, this.drive)) await this.unload();
  }

  private since(ms: number): number {
    return this.ctx.clock.monotonicMs() - ms;
  }

  private mustUnload(): boolean {
    const { own, pool } = this.schedule;
    return !this.hasTriedUnload && own.activity === 'idle' &&
      mustUnloadWhenIdle(this.ctx, this.drive, pool);
  }

  private isUnloadDue(): boolean {
    return this.since(this.usedMs) >= UNLOAD_AFTER_MS && this.mustUnload() &&
      (this.schedule.work.length === 0 || isPoolWanted(this.ctx));
  }

  private async unload(): Promise<void> {
    if (!this.access.tryAcquire(true)) return;
    this.hasTriedUnload = true;
    await this.using((library) => library.tryUnload());
  }

  private async using(action: (library: Library) => Promise<void>): Promise<void> {
    try {
      const library = new Library(this.ctx, this.access, 'reading');
      await action(library).finally(() => library.finish());
    } catch (e) {
      // The clients decide how long they wait.
      if (!(e instanceof InUse)) throw e;
    } finally {
      this.access.release();
    }
  }

  private async runSession(): Promise<void> {
    const { queue, schedule } = this;
    const isCancelled = (): boolean => {
      schedule.refresh();
      return this.isStopped() || schedule.work.length === 0 || this.isUnloadDue();
    };
    if (!await this.access.acquire('owner', isCancelled)) return;
    this.hasTriedUnload = false;
    await this.using(async (library) => {
      queue.sweepSpool();
      const session = new Session(library, queue, schedule, this.setbacks);
      await this.serve(session, library);
      await session.flush();
    });
  }

  private async serve(session: Session, library: Library): Promise<void> {
    const { access, ctx, schedule } = this;
    let startMs = Infinity;
    while (!this.isStopped() && access.hasPool) {
      schedule.refresh();
      const step =
        schedule.next(library.position?.file ?? null, session.hasUnflushed, startMs < Infinity);
      library.publish({ isWaiting: step === 'wait' });
      if (step === 'leave') return;
      if (step === 'wait') {
        if (access.isJobWaiting && this.queue.items.length === 0) return;
        await ctx.clock.sleep(pollMs(this.since(this.usedMs)));
      } else if (step !== 'flush' && 'yieldTo' in step) {
        if (schedule.needsDrive(step.yieldTo)) return;
        schedule.cedeCartridge(step.yieldTo);
        await library.tryUnload();
        return;
      } else {
        if (step === 'flush') await session.flush();
        // A load is followed by a transfer, however often the owner is interrupted.
        else if (!await session.serve(step.serve)) continue;
        this.usedMs = ctx.clock.monotonicMs();
        startMs = Math.min(startMs, this.usedMs);
      }
      if (isPoolWanted(ctx)) return;
      if (this.since(startMs) >= SESSION_MS_MIN && access.isJobWaiting) return;
    }
  }
}

/**
 * Serves the queue until it is empty. Returns at once if this host already has an owner.
 * @param isDaemon false within a client, which does not linger
 */
export async function runOwner(ctx: TapeContext, drive: DriveConfig, isDaemon: boolean,
  isStopped: () => boolean): Promise<void> {
  makeDirectory(join(ctx.config.index, 'drives'));
  const lock = ctx.locks.take(ownerPath(ctx, drive.index, 'owner'));
  if (lock === null) return;
  try {
    // The locks of a removed index exclude nobody.
    await new Owner(ctx, drive, isDaemon, () => lock.isRemoved() || isStopped()).run();
  } finally {
    lock.release();
  }
}
