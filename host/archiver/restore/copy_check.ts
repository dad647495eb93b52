/**
 * Confirms with `stat` that a copy which a ledger names exists. A listing costs more: even for one
 * container, a folder target reads the names of all.
 *
 * Invariant: only a confirmation is a result. After any other outcome `Holdings` lists the targets.
 */
import type { Copy } from '../state/ledger.js';
import { isReadable, storedOf } from '../state/ledger.js';
import type { Segment } from '../state/record.js';
import { rangeIn } from '../store/fetch.js';
import { checkKeyFor } from '../store/objects.js';
import { failureOf } from '../targets/target.js';
import type { Recovery } from './recovery.js';

/** As many requests as a listing of 10 million objects in a bucket. It also bounds memory. */
const CONTAINERS_MAX = 10_000;
/** Each request starts a program, which may list all its objects. */
const COMMAND_REQUESTS_MAX = 32;

export class CopyCheck {
  private readonly confirmed = new Map<bigint, Promise<Copy | null>>();
  /** By target. */
  private readonly requestsLeft = new Map<string, number>();

  constructor(private readonly recovery: Recovery,
    private readonly copiesOf: (id: bigint) => Promise<Copy[]>) {
    for (const { name } of recovery.store.reachable) {
      this.requestsLeft.set(name,
        recovery.pool.get(name).spec.kind === 'command' ? COMMAND_REQUESTS_MAX : CONTAINERS_MAX);
    }
  }

  async confirms(segment: Segment): Promise<boolean> {
    const [{ confirmed }, id] = [this, segment.container];
    if (!confirmed.has(id) && confirmed.size < CONTAINERS_MAX) confirmed.set(id, this.find(id));
    const copy = await confirmed.get(id);
    return copy != null && rangeIn(copy, segment) !== null;
  }

  private async find(id: bigint): Promise<Copy | null> {
    const left = ({ target }: Copy): number => this.requestsLeft.get(target) ?? 0;
    for (const copy of (await this.copiesOf(id)).sort((a, b) => left(b) - left(a))) {
      if (!isReadable(copy) || left(copy) === 0) continue;
      this.requestsLeft.set(copy.target, left(copy) - 1);
      const target = this.recovery.pool.get(copy.target);
      if (!await checkKeyFor(target, copy).then(() => true, () => false)) continue;
      try {
        if ((await target.io.stat(copy.key)).size === storedOf(copy).size) return copy;
      } catch (e) {
        if (failureOf(e) === null) throw e;
        if (failureOf(e) !== 'missing') this.requestsLeft.set(copy.target, 0);
      }
    }
    return null;
  }
}
