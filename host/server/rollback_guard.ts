/**
 * Keeps the rollback marks (disk/rollback_marks.ts) current, and acts on a rollback of one device.
 *
 * Such a volume is in the state of a dump that was loaded beside its old data device, so it gets
 * the same counters (core/load_gap.ts). The archive then checks its blocks before it copies any.
 * Ordinary mounts refuse it (super/rollback_refusal.ts), so this server is that of a recovery.
 *
 * Invariants
 *   - the data mark has a stable seq, and is durable before the metadata mark gets that seq
 *   - marks are overwritten only after they were read, and the advanced counters are stable
 *   - a rollback is recorded as pending before the counters advance, and no server clears that
 *   - no commit waits for a mark, and the data device delays a start or stop only for a moment
 *
 * Spec: super.md 3.1.
 */
import { counterAfterLoad, nextInoAfterLoss } from '../core/load_gap.js';
import type { DeviceRole } from '../disk/rollback_marks.js';
import { findRollback, recordRollback, rollbackText, writeRollbackMark }
  from '../disk/rollback_marks.js';
import type { TimerHandle } from '../env/clock.js';
import type { Device } from '../env/device.js';
import { asScoutfsError, errnoError } from '../observe/errors.js';
import { withTimeout } from '../util/async.js';
import type { ServerContext } from './context.js';

/** Each data mark costs a flush of the data device. */
const PAUSE_MS = 5000;
/** A data device that hangs must not leave the cluster without a server. Disks may spin up. */
const START_MAX_MS = 20_000;
const STOP_MAX_MS = 2000;
const RETRY_MS = 60_000;

export class RollbackGuard {
  private state: 'new' | 'running' | 'stopping' | 'stopped' = 'new';
  /** Of the last marks. That of the data device is durable. */
  private markedSeq = 0;
  private pending: DeviceRole | null = null;
  private isPausing = false;
  /** All writes run one after the other. It never rejects. */
  private writes = Promise.resolve();
  private readonly timers = new Set<TimerHandle>();
  private dataDevice: Device | null = null;
  private hasWarned = false;

  /** @param openData opens the data device for writing; without it no mark advances */
  constructor(private readonly s: ServerContext,
    private readonly openData: (() => Promise<Device>) | undefined) {}

  /**
   * Call it before any client is served.
   * @param isLate clients have old inode numbers by now, so a rollback is left to the next server
   * @throws if the commit fails
   */
  async start(isLate = false): Promise<void> {
    const { clock, commits, metaDevice, dataDevice } = this.s;
    const reading = findRollback(metaDevice, dataDevice, commits.stable)
      .then((rollback) => ({ rollback }), asScoutfsError);
    const found = await withTimeout(clock, START_MAX_MS, reading) ??
      errnoError('EIO', `${dataDevice.path} does not respond`);
    if (found instanceof Error) {
      this.warn('read', found);
      // A read that hangs holds a thread, so the next one waits for it.
      void reading.then(() => {
        this.later(RETRY_MS, () => { void this.start(true); });
      });
      return;
    }

    const { rollback } = found;
    this.pending = rollback?.older ?? null;
    if (rollback?.isNew === true) {
      this.s.log.warn(`server: ${rollbackText(rollback.older, metaDevice, dataDevice)}`);
      if (isLate) return;
      await this.treatAsLoad(rollback.older);
    }
    if (this.state === 'new' && this.openData !== undefined) this.state = 'running';
  }

  /** A super block has become stable. */
  committed(): void {
    if (this.state !== 'running' || this.isPausing || !this.isDue) return;

    this.isPausing = true;
    void this.write(() => this.markBoth()).then(() => {
      this.later(PAUSE_MS, () => {
        this.isPausing = false;
        this.committed();
      });
    });
  }

  /** @param isClean the server may still write, so the marks get its last commit */
  async stop(isClean: boolean): Promise<void> {
    this.state = isClean && this.state === 'running' ? 'stopping' : 'stopped';
    for (const timer of this.timers) timer.cancel();

    const last = this.write(async () => {
      if (this.isDue) await this.markBoth();
    });
    const closed = last.then(() => this.dataDevice?.close()).catch(() => undefined);
    await withTimeout(this.s.clock, STOP_MAX_MS, closed);
    this.state = 'stopped';
  }

  private async treatAsLoad(role: DeviceRole): Promise<void> {
    const { clock, commits, metaDevice } = this.s;

    // A higher seq would hide from the sync log's guard that this device is outdated.
    const isReadOnly = this.openData === undefined;
    if (isReadOnly && role === 'metadata' && commits.stable.syncLog === true) return;

    await recordRollback(metaDevice, commits.stable, role);
    await commits.transact(() => {
      commits.raiseSeq(counterAfterLoad(commits.seq, clock.now()));
      commits.sup.nextIno = nextInoAfterLoss(commits.sup.nextIno, clock.now(), null);
      return Promise.resolve();
    });
    await this.write(() => this.markMetadata(0));
  }

  private get isDue(): boolean {
    return this.s.commits.stable.seq > this.markedSeq;
  }

  private later(delayMs: number, run: () => void): void {
    if (this.state !== 'running' && this.state !== 'new') return;

    const timer = this.s.clock.after(delayMs, () => {
      this.timers.delete(timer);
      run();
    });
    this.timers.add(timer);
  }

  private write(work: () => Promise<void>): Promise<void> {
    this.writes = this.writes.then(() => (this.state === 'stopped' ? undefined : work()))
      .catch((e: unknown) => { if (this.state === 'running') this.warn('write', e); });
    return this.writes;
  }

  private async markBoth(): Promise<void> {
    const sb = this.s.commits.stable;
    const data = this.dataDevice ??= await this.openData?.() ?? null;
    if (data === null || this.state === 'stopped') return;

    await writeRollbackMark(data, 'data', sb, { seq: sb.seq, pending: null });
    await data.flush();
    await this.markMetadata(sb.seq);
    this.markedSeq = sb.seq;
  }

  /** If this write is lost, the earlier mark still holds. */
  private async markMetadata(seq: number): Promise<void> {
    const { commits, metaDevice } = this.s;
    if (this.state === 'stopped') return;

    await writeRollbackMark(metaDevice, 'metadata', commits.stable, { seq, pending: this.pending });
  }

  private warn(verb: string, e: unknown): void {
    if (!this.hasWarned) {
      this.s.log.warn(`server: cannot ${verb} the rollback marks: ${asScoutfsError(e).message}`);
    }
    this.hasWarned = true;
  }
}
