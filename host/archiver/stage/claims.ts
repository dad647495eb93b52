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
import { ARC, decodeJson, encodeJson } from '../../observe/archive/stored.js';
import { Stop, isFatal } from '../stop.js';
import type { Caller } from '../store/caller.js';
import type { Context } from '../store/context.js';
import type { Claims } from '../store/fetch.js';
import type { Transfer, Transfers, Wanted } from '../store/transfers.js';
import { HOUR_MS } from '../tuning.js';

const FETCH = `${ARC}fetch.`;
/** In units of `tuning.heartbeatMs`, which is also the interval of renewals. */
const VALID_BEATS = 3;
/** In units of `tuning.smallBytes`. A claim moves a cluster lock, which costs about as much. */
const CLAIMED_SMALLS_MIN = 8;
/** On a target that is slower than this, reads of any size are claimed. */
const SLOW_MS = 500;

/** The transfers of this process that share a claim. */
interface Holding {
  transfers: Set<Transfer>;
  isOwn: Promise<boolean>;
  stop: Stop;
  /** The xattr has been removed. It never rejects. */
  ended: Promise<void>;
}

/** A tape reads the whole container for any range of it. */
function nameOf({ items, target }: Transfer): string {
  const { container, at } = (items[0] as Wanted).segment;
  return `${FETCH}${container}${target.spec.sequential ? '' : `.${at}`}`;
}

function unlessFatal<T>(value: T): (e: unknown) => T {
  return (e) => {
    if (isFatal(e)) throw e;
    return value;
  };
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
    while (this.holdings.get(name)?.stop.stopped === true) await this.holdings.get(name)?.ended;
    const { ended, isOwn, stop, transfers } = this.holdings.get(name) ?? this.hold(name);
    transfers.add(transfer);
    if (!await isOwn) return null;
    return { async [Symbol.asyncDispose]() {
      transfers.delete(transfer);
      if (transfers.size > 0) return;
      stop.stop();
      await ended;
    } };
  }

  async wait(transfer: Transfer, isWanted: () => boolean): Promise<boolean> {
    const { clock, state: { agentsFile }, stop, tuning } = this.ctx;
    const name = nameOf(transfer);
    try {
      for (let [last, sinceMs] = ['', 0]; isWanted();) {
        await clock.sleep(tuning.pollMs / 2);
        stop.check();
        const value = await agentsFile.getXattr(name);
        if (value === null || this.holdings.has(name)) break;
        if (String(value) !== last) [last, sinceMs] = [String(value), clock.monotonicMs()];
        if (!this.isExpired(value, clock.monotonicMs() - sinceMs)) continue;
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

  private write(name: string, only: 'create' | 'replace'): Promise<boolean> {
    const { ctx } = this;
    this.id ||= Buffer.from(ctx.random.bytes(8)).toString('hex');
    return ctx.state.agentsFile.setXattr(name, encodeJson({ by: this.id, at: ctx.now() }), only);
  }

  private hold(name: string): Holding {
    const [transfers, stop] = [new Set<Transfer>(), new Stop(this.ctx.clock)];
    // Staging must work on a full metadata device.
    const isOwn = this.sweep().then(() => this.write(name, 'create')).catch(unlessFatal(true));
    const ended = isOwn.then((is) => is && this.keep(name, transfers, stop))
      .catch(() => undefined).then(() => { this.holdings.delete(name); });
    const holding = { transfers, isOwn, stop, ended };
    this.holdings.set(name, holding);
    return holding;
  }

  /** Renews a claim until `stop`, and then removes it. @returns false if it was lost */
  private async keep(name: string, transfers: ReadonlySet<Transfer>, stop: Stop): Promise<boolean> {
    const { state: { agentsFile }, tuning } = this.ctx;
    for (let before = 0; ;) {
      await stop.sleep(tuning.heartbeatMs);
      if ((await agentsFile.getXattr(name))?.includes(this.id) !== true) return false;
      if (stop.stopped) return agentsFile.removeXattr(name);
      const bytes = [...transfers].reduce((sum, { doneBytes }) => sum + doneBytes, 0);
      if (bytes !== before || [...transfers].some((each) => each.isAwaitingTarget)) {
        await this.write(name, 'replace');
      }
      before = bytes;
    }
  }

  /** Removes the claims that killed processes have left behind. */
  private async sweep(): Promise<void> {
    const { clock, state: { agentsFile } } = this.ctx;
    if (clock.monotonicMs() - this.sweptMs < HOUR_MS) return;
    this.sweptMs = clock.monotonicMs();
    for (const name of await agentsFile.hiddenXattrNames()) {
      const value = name.startsWith(FETCH) ? await agentsFile.getXattr(name) : null;
      if (value !== null && this.isExpired(value)) await agentsFile.removeXattr(name);
    }
  }
}
