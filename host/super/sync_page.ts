/**
 * Makes sync(2) and syncfs(2) wait for a commit on a mount that receives no SYNCFS.
 *
 * sync(2) ends by writing back all block devices, and syncfs(2) the device of its file system. So
 * one page of a loop device is kept dirty, and the daemon serves its backing file:
 *
 *   writeback ──> WRITE of the control file ──> dirty the page again ──> commit ──> reply
 *
 * Invariants
 *   - while armed, either the page is dirty, or it is under a write whose commit has not begun.
 *     Every call therefore waits for a commit that begins after it.
 *   - the page is dirtied only while it is clean. A caller can lock a dirty page while it waits for
 *     the previous write, and the reply to that write would wait for the lock.
 *   - a helper that exits is replaced
 *
 * Decision: docs/decisions/0028-sync-and-umount-commit.md.
 */
import type { Clock } from '../env/clock.js';
import type { SyncHelper } from '../env/fuse/sync_helper.js';
import { SYNC_DEVICE_BYTES } from '../env/fuse/sync_helper.js';
import type { ControlFile } from '../observe/control.js';
import { asScoutfsError } from '../observe/errors.js';
import type { Log } from '../observe/log.js';
import { withTimeout } from '../util/async.js';

export const SYNC_PAGE_FILE = 'debug/sync_page';
/** The least time between two starts of the helper. */
const RETRY_MS = 1000;
/** Each start forks the daemon, and some hosts never get a loop device. */
const RETRY_MAX_MS = 30_000;
/** The helper's exit can wait for a write that only the next program of a restart will serve. */
const EXIT_WAIT_MS = 250;

export interface SyncPageDeps {
  clock: Clock;
  log: Log;
  /** @param device the loop device of the volume; null to attach one to `SYNC_PAGE_FILE` */
  startHelper(device: string | null): Promise<SyncHelper>;
  commit(): Promise<void>;
}

export class SyncPage implements ControlFile {
  readonly sizeBytes = SYNC_DEVICE_BYTES;
  /** Why the page is not kept dirty; null unless the helper has failed. */
  failure: string | null = null;
  private helper: SyncHelper | null = null;
  private isArmed = false;
  private isStopped = false;
  private retryMs = RETRY_MS;

  constructor(private readonly deps: SyncPageDeps) {}

  get device(): string | undefined {
    return this.helper?.device;
  }

  read(): string {
    return ' '.repeat(SYNC_DEVICE_BYTES);
  }

  async write(): Promise<void> {
    if (this.isStopped) return;
    if (this.isArmed) await this.helper?.dirty();
    await this.deps.commit();
  }

  /** @returns a new loop device to mount. @throws an error that names what the host lacks */
  async attach(): Promise<string> {
    this.helper = await this.deps.startHelper(null);
    return this.helper.device;
  }

  /**
   * Call it after the mount, which discards the device's pages.
   * Resolves when the page is dirty, or the first attempt has failed.
   * @param device as for `startHelper`
   */
  async arm(device: string | null): Promise<void> {
    const { clock, log } = this.deps;
    try {
      const helper = this.helper ??= await this.deps.startHelper(device);
      const startedMs = clock.monotonicMs();
      if (this.isStopped) helper.kill();

      // A previous helper has left the page dirty.
      await helper.flush();
      this.isArmed = true;
      await helper.dirty();
      if (this.failure !== null) log.info('sync(2) commits this mount again');
      this.failure = null;
      this.retryMs = RETRY_MS;
      void helper.exited.then(() => { this.replace(device, startedMs); });
    } catch (e) {
      if (this.isStopped) return;
      const { message } = asScoutfsError(e);
      if (this.failure !== message) {
        log.warn(`sync(2) does not commit this mount, only fsync(2) does; retrying: ${message}`);
      }
      this.failure = message;
      this.armAfter(this.retryMs, device);
      this.retryMs = Math.min(2 * this.retryMs, RETRY_MAX_MS);
    }
  }

  /** Later writes succeed without a commit. */
  async stop(): Promise<void> {
    const { helper } = this;
    this.isStopped = true;
    if (helper === null) return;

    helper.kill();
    await withTimeout(this.deps.clock, EXIT_WAIT_MS, helper.exited);
  }

  private replace(device: string | null, startedMs: number): void {
    const { clock, log } = this.deps;
    this.helper = null;
    this.isArmed = false;
    if (this.isStopped) return;

    this.failure = 'the process scoutfs-sync has exited';
    log.warn(`${this.failure}: sync(2) can miss a commit until it has started again`);
    this.armAfter(Math.max(0, startedMs + RETRY_MS - clock.monotonicMs()), device);
  }

  private armAfter(delayMs: number, device: string | null): void {
    this.deps.clock.after(delayMs, () => { if (!this.isStopped) void this.arm(device); });
  }
}
