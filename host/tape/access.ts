/**
 * The locks that give a process a drive, and a share of the pool or all of it.
 *
 *   drives/N.job    a command waits for drive N, so its owner should release it soon
 *   drives/N.next   the next user of drive N. The previous one cannot overtake it.
 *   drives/N.lock   the user of drive N
 *   gate.lock       a process wants the whole pool, so no other may start to share it
 *   drive.lock      the pool: shared by the users of drives, exclusive to change the list of
 *                   cartridges
 *   exclusive.lock  the exclusive holder of the pool respects the locks of the drives
 *
 * Invariant: a process that waits for the gate does not hold the pool.
 */
import { join } from 'node:path';
import type { DriveConfig } from './config.js';
import type { TapeContext } from './context.js';
import { drivePath } from './drives.js';
import { InUse } from './errors.js';
import type { Lock } from './files.js';
import { holderOf, isLocked, makeDirectory, pollUntil } from './files.js';

const lockPath = (ctx: TapeContext, name: 'gate' | 'drive' | 'exclusive'): string =>
  join(ctx.config.index, `${name}.lock`);

export const isPoolWanted = (ctx: TapeContext): boolean => isLocked(lockPath(ctx, 'gate'));

export function driveInUse(ctx: TapeContext, { index, path }: DriveConfig): InUse {
  const [pool, drive] = [lockPath(ctx, 'drive'), drivePath(ctx, index, 'lock')];
  return new InUse(`the drive ${path}`,
    holderOf([pool, drive, lockPath(ctx, 'gate')].find(isLocked) ?? pool));
}

export class Access {
  private driveLock: Lock | null = null;
  private pool: Lock | null = null;
  private gate: Lock | null = null;
  private exclusive: Lock | null = null;

  /** @param purpose shown to processes that wait */
  constructor(private readonly ctx: TapeContext, readonly drive: DriveConfig,
    private readonly purpose: string) {
    makeDirectory(join(ctx.config.index, 'drives'));
  }

  get isExclusive(): boolean {
    return this.exclusive !== null;
  }

  get hasPool(): boolean {
    return this.pool !== null;
  }

  get isJobWaiting(): boolean {
    return isLocked(this.path('job'));
  }

  /** Waits for the drive and a share of the pool. @returns false after `wait`, or if cancelled */
  async acquire(as: 'job' | 'owner', isCancelled = (): boolean => false): Promise<boolean> {
    const { locks, clock, config } = this.ctx;
    const held: Record<'job' | 'next', Lock | null> = { job: null, next: null };
    const attempt = (): boolean => {
      if (as === 'job') held.job ??= locks.take(this.path('job'));
      if (as === 'job' ? held.job !== null : !this.isJobWaiting) {
        held.next ??= locks.take(this.path('next'));
      }
      return held.next !== null && this.tryAcquire();
    };
    try {
      await pollUntil(clock, config.waitMs, () => attempt() || isCancelled());
      return this.driveLock !== null;
    } finally {
      held.job?.release();
      held.next?.release();
    }
  }

  /** @param onlyUnloads allowed during a `scan`, which may be waiting for the cartridge */
  tryAcquire(onlyUnloads = false): boolean {
    this.driveLock = this.take(this.path('lock'));
    if (this.driveLock === null) return false;
    if (this.tryShare() || (onlyUnloads && isLocked(lockPath(this.ctx, 'exclusive')))) return true;
    this.release();
    return false;
  }

  /** Keeps only the drive. */
  leavePool(): void {
    this.exclusive?.release();
    this.pool?.release();
    this.pool = this.exclusive = null;
  }

  /** Returns to a share of the pool, after `leavePool` or `exclude`. */
  async share(): Promise<void> {
    if (this.isExclusive) this.leavePool();
    await this.waitFor('drive', () => this.tryShare());
    this.gate?.release();
    this.gate = null;
  }

  /** Waits until all other drives have stopped. The device must be closed. */
  async exclude(): Promise<void> {
    this.leavePool();
    await this.waitFor('gate', () => this.tryGate());
    await this.waitFor('drive', () => this.tryWholePool());
    await this.waitFor('exclusive',
      () => (this.exclusive = this.take(lockPath(this.ctx, 'exclusive'))) !== null);
  }

  release(): void {
    this.leavePool();
    this.gate?.release();
    this.driveLock?.release();
    this.gate = this.driveLock = null;
  }

  private tryShare(): boolean {
    if (this.gate !== null || !isPoolWanted(this.ctx)) {
      this.pool ??= this.take(lockPath(this.ctx, 'drive'), 'shared');
    }
    return this.pool !== null;
  }

  private tryGate(): boolean {
    return (this.gate = this.take(lockPath(this.ctx, 'gate'))) !== null;
  }

  private tryWholePool(): boolean {
    return (this.pool = this.take(lockPath(this.ctx, 'drive'))) !== null;
  }

  private take(path: string, mode?: 'shared'): Lock | null {
    const lock = this.ctx.locks.take(path, mode);
    lock?.describe(this.purpose, this.ctx.clock);
    return lock;
  }

  private async waitFor(name: Parameters<typeof lockPath>[1], attempt: () => boolean):
  Promise<void> {
    const { clock, config } = this.ctx;
    if (await pollUntil(clock, config.waitMs, attempt)) return;
    throw new InUse(`pool ${config.pool}`, holderOf(lockPath(this.ctx, name)));
  }

  private path(suffix: string): string {
    return drivePath(this.ctx, this.drive.index, suffix);
  }
}
