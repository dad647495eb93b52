/**
 * Keeps two mounts from fetching the same data. A process claims an expensive read with the xattr
 * `arc.fetch.CONTAINER[.OFFSET]` on the file `agents`. The others wait, and then fetch only what is
 * still offline.
 *
 * Invariants
 *   - claims are advisory: after any error, race or wrong clock, data is at worst fetched twice
 *   - a claim is taken in a transfer slot and awaited outside one, so it never waits for another
 *   - only a transfer that advances renews its claim, so a dead or stuck process loses it
 */
import { LeaseObserver } from '../../observe/archive/lease_observer.js';
import { decodeJson } from '../../observe/archive/stored.js';
import type { HeldLease } from '../state/lease.js';
import { hold, readLeases } from '../state/lease.js';
import { ON_AGENTS } from '../state/xattrs.js';
import { unlessFatal } from '../stop.js';
import type { Caller } from '../store/caller.js';
import type { Context } from '../store/context.js';
import type { Claims } from '../store/fetch.js';
import type { Transfer, Transfers, Wanted } from '../store/transfers.js';
import { HOUR_MS } from '../tuning.js';

const FETCH = ON_AGENTS.fetch.xattr;
/** In units of `tuning.heartbeatMs`, which is also the interval of renewals. */
const VALID_BEATS = 3;
/** In units of `tuning.smallBytes`. A claim moves a cluster lock, which costs about as much. */
const CLAIMED_SMALLS_MIN = 8;
/** On a target that is slower than this, reads of any size are claimed. */
const SLOW_MS = 500;

/** The transfers of this process that share a claim. */
interface Holding {
  transfers: Set<Transfer>;
  /** null if another process has the claim. */
  lease: Promise<HeldLease | null>;
  isEnding: boolean;
  /** The xattr has been removed. It never rejects. */
  ended: Promise<void>;
}

/** Stands for a claim that could not be written: staging must work on a full metadata device. */
const UNWRITTEN: HeldLease =
  { ended: Promise.resolve(), [Symbol.asyncDispose]: () => Promise.resolve() };

/** A tape reads the whole container for any range of it. */
function nameOf({ items, target }: Transfer): string {
  const { container, at } = (items[0] as Wanted).segment;
  return `${FETCH}${container}${target.spec.sequential ? '' : `.${at}`}`;
}

export class FetchClaims implements Claims {
  private readonly holdings = new Map<string, Holding>();
  private sweptMs = -Infinity;
  private id = '';

  constructor(private readonly ctx: Context, private readonly caller: Caller,
    private readonly transfers: Transfers) {}

  async isNeeded({ bytes, target }: Transfer): Promise<boolean> {
    const isExpensive = target.spec.kind === 'command' ||
      bytes >= CLAIMED_SMALLS_MIN * this.ctx.tuning.smallBytes ||
      (this.transfers.latestMs.get(target) ?? 0) >= SLOW_MS;
    return isExpensive && (await this.caller.agents().catch(unlessFatal([]))).length > 0;
  }

  async take(transfer: Transfer): Promise<AsyncDisposable | null> {
    const name = nameOf(transfer);
    while (this.holdings.get(name)?.isEnding === true) await this.holdings.get(name)?.ended;

    const holding = this.holdings.get(name) ?? this.startHolding(name);
    holding.transfers.add(transfer);
    const lease = await holding.lease;
    if (lease === null) return null;

    return { async [Symbol.asyncDispose]() {
      holding.transfers.delete(transfer);
      if (holding.transfers.size > 0) return;
      holding.isEnding = true;
      await lease[Symbol.asyncDispose]();
      await holding.ended;
    } };
  }

  async wait(transfer: Transfer, isWanted: () => boolean): Promise<boolean> {
    const { clock, state: { agentsFile }, stop, tuning } = this.ctx;
    const name = nameOf(transfer);
    const observer = new LeaseObserver(clock);
    try {
      while (isWanted()) {
        await clock.sleep(tuning.pollMs / 2);
        stop.check();
        const value = await agentsFile.getXattr(name);
        if (value === null || this.holdings.has(name)) break;
        if (!this.isExpired(value, observer.unchangedMs(name, value))) continue;
        await agentsFile.removeXattr(name);
        break;
      }
      return true;
    } catch (e) {
      return unlessFatal(false)(e);
    }
  }

  /** @param unchangedMs by this host's clock, in case the holder's is ahead */
  private isExpired(value: Buffer, unchangedMs = 0): boolean {
    const { ctx } = this;
    try {
      const ageMs = Math.max(unchangedMs, ctx.now() - Number(decodeJson(value, FETCH)['at']));
      return Number.isNaN(ageMs) || ageMs >= VALID_BEATS * ctx.tuning.heartbeatMs;
    } catch {
      return true;
    }
  }

  private startHolding(name: string): Holding {
    const transfers = new Set<Transfer>();
    const lease = this.claim(name, transfers).catch(unlessFatal(UNWRITTEN));
    const ended = lease.then((held) => held?.ended, () => undefined)
      .then(() => { this.holdings.delete(name); });

    const holding = { transfers, lease, isEnding: false, ended };
    this.holdings.set(name, holding);
    return holding;
  }

  private async claim(name: string, transfers: ReadonlySet<Transfer>): Promise<HeldLease | null> {
    const { ctx } = this;
    await this.sweep();
    this.id ||= Buffer.from(ctx.random.bytes(8)).toString('hex');

    let lastBytes = 0;
    const shouldRenew = (): boolean => {
      const bytes = [...transfers].reduce((sum, { doneBytes }) => sum + doneBytes, 0);
      const hasAdvanced = bytes !== lastBytes;
      lastBytes = bytes;
      return hasAdvanced || [...transfers].some((each) => each.isAwaitingTarget);
    };
    return hold(ctx.state.agentsFile, name, { clock: ctx.clock, renewMs: ctx.tuning.heartbeatMs,
      holder: this.id, value: () => ({ by: this.id, at: ctx.now() }), shouldRenew });
  }

  /** Removes the claims that killed processes have left behind. */
  private async sweep(): Promise<void> {
    const { clock, state: { agentsFile } } = this.ctx;
    if (clock.monotonicMs() - this.sweptMs < HOUR_MS) return;
    this.sweptMs = clock.monotonicMs();
    for (const [name, value] of await readLeases(agentsFile, FETCH)) {
      if (this.isExpired(value)) await agentsFile.removeXattr(name);
    }
  }
}
