/**
 * The write lease: the right of a mount, or of its server, to write to the devices.
 *
 * A silent mount may only be paused. So whatever takes its place first records that in a quorum
 * block, as a BEGIN in its slot or as the election of a later term, and then waits for
 * TAKEOVER_WAIT_MS. A holder renews its lease by reading those blocks, and writes nothing for that.
 *
 *   valid       a reading that began within LEASE_MS shows neither
 *   expired     there is no such reading: writes wait for the next one
 *   superseded  a later term has a leader: writes wait until the holder has joined it, or it fails
 *   ended       the slot or the volume belongs to another mount, or the holder stops: writes fail
 *
 * Invariants
 *   - a lease counts from the start of its reading, so a pause during the reading cannot extend it
 *   - an ended lease never becomes valid
 *
 * Design: decisions/0048-writes-need-a-lease.md.
 */
import { QUORUM_EVENT_BEGIN, QUORUM_EVENT_FENCE } from '../../core/format.js';
import type { TimerHandle } from '../../env/clock.js';
import type { DeviceLease } from '../../env/device/leased_device.js';
import { Stopwatch } from '../../env/stopwatch.js';
import { ScoutfsError, asScoutfsError, errnoError } from '../../observe/errors.js';
import type { Pending } from '../../observe/pending.js';
import { hex16 } from '../../util/text.js';
import type { SlotBlock } from './quorum_block.js';
import { quorumEvent, servedTerm } from './quorum_block.js';
import type { PolledVolume } from './slot_poller.js';
import { REFORMATTED, SlotPoller } from './slot_poller.js';

/** Hosts of all releases must agree on these two. */
export const LEASE_MS = 4000;
/** The margin is for clock drift, and for the writes that began just before a lease expired. */
export const TAKEOVER_WAIT_MS = LEASE_MS + 1000;

/** What the quorum blocks say about leaders. */
export interface LeaderTerms {
  /** The latest term whose server has fenced its predecessors. */
  established: number;
  /** The same, or a later term whose server is still starting. */
  latest: number;
}

export interface WriteLeaseDeps extends PolledVolume {
  rid: bigint;
  /** The slot in which the holder has recorded its BEGIN; null for a mount without a slot. */
  slotNr: number | null;
  pollMs: number;
  /** The term of the holder's server. */
  term(): number;
  /** Runs before each reading. It may call `lose`. */
  beforeReading?(): Promise<void>;
  /** Called after each reading. It may call `lose`. */
  read(terms: LeaderTerms): void;
  /** The holder has been replaced, and must stop. Called once at most. */
  lost(error: ScoutfsError): void;
}

export class WriteLease implements DeviceLease {
  /** The same lease, with a renewal that waits for a failed metadata device to return. */
  readonly patient: DeviceLease = { renewal: () => this.patientRenewal() };
  private readonly poller: SlotPoller;
  /** Started with the last successful reading. */
  private age: Stopwatch | null = null;
  private latestTerm = 0;
  private reading: Promise<void> | null = null;
  private readError: ScoutfsError | null = null;
  private endedBy: ScoutfsError | null = null;
  private mayWaitForLeader = true;
  private timer: TimerHandle | null = null;
  private readonly waiters: (() => void)[] = [];

  constructor(private readonly d: WriteLeaseDeps) {
    this.poller = new SlotPoller(d);
  }

  /** Renews the lease now and periodically, so that writes rarely wait for it. */
  start(): void {
    if (this.endedBy !== null) return;
    void this.renew().catch(() => undefined).then(() => {
      if (this.endedBy !== null) return;
      this.timer = this.d.clock.after(this.d.pollMs, () => { this.start(); });
    });
  }

  /** How much longer the holder may write; not positive unless the lease is valid. */
  get remainingMs(): number {
    if (this.age === null || this.endedBy !== null || this.isSuperseded) return 0;
    return LEASE_MS - this.age.elapsedMs;
  }

  /** The promise rejects if the lease has ended, or if the metadata device fails. */
  renewal(): Promise<void> | null {
    if (this.remainingMs > 0) return null;
    if (this.endedBy !== null) return Promise.reject(this.endedBy);
    if (!this.isSuperseded) return this.renew();
    if (this.mayWaitForLeader) return this.nextChange();
    return Promise.reject(errnoError('ESTALE', `term ${this.latestTerm} has another leader`));
  }

  private patientRenewal(): Promise<void> | null {
    if (this.remainingMs > 0) return null;
    if (this.endedBy !== null) return Promise.reject(this.endedBy);
    if (this.readError !== null) return this.nextChange();
    return this.renewal()?.catch(() => undefined) ?? null;
  }

  /**
   * A hypervisor can stop a guest's clocks along with the guest, so that its lease seems valid. A
   * reading keeps it from completing a commit or an fsync. Volumes with more slots have fencing.
   */
  duringFlush(): Promise<void> | null {
    if (this.d.slots.length > 1) return null;
    const renew = (): Promise<void> => this.renew().catch(() => undefined);
    // A reading in progress may predate the pause.
    return this.reading?.then(renew, renew) ?? renew();
  }

  /** Makes waiting writes check the lease again, for example because `term` has changed. */
  wake(): void {
    for (const resume of this.waiters.splice(0)) resume();
  }

  /** For a holder that is shutting down: its writes fail instead of waiting for a later leader. */
  stopWaitingForLeader(): void {
    this.mayWaitForLeader = false;
    this.wake();
  }

  /** Ends the lease because the holder has been replaced. */
  lose(error: ScoutfsError): void {
    if (this.endedBy !== null) return;
    this.end(error);
    this.d.lost(error);
  }

  end(error = errnoError('ENOLINK', 'the write lease has ended')): void {
    this.endedBy ??= error;
    this.timer?.cancel();
    this.wake();
  }

  /** The wait for the device. The client reports the wait for a later leader. */
  pending(): Pending[] {
    const expiredMs = (this.age?.elapsedMs ?? 0) - LEASE_MS;
    if (expiredMs < 0 || this.endedBy !== null) return [];
    const cause = this.readError?.message ?? `${this.d.metaDevice.path} is too slow`;
    return [{
      kind: 'device', sinceMs: this.d.clock.monotonicMs() - expiredMs,
      text: `read of the quorum blocks, which renews the write lease: ${cause}`,
    }];
  }

  private get isSuperseded(): boolean {
    return this.latestTerm > this.d.term();
  }

  private nextChange(): Promise<void> {
    return new Promise((resolve) => { this.waiters.push(resolve); });
  }

  private renew(): Promise<void> {
    this.reading ??= this.read().finally(() => {
      this.reading = null;
      this.wake();
    });
    return this.reading;
  }

  private async read(): Promise<void> {
    await this.d.beforeReading?.();

    const age = new Stopwatch(this.d.clock);
    let blocks: SlotBlock[];
    try {
      blocks = await this.poller.read();
    } catch (e) {
      this.readError = asScoutfsError(e);
      if (this.readError.code === REFORMATTED) this.lose(this.readError);
      throw e;
    }

    this.checkSlot(blocks);
    const terms = leaderTerms(blocks);
    this.readError = null;
    this.age = age;
    this.latestTerm = terms.latest;
    if (this.endedBy === null) this.d.read(terms);
  }

  private checkSlot(blocks: readonly SlotBlock[]): void {
    const { metaDevice, slotNr, rid } = this.d;
    const own = blocks.find((b) => b.slot === slotNr);
    if (own === undefined) return;

    const holder = quorumEvent(own.block, QUORUM_EVENT_BEGIN).rid;
    if (holder === rid) return;
    this.lose(new ScoutfsError('SLOT_IN_USE', 'EBUSY', {
      message: `${metaDevice.path}: quorum slot ${own.slot} is in use by another host, which has ` +
        `taken it over (mount ${hex16(holder)})`,
    }));
  }
}

function leaderTerms(blocks: readonly SlotBlock[]): LeaderTerms {
  const fenceTerms = blocks.map(({ block }) => quorumEvent(block, QUORUM_EVENT_FENCE).term);
  const established = Math.max(0, ...fenceTerms);
  const latest = Math.max(established, ...blocks.map(({ block }) => servedTerm(block)));
  return { established, latest };
}
