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
 *   - a block that became unreadable while the lease was expired is awaited for DOUBT_MS
 *   - an ended lease never becomes valid
 *
 * Design: decisions/0048-writes-need-a-lease.md.
 */
import { QUORUM_EVENT_BEGIN, QUORUM_EVENT_FENCE } from '../../core/format.js';
import { readOfflineSuper } from '../../disk/super.js';
import type { TimerHandle } from '../../env/clock.js';
import type { DeviceLease } from '../../env/device/leased_device.js';
import { Stopwatch } from '../../env/stopwatch.js';
import { ScoutfsError, asScoutfsError, errnoError } from '../../observe/errors.js';
import type { Pending } from '../../observe/pending.js';
import { hex16 } from '../../util/text.js';
import type { Slot, SlotBlock } from './quorum_block.js';
import { presentSlots, quorumEvent, servedTerm } from './quorum_block.js';
import type { PolledVolume } from './slot_poller.js';
import { REFORMATTED, SlotPoller } from './slot_poller.js';

/** Hosts of all releases must agree on these two. */
export const LEASE_MS = 4000;
/** The margin is for clock drift, and for the writes that began just before a lease expired. */
export const TAKEOVER_WAIT_MS = LEASE_MS + 1000;
/**
 * An unreadable block may hide a successor. After this time, that one has reclaimed our mount, and
 * our mount has noticed (super/mount_lease.ts).
 */
export const DOUBT_MS = TAKEOVER_WAIT_MS + 3000;
const DOUBT_POLL_MS = 250;

/** What the quorum blocks say about leaders. */
export interface LeaderTerms {
  /** The latest term whose server has fenced its predecessors. */
  established: number;
  /** The same, or a later term whose server is still starting. */
  latest: number;
}

export interface WriteLeaseDeps extends PolledVolume {
  rid: bigint;
  pollMs: number;
  /** See `duringFlush`: a flush needs no check of its own if the last one is younger. */
  flushTrustMs: number;
  /** Replaces the reading in `duringFlush`. It may call `lose`. */
  checkFlush?: (() => Promise<void> | null) | undefined;
  /** The term of the holder's server. */
  term(): number;
  /** A further check, as part of each reading. It may call `lose`, or fail the reading. */
  check?(isExpired: boolean): Promise<void>;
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
  /** Started with the last check of a flush. */
  private flushAge: Stopwatch | null = null;
  /** A reading has failed, so `age` alone is not trusted. */
  private isRevoked = false;
  private terms: LeaderTerms = { established: 0, latest: 0 };
  private readonly servedTerms = new Map<number, number>();
  /** The slots whose blocks the last successful reading had. */
  private readable: number[];
  /** How long readings have lacked one of those while the lease was expired. */
  private doubtMs = 0;
  private reading: Promise<void> | null = null;
  private readError: ScoutfsError | null = null;
  private endedBy: ScoutfsError | null = null;
  private mayWaitForLeader = true;
  private timer: TimerHandle | null = null;
  private readonly waiters: (() => void)[] = [];

  constructor(private readonly d: WriteLeaseDeps) {
    this.poller = new SlotPoller(d);
    this.readable = d.slotNr === null ? [] : [d.slotNr];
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
    return this.endedBy !== null || this.isSuperseded ? 0 : this.unexpiredMs;
  }

  /** Whether only joining a later leader can make the lease valid again. */
  get isOutdated(): boolean {
    return this.terms.established > this.d.term();
  }

  /** The promise rejects if the lease has ended, or if the metadata device fails. */
  renewal(): Promise<void> | null {
    if (this.remainingMs > 0) return null;
    if (this.endedBy !== null) return Promise.reject(this.endedBy);
    if (!this.isSuperseded) return this.renew();
    if (this.mayWaitForLeader) return this.nextChange();
    return Promise.reject(errnoError('ESTALE', `term ${this.terms.latest} has another leader`));
  }

  private patientRenewal(): Promise<void> | null {
    if (this.remainingMs > 0) return null;
    if (this.endedBy !== null) return Promise.reject(this.endedBy);
    if (this.readError !== null) return this.nextChange();
    return this.renewal()?.catch(() => undefined) ?? null;
  }

  /**
   * A hypervisor can stop a guest's clocks along with the guest, so that its lease seems valid. A
   * reading keeps it from completing a commit or an fsync. Fencing does not, because fence agents
   * report a saved guest as off.
   */
  duringFlush(): Promise<void> | null {
    const { checkFlush, clock, flushTrustMs } = this.d;
    if (this.flushAge !== null && this.flushAge.elapsedMs < flushTrustMs) return null;
    this.flushAge = new Stopwatch(clock);
    if (checkFlush !== undefined) return checkFlush();

    // A bad sector can be slow to fail, so only the periodic readings wait for it.
    const slots = this.d.slots.filter((s) => this.readable.includes(s.nr));
    if (slots.length > 0 && slots.length < this.d.slots.length) {
      return this.lookForSuccessor(slots).catch(() => { this.isRevoked = true; });
    }

    const renew = (): Promise<void> => this.renew().catch(() => { this.isRevoked = true; });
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
    const cause = this.readError?.message ?? `${this.d.metaDevice.path} is slow or has a bad block`;
    return [{
      kind: 'device', sinceMs: this.d.clock.monotonicMs() - expiredMs,
      text: `read of the quorum blocks, which renews the write lease: ${cause}`,
    }];
  }

  private get unexpiredMs(): number {
    return this.age === null || this.isRevoked ? 0 : LEASE_MS - this.age.elapsedMs;
  }

  private get isSuperseded(): boolean {
    return this.terms.latest > this.d.term();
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
    const { d } = this;
    const age = new Stopwatch(d.clock);
    const isExpired = this.unexpiredMs <= 0;
    const [polled, ...checks] = await Promise.allSettled(
      [this.poller.read(), d.check?.(isExpired), isExpired ? this.checkConfig() : null]);
    if (polled.status === 'rejected') throw this.failed(polled.reason);

    const blocks = polled.value;
    this.checkSlot(blocks);
    this.noteTerms(blocks);
    for (const check of checks) if (check.status === 'rejected') throw this.failed(check.reason);

    const readable = blocks.map((b) => b.slot);
    const hasVanished = this.readable.some((slot) => !readable.includes(slot));
    if (hasVanished && this.unexpiredMs <= 0 && this.doubtMs < DOUBT_MS) {
      await d.clock.sleep(DOUBT_POLL_MS);
      // A pause must not use up the wait.
      this.doubtMs += Math.min(age.elapsedMs, LEASE_MS / 2);
      return;
    }

    this.age = age;
    this.readable = readable;
    this.doubtMs = 0;
    this.isRevoked = false;
    this.readError = null;
  }

  /** Reads only some of the slots, and therefore does not renew the lease. */
  private async lookForSuccessor(slots: readonly Slot[]): Promise<void> {
    const blocks = await new SlotPoller({ ...this.d, slots }).read();
    this.checkSlot(blocks);
    this.noteTerms(blocks);
  }

  /** After `change-quorum-config --crashed`, a successor can use a slot that is not polled. */
  private async checkConfig(): Promise<void> {
    const { metaDevice, slots } = this.d;
    if (this.age === null) return;

    const { sb } = await readOfflineSuper(metaDevice);
    if (JSON.stringify(presentSlots(sb.qconf)) === JSON.stringify(slots)) return;
    this.lose(errnoError('EIO', `${metaDevice.path}: another host has changed the quorum slots`));
  }

  private failed(e: unknown): ScoutfsError {
    const error = asScoutfsError(e);
    this.readError = error;
    if (error.code === REFORMATTED) this.lose(error);
    return error;
  }

  private noteTerms(blocks: readonly SlotBlock[]): void {
    const fenceTerms = blocks.map(({ block }) => quorumEvent(block, QUORUM_EVENT_FENCE).term);
    const established = Math.max(this.terms.established, ...fenceTerms);
    // An election ends with a STOP in its block, and not because that block is unreadable.
    for (const { slot, block } of blocks) this.servedTerms.set(slot, servedTerm(block));

    this.terms = { established, latest: Math.max(established, ...this.servedTerms.values()) };
    if (this.endedBy === null) this.d.read(this.terms);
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
