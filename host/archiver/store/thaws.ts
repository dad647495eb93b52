/**
 * The thaws that a fetcher has requested, and the polling for their end.
 *
 * Invariant: with `isOnlineOnly`, no thaw is requested.
 */
import { asScoutfsError } from '../../observe/errors.js';
import { backoffMs } from '../../util/async.js';
import { BoundedCache } from '../../util/bounded_cache.js';
import type { PooledTarget } from '../pool/target_pool.js';
import type { Copy } from '../state/ledger.js';
import { objectKey } from '../state/ledger.js';
import type { ObjectStat, ThawPurpose } from '../targets/target.js';
import { isBadObject } from './objects.js';
import type { Store } from './store.js';

const THAW_POLL_FIRST_MS = 1000;
const THAWS_MAX = 100_000;

type Deps =
  Pick<Store, 'clock' | 'log'> & { tuning: { thawPollMs: number }; isOnlineOnly?: boolean };

export function coldText({ target, key }: Copy): string {
  return `target ${target}: ${key} is in cold storage`;
}

export class Thaws {
  /** The objects that were thawing when they were last polled, by `objectKey`. */
  readonly thawing = new BoundedCache<string, { pollMs: number; nextMs: number }>(THAWS_MAX);
  private readonly polls = new Map<string, Promise<string | null>>();

  constructor(private readonly d: Deps,
    private readonly statOf: (target: PooledTarget, key: string) => Promise<ObjectStat>) {}

  /** Requests a thaw once, then polls at growing intervals. @returns null once it is readable */
  request(target: PooledTarget, copy: Copy, purpose?: ThawPurpose): Promise<string | null> {
    const name = objectKey(copy);
    const poll = this.polls.get(name) ??
      this.poll(target, copy, name, purpose).finally(() => this.polls.delete(name));
    this.polls.set(name, poll);
    return poll;
  }

  private async poll(target: PooledTarget, copy: Copy, name: string, purpose?: ThawPurpose):
  Promise<string | null> {
    const { clock, tuning, log } = this.d;
    const waiting = `target ${copy.target}: ${copy.key} is being restored from cold storage`;
    const before = this.thawing.get(name);
    if (before !== undefined && clock.monotonicMs() < before.nextMs) return waiting;
    const pollMs = backoffMs(before?.pollMs ?? THAW_POLL_FIRST_MS / 2, 1, tuning.thawPollMs);
    try {
      const { state } = await this.statOf(target, copy.key);
      if (state === 'warm') {
        this.thawing.delete(name);
        return null;
      }
      if (this.d.isOnlineOnly === true) return coldText(copy);
      if (state === 'cold') {
        await target.io.thaw(copy.key, purpose);
        log.info(waiting);
      }
      this.thawing.set(name, { pollMs, nextMs: clock.monotonicMs() + pollMs });
      return waiting;
    } catch (e) {
      // Another cold copy may be requested now.
      this.thawing.delete(name);
      // The read that follows finds the object missing and marks it.
      if (isBadObject(e)) return null;
      target.failed('read', e);
      return asScoutfsError(e).message;
    }
  }
}
