/**
 * Keeps the rollback marks (disk/rollback_marks.ts) current, and acts on a rollback of one device.
 *
 * Such a volume is in the state of a dump that was loaded beside its old data device, so it gets
 * the same counters (core/load_gap.ts). The archive then checks its blocks before it copies any.
 *
 * Invariants
 *   - the data mark has a stable seq, and is durable before the metadata mark gets that seq
 *   - the evidence of a rollback is erased only after the advanced counters are stable
 *   - no commit waits for a mark, and an I/O error of a mark does not stop the server
 *
 * Spec: super.md 3.1.
 */
import { counterAfterLoad } from '../core/load_gap.js';
import { rollbackText, rolledBackDevice, writeRollbackMark } from '../disk/rollback_marks.js';
import type { TimerHandle } from '../env/clock.js';
import type { Device } from '../env/device.js';
import { asScoutfsError } from '../observe/errors.js';
import { withTimeout } from '../util/async.js';
import type { ServerContext } from './context.js';

/** Each pair of marks costs a flush of the data device. */
const PAUSE_MS = 5000;
/** A data device that hangs must not delay the next leader. */
const STOP_MAX_MS = 2000;

export class RollbackGuard {
  private state: 'new' | 'running' | 'stopping' | 'stopped' = 'new';
  private markedSeq = 0;
  private marking: Promise<void> | null = null;
  private pause: TimerHandle | null = null;
  private dataDevice: Device | null = null;
  private hasWarned = false;

  /** @param openData opens the data device for writing; without it no mark advances */
  constructor(private readonly s: ServerContext,
    private readonly openData: (() => Promise<Device>) | undefined) {}

  /** Call it before any client is served. @throws if the commit fails */
  async start(): Promise<void> {
    const { clock, commits, metaDevice, dataDevice, log } = this.s;
    const role = await rolledBackDevice(metaDevice, dataDevice, commits.stable)
      .catch((e: unknown) => this.warn('read', e));

    if (role !== null) {
      log.warn(`server: ${rollbackText(role, metaDevice, dataDevice)}`);
      await commits.transact(() => {
        commits.raiseSeq(counterAfterLoad(commits.seq, clock.now()));
        commits.sup.nextIno = counterAfterLoad(commits.sup.nextIno, clock.now());
        return Promise.resolve();
      });
      await writeRollbackMark(metaDevice, 'metadata', commits.stable, 0)
        .catch((e: unknown) => this.warn('write', e));
    }

    if (this.state === 'new') this.state = 'running';
  }

  /** A super block has become stable. */
  committed(): void {
    if (this.state !== 'running' || this.marking !== null || this.pause !== null) return;
    if (!this.isDue) return;

    this.marking = this.mark().then(() => {
      this.marking = null;
      if (this.state !== 'running') return;

      this.pause = this.s.clock.after(PAUSE_MS, () => {
        this.pause = null;
        this.committed();
      });
    });
  }

  /** @param isClean the server may still write, so the marks get its last commit */
  async stop(isClean: boolean): Promise<void> {
    this.state = isClean && this.state === 'running' ? 'stopping' : 'stopped';
    this.pause?.cancel();

    await withTimeout(this.s.clock, STOP_MAX_MS, this.finish());
    this.state = 'stopped';
  }

  private get isDue(): boolean {
    return this.openData !== undefined && this.s.commits.stable.seq > this.markedSeq;
  }

  private isStopped(): boolean { return this.state === 'stopped'; }

  private async finish(): Promise<void> {
    await this.marking;
    if (!this.isStopped() && this.isDue) await this.mark();
    await this.dataDevice?.close().catch(() => undefined);
  }

  private async mark(): Promise<void> {
    const { commits: { stable: sb }, metaDevice } = this.s;
    try {
      const data = this.dataDevice ??= await this.openData?.() ?? null;
      if (data === null || this.isStopped()) return;
      await writeRollbackMark(data, 'data', sb, sb.seq);
      await data.flush();

      // If this write is lost, the earlier mark still holds.
      if (!this.isStopped()) await writeRollbackMark(metaDevice, 'metadata', sb, sb.seq);
      this.markedSeq = sb.seq;
    } catch (e) {
      if (this.state === 'running') this.warn('write', e);
    }
  }

  private warn(verb: string, e: unknown): null {
    if (!this.hasWarned) {
      this.s.log.warn(`server: cannot ${verb} the rollback marks: ${asScoutfsError(e).message}`);
    }
    this.hasWarned = true;
    return null;
  }
}
