/**
 * Fence requests: requests to stop a mount from accessing the devices.
 *
 *   created --agent succeeds--> fenced --reclaimed--> removed
 *      '--agent fails, or 30 s without progress--> error
 *
 * Progress is a report of the agent that it is working on the request, or the fencing of another
 * mount, which is all that a serial agent shows. After an error the server stops, but only when the
 * other requests are decided, so that their results are not lost. Decision 40.
 *
 * A rid has at most one request; a repeated request, for any reason, changes nothing. Neither flag
 * is ever cleared. Requests are not persistent: the next server creates them again from the state
 * on the device.
 *
 * The local agent fences mounts of this host itself. A daemon of ours can no longer write if it has
 * died and left its record behind, or if it has been killed and has exited. A mount without a
 * record may run on another host with the same address. It is fenced once no unknown process has
 * the device open for writing, and it has ignored a probe for longer than a write lease lasts. All
 * other requests are left to the administrator's agent. Source: recovery.md 3.
 */
import type { Clock, TimerHandle } from '../env/clock.js';
import type { LocalMounts } from '../env/os/local_mounts.js';
import { ipv4String } from '../env/net.js';
import { ScoutfsError } from '../observe/errors.js';
import type { Pending } from '../observe/pending.js';
import { hex16 } from '../util/text.js';

/** How long a request may be without progress. */
const FENCE_TIMEOUT_MS = 30_000;
/** While waiting for requests, the `recheck` callback runs once per this many polls. */
const RECHECK_POLLS = 10;
/** How many times the local agent rechecks an unclear state; this lasts as long as that timeout. */
const UNCLEAR_PAUSES = 120;
/** How many times it probes a mount that answers, or through a device that fails. */
const PROBES_MAX = 20;
/** `doctor` takes the address from the log. */
const mountText = ({ rid, ipv4Addr }: { rid: bigint; ipv4Addr: number }): string =>
  `mount ${hex16(rid)} at ${ipv4String(ipv4Addr)}`;

const UNCLEAR = ': it may be served by a process that cannot be seen from here (another ' +
  'container, or a host with the same address?): stop that process, or write 1 to the ' +
  'request\'s fenced file once it is gone';

/** Plus a slot number: the rid of a request to fence whichever mount uses that slot. */
const SLOT_RID_BASE = 0xffffffffffffff00n;

export function slotRid(slotNr: number): bigint {
  return SLOT_RID_BASE + BigInt(slotNr);
}

export type FenceReason = 'client_recovery' | 'client_reconnect' | 'quorum_block_leader';

/** A request as the agent sees it. */
export interface FenceView {
  rid: bigint;
  ipv4Addr: number;
  reason: FenceReason;
  elapsedSecs: number;
  fenced: boolean;
  error: boolean;
}

/** Fences mounts of this host. */
export interface LocalFenceAgent {
  /**
   * Returns `fenced` only if the mount certainly cannot write any more. Calls `unclear` if that
   * cannot be determined yet.
   */
  fence(rid: bigint, ipv4Addr: number, unclear?: () => void): Promise<'fenced' | 'not-local'>;
  /** The mount has been reclaimed, so its record can be removed. */
  reclaimed(rid: bigint): void;
}

interface Request {
  rid: bigint;
  ipv4Addr: number;
  reason: FenceReason;
  createdMs: number;
  /** of its creation, or of the last progress */
  progressMs: number;
  fenced: boolean;
  error: boolean;
  /** the local agent cannot determine the mount's state */
  isUnclear: boolean;
  /** fenced, but not to be reclaimed before the timer fires */
  isDeferred: boolean;
  timer: TimerHandle;
}

export class FenceRequests {
  private readonly requests = new Map<bigint, Request>();

  /** `changed` is called after every change, with the affected rid. */
  constructor(private readonly clock: Clock, private readonly local: LocalFenceAgent | null,
    private readonly changed: (rid: bigint) => void) {}

  /** Requests fencing of a mount; does nothing if a request exists. */
  create(rid: bigint, ipv4Addr: number, reason: FenceReason): void {
    if (this.requests.has(rid)) return;
    const nowMs = this.clock.monotonicMs();
    const request: Request = {
      rid, ipv4Addr, reason, createdMs: nowMs, progressMs: nowMs, fenced: false, error: false,
      isUnclear: false, isDeferred: false, timer: this.startTimer(rid),
    };
    this.requests.set(rid, request);
    this.changed(rid);
    this.local?.fence(rid, ipv4Addr, () => { request.isUnclear = true; }).then((r) => {
      if (r === 'fenced') this.setFenced(rid);
    }, () => undefined);
  }

  setFenced(rid: bigint): void {
    const r = this.requests.get(rid);
    if (r === undefined || r.fenced) return;
    r.fenced = true;
    r.timer.cancel();
    for (const other of this.requests.keys()) this.noteProgress(other);
    this.changed(rid);
  }

  /** Restarts the time limit of an undecided request. */
  noteProgress(rid: bigint): void {
    const r = this.requests.get(rid);
    if (r === undefined || r.fenced || r.error) return;
    r.progressMs = this.clock.monotonicMs();
    r.timer.cancel();
    r.timer = this.startTimer(rid);
  }

  private startTimer(rid: bigint): TimerHandle {
    return this.clock.after(FENCE_TIMEOUT_MS, () => { this.setError(rid); });
  }

  setError(rid: bigint): void {
    const r = this.requests.get(rid);
    if (r === undefined || r.error) return;
    r.error = true;
    this.changed(rid);
  }

  /** Withdraws the request, unless the mount has already been fenced. */
  withdraw(rid: bigint): void {
    if (this.requests.get(rid)?.fenced === false) this.drop(rid);
  }

  /** The fenced mount cannot be reclaimed now. Its request stays, so it is not fenced again. */
  defer(rid: bigint, delayMs: number): void {
    const r = this.requests.get(rid);
    if (r === undefined) return;
    r.isDeferred = true;
    r.timer = this.clock.after(delayMs, () => {
      r.isDeferred = false;
      this.changed(rid);
    });
  }

  /** The mount was reclaimed. */
  remove(rid: bigint): void {
    if (this.drop(rid)) this.local?.reclaimed(rid);
  }

  /** The server stops. */
  removeAll(): void {
    for (const rid of [...this.requests.keys()]) this.drop(rid);
  }

  private drop(rid: bigint): boolean {
    const r = this.requests.get(rid);
    if (r === undefined) return false;
    r.timer.cancel();
    this.requests.delete(rid);
    this.changed(rid);
    return true;
  }

  has(rid: bigint): boolean {
    return this.requests.has(rid);
  }

  /** A rid that is fenced and waits to be reclaimed. */
  nextFenced(): bigint | null {
    for (const r of this.requests.values()) if (r.fenced && !r.error && !r.isDeferred) return r.rid;
    return null;
  }

  /** Whether requests have failed, and no other one is left to wait for or to reclaim. */
  get failed(): boolean {
    const active = [...this.requests.values()].filter((r) => !r.isDeferred);
    return active.length > 0 && active.every((r) => r.error);
  }

  /** Names the mounts whose requests have failed. */
  failedMounts(): string {
    return [...this.requests.values()].filter((r) => r.error).map(mountText).join(', ');
  }

  /** The requests that are not fenced yet. */
  pending(): Pending[] {
    return [...this.requests.values()].filter((r) => !r.fenced).map((r) => ({
      kind: 'fence', sinceMs: r.createdMs,
      text: `rid ${hex16(r.rid)} addr ${ipv4String(r.ipv4Addr)} reason ${r.reason}${
        r.error ? ' error' : ''}${r.isUnclear ? UNCLEAR : ''}`,
    }));
  }

  list(): FenceView[] {
    const nowMs = this.clock.monotonicMs();
    return [...this.requests.values()].map((r) => ({
      rid: r.rid, ipv4Addr: r.ipv4Addr, reason: r.reason, fenced: r.fenced, error: r.error,
      elapsedSecs: Math.floor((nowMs - r.createdMs) / 1000),
    }));
  }

  /**
   * Waits until every request is fenced. `stopped` ends the wait early; `recheck` is called
   * periodically and may withdraw requests.
   * @throws ETIMEDOUT when one has made no progress for `timeoutMs`, EIO when one failed
   */
  async allFenced(timeoutMs: number, stopped: () => boolean,
    recheck?: () => Promise<void>): Promise<void> {
    const pollMs = 20;
    for (let n = 1; ; n++) {
      if (n % RECHECK_POLLS === 0) await recheck?.();
      const waiting = [...this.requests.values()].filter((r) => !r.fenced);
      const failed = [...this.requests.values()].find((r) => r.error);
      if (failed !== undefined) throw this.failure('EIO', failed, 'the fence agent failed for');
      if (waiting.length === 0 || stopped()) return;
      const stalled = waiting.find((r) => this.clock.monotonicMs() - r.progressMs >= timeoutMs);
      if (stalled !== undefined) {
        throw this.failure('ETIMEDOUT', stalled, `not fenced within ${timeoutMs / 1000} s:`);
      }
      await this.clock.sleep(pollMs);
    }
  }

  private failure(errno: 'ETIMEDOUT' | 'EIO', r: Request, what: string): ScoutfsError {
    return new ScoutfsError('FENCE_FAILED', errno, {
      message: `${what} ${mountText(r)}${r.isUnclear ? UNCLEAR : ''}`,
    });
  }
}

/**
 * The local agent.
 * @param staysSilent whether a mount ignores a probe until its write lease has expired
 */
export function localFenceAgent(host: LocalMounts,
  staysSilent: (rid: bigint) => Promise<boolean>): LocalFenceAgent {
  const isGoneElsewhere = async (rid: bigint, unclear?: () => void): Promise<boolean> => {
    for (let n = 0; n < PROBES_MAX; n++) {
      if (await staysSilent(rid).catch(() => false)) return true;
      unclear?.();
      await host.pause();
    }
    return false;
  };
  const isStopped = async (rid: bigint, unclear?: () => void): Promise<boolean> => {
    let state = host.stateOf(rid);
    if (state === 'unclear') unclear?.();
    for (let n = 0; state === 'unclear' && n < UNCLEAR_PAUSES; n++) {
      await host.pause();
      state = host.stateOf(rid);
    }
    if (state !== 'gone') return state === 'running' && host.kill(rid);
    return host.hasRecord?.(rid) !== false || isGoneElsewhere(rid, unclear);
  };
  return {
    async fence(rid, ipv4Addr, unclear) {
      if (!host.isLocal(ipv4Addr)) return 'not-local';
      const inSlot = rid < SLOT_RID_BASE ? [] : host.inSlot?.(Number(rid - SLOT_RID_BASE)) ?? null;
      if (inSlot === null) return 'not-local';
      // The rid of a slot has no record, so its state covers the writers that have none.
      for (const one of [...inSlot, rid]) if (!await isStopped(one, unclear)) return 'not-local';
      return 'fenced';
    },
    reclaimed(rid) { host.forget(rid); },
  };
}
